//! The cluster view: an immutable copy of the `__cluster` state.
//!
//! The state machine ([`super::state`]) publishes a new view after each entry that it applies, so that all
//! other code reads without locks. The `index` of the views only rises within a process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use qute_proto::ids::{BrokerId, ClusterId, PartitionId, ReplicaId, TopicId};
use qute_proto::partition::KeyRanges;
use qute_proto::v1::{self, Drain, ErrorCode};

use super::access::AccessTable;
use super::settings::TopicSettings;
use crate::gossip::GossipKey;

/// A member of the cluster, as it registered itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegisteredBroker {
    /// The id, a random number that was created with the data directory.
    pub id: BrokerId,
    /// The name that tools show.
    pub name: String,
    /// The address for clients, `host:port`.
    pub client_address: String,
    /// The TCP address for other brokers, `host:port`.
    pub peer_address: String,
    /// The UDP address for gossip, `host:port`.
    pub gossip_address: String,
    /// The failure domain, or an empty string.
    pub rack: String,
    /// The start counter at the last registration (S23).
    pub boot: u64,
    /// The process at the last registration (S23).
    pub process_id: u64,
    /// The id of its first replica of `__cluster` (S9). The Raft membership has the present one.
    pub cluster_replica: ReplicaId,
    /// It has registered from a data directory that contains the cluster id.
    pub registered: bool,
    /// The highest feature level that its release knows.
    pub feature_level_max: u32,
    /// What it shall not have any more.
    pub drain: Drain,
}

impl RegisteredBroker {
    /// Whether it has joined later than `other`, with that one's name and address.
    #[must_use]
    pub fn replaces(&self, other: &Self) -> bool {
        self.cluster_replica > other.cluster_replica
            && self.name == other.name
            && self.peer_address == other.peer_address
    }
}

/// One replica and its broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PlacedReplica {
    /// The replica id, which is never used again (S9).
    pub replica: ReplicaId,
    /// The broker that stores the replica.
    pub broker: BrokerId,
}

/// The replicas of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// The present replicas; the first is the preferred leader.
    pub replicas: Vec<PlacedReplica>,
    /// The first replicas. They never change, and only they may initialize the Raft group (S10).
    pub first: Vec<PlacedReplica>,
    /// Rises with each change of `replicas` and `target` (S16).
    pub version: u64,
    /// The Raft group has had a leader, so no replica may initialize it again (S10).
    pub initialized: bool,
    /// The replicas that the partition shall have; empty if they are the present ones.
    pub target: Vec<PlacedReplica>,
    /// Replicas of former targets. The Raft group may have them as members until the target is reached.
    pub abandoned: Vec<PlacedReplica>,
}

impl Placement {
    /// The placement of a new partition.
    #[must_use]
    pub fn new(first: Vec<PlacedReplica>) -> Self {
        Self {
            replicas: first.clone(),
            first,
            version: 1,
            initialized: false,
            target: Vec::new(),
            abandoned: Vec::new(),
        }
    }

    /// The replicas that the partition shall have.
    #[must_use]
    pub fn wanted(&self) -> &[PlacedReplica] {
        match self.target.is_empty() {
            true => &self.replicas,
            false => &self.target,
        }
    }

    /// Every replica that may be a member of the Raft group, and so has to be open.
    #[must_use]
    pub fn all(&self) -> Vec<PlacedReplica> {
        let mut all = self.replicas.clone();
        for replica in self.target.iter().chain(&self.abandoned) {
            if !all.contains(replica) {
                all.push(*replica);
            }
        }
        all
    }

    /// The replica that a new target means if it names this broker.
    #[must_use]
    pub fn replica_on(&self, broker: BrokerId) -> Option<PlacedReplica> {
        let mut all = self
            .replicas
            .iter()
            .chain(&self.target)
            .chain(&self.abandoned);
        all.find(|it| it.broker == broker).copied()
    }

    /// As [`all`](Self::all), but a broker that renews its replica counts once, because only one of the two is open.
    #[must_use]
    pub fn one_per_broker(&self) -> Vec<PlacedReplica> {
        let mut all = self.all();
        all.retain(|it| self.replica_on(it.broker) == Some(*it));
        all
    }

    /// Whether the target has a new replica on a broker that had another one.
    #[must_use]
    pub fn is_renewing(&self) -> bool {
        let others = || self.replicas.iter().chain(&self.abandoned);
        let mut new = self.target.iter().filter(|it| !self.replicas.contains(it));
        new.any(|new| others().any(|it| it.broker == new.broker))
    }

    /// The replica that shall lead while all are well. During a move, one that stays. One on a broker that shall have no
    /// leaders only if there is no other.
    #[must_use]
    pub fn preferred_leader(&self, has_leaders: impl Fn(BrokerId) -> bool) -> Option<ReplicaId> {
        let wanted = self.wanted();
        let stays = self.replicas.iter().filter(|it| wanted.contains(it));
        let order: Vec<&PlacedReplica> = stays.chain(wanted).collect();
        let preferred = order.iter().find(|it| has_leaders(it.broker));
        preferred.or(order.first()).map(|it| it.replica)
    }

    /// Sets the brokers that shall have the replicas. Those without one, and those that are `renewed`, get the `next` id (S9).
    pub(super) fn set_target(
        &mut self,
        brokers: &[BrokerId],
        renewed: &[BrokerId],
        next: &mut u64,
    ) {
        let known = self.all();
        let mut replica_on = |broker| {
            let mut kept = known.iter().filter(|it| !renewed.contains(&it.broker));
            let present = kept.find(|it| it.broker == broker).copied();
            present.unwrap_or_else(|| {
                let replica = ReplicaId(*next);
                *next += 1;
                PlacedReplica { replica, broker }
            })
        };
        self.target = brokers.iter().map(|it| replica_on(*it)).collect();
        self.abandoned = known;
        self.abandoned
            .retain(|it| !self.target.contains(it) && !self.replicas.contains(it));
        self.version += 1;
    }

    /// This replica, if the placement or its target has another one on the same broker.
    pub(super) fn contested(&self, replica: ReplicaId) -> Option<PlacedReplica> {
        let found = self.all().into_iter().find(|it| it.replica == replica)?;
        let mut placed = self.replicas.iter().chain(&self.target);
        placed
            .any(|it| it.broker == found.broker && *it != found)
            .then_some(found)
    }

    /// S24: puts this replica in the place of the others on its broker. They are kept until the target is reached (S22).
    pub(super) fn keep(&mut self, replica: ReplicaId) {
        let Some(kept) = self.contested(replica) else {
            return;
        };
        self.abandoned = self.all();
        let placed = self.replicas.iter_mut().chain(&mut self.target);
        for other in placed.filter(|it| it.broker == kept.broker) {
            *other = kept;
        }
        self.abandoned
            .retain(|it| !self.target.contains(it) && !self.replicas.contains(it));
        self.version += 1;
    }

    /// Makes the target the placement. Returns the replicas that are no longer needed.
    pub(super) fn reach_target(&mut self) -> Vec<PlacedReplica> {
        let mut needless = self.all();
        needless.retain(|it| !self.target.contains(it));
        self.replicas = std::mem::take(&mut self.target);
        self.abandoned.clear();
        self.version += 1;
        needless
    }
}

/// One incarnation of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// The topic's name.
    pub name: String,
    /// The id of this incarnation.
    pub id: TopicId,
    /// The settings that differ from the defaults, in their normal form.
    pub config: BTreeMap<String, String>,
    /// All settings, with the defaults.
    pub settings: TopicSettings,
    /// By partition number.
    pub partitions: Vec<Placement>,
    /// Which partition each key belongs to.
    pub key_ranges: KeyRanges,
}

impl Topic {
    /// Whether the topic belongs to the cluster itself.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        self.id == TopicId::GROUPS
    }
}

/// The permission to delete one replica (S22).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tombstone {
    /// The partition that the replica belonged to.
    pub partition: PartitionId,
    /// The replica.
    pub replica: ReplicaId,
    /// The broker that stores the replica.
    pub broker: BrokerId,
}

/// The `__cluster` state at one index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterView {
    /// The index of the last `__cluster` entry that this view contains.
    pub index: u64,
    /// Set when the cluster is founded.
    pub cluster_id: Option<ClusterId>,
    /// The number of partitions of `__groups`, which is fixed when the cluster is founded.
    pub groups_partitions: u32,
    /// Release 6d508cb founded the cluster, so `__groups` may hold groups that were placed by the remainder.
    pub may_have_misplaced_groups: bool,
    /// Which features are in use ([`super::features`]).
    pub feature_level: u32,
    /// Who may do what. It is another one only after a change.
    pub access: Arc<AccessTable>,
    /// What gossip is encrypted with, the newest key last.
    pub gossip_keys: Vec<GossipKey>,
    /// The founding brokers, in the order of their ranks.
    pub founding: Vec<BrokerId>,
    /// All members of the cluster.
    pub brokers: BTreeMap<BrokerId, Arc<RegisteredBroker>>,
    /// Former members, which cannot return.
    pub removed_brokers: BTreeSet<BrokerId>,
    /// All topics, by name.
    pub topics: BTreeMap<String, Arc<Topic>>,
    /// The same topics, by id.
    pub topics_by_id: BTreeMap<TopicId, Arc<Topic>>,
    /// Replicas that may be deleted.
    pub tombstones: BTreeMap<ReplicaId, Tombstone>,
}

impl ClusterView {
    /// Finds a topic by its name.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(name)
    }

    /// Finds the placement of a partition.
    #[must_use]
    pub fn placement(&self, partition: PartitionId) -> Option<&Placement> {
        let number = usize::try_from(partition.partition).ok()?;
        let topic = self.topics_by_id.get(&partition.topic)?;
        topic.partitions.get(number)
    }

    /// Finds the partition that a request names.
    ///
    /// # Errors
    /// `UNKNOWN_PARTITION`. It is final only if the controller answers.
    pub fn find_partition(
        &self,
        topic_id: &[u8],
        partition: u32,
    ) -> Result<(PartitionId, &Placement), v1::Error> {
        let topic = TopicId::from_wire(topic_id);
        let id = topic.map(|topic| PartitionId { topic, partition });
        let found = id.and_then(|id| Some((id, self.placement(id)?)));
        found.ok_or_else(|| {
            let text = format!("there is no partition {partition} of this topic");
            v1::Error {
                authoritative: true,
                ..v1::Error::new(ErrorCode::UnknownPartition, text)
            }
        })
    }

    /// The name of a partition for people, such as `orders/3`.
    #[must_use]
    pub fn name_of(&self, partition: PartitionId) -> String {
        let number = partition.partition;
        match self.topics_by_id.get(&partition.topic) {
            Some(topic) => format!("{}/{number}", topic.name),
            None if partition == PartitionId::CLUSTER => "`__cluster`".to_owned(),
            None => partition.to_string(),
        }
    }

    /// Whether this broker has registered.
    #[must_use]
    pub fn is_registered(&self, broker: BrokerId) -> bool {
        self.brokers
            .get(&broker)
            .is_some_and(|broker| broker.registered)
    }

    /// The founding brokers that have not been removed.
    pub fn founders(&self) -> impl Iterator<Item = BrokerId> {
        let founders = self.founding.iter().copied();
        founders.filter(|id| !self.removed_brokers.contains(id))
    }

    /// The number of founding brokers that have not registered yet. In a new cluster, they will do so soon.
    #[must_use]
    pub fn awaited(&self) -> usize {
        let awaited = self.founders().filter(|id| !self.is_registered(*id));
        awaited.count()
    }

    /// Whether all founding brokers have registered.
    #[must_use]
    pub fn founders_registered(&self) -> bool {
        !self.founding.is_empty() && self.awaited() == 0
    }

    /// What this broker shall not have any more.
    #[must_use]
    pub fn drain(&self, broker: BrokerId) -> Drain {
        let found = self.brokers.get(&broker);
        found.map_or(Drain::Unspecified, |it| it.drain)
    }

    /// How many replicas of topics a broker has, or shall get.
    #[must_use]
    pub fn replicas_on(&self, broker: BrokerId) -> usize {
        let placements = self.topics.values().flat_map(|topic| &topic.partitions);
        let here = placements.filter(|it| it.all().iter().any(|it| it.broker == broker));
        here.count()
    }

    /// The highest feature level that all registered brokers know.
    #[must_use]
    pub fn feature_level_max(&self) -> u32 {
        let registered = self.brokers.values().filter(|broker| broker.registered);
        let known = registered.map(|broker| broker.feature_level_max);
        known.min().unwrap_or(self.feature_level)
    }

    /// The numbers of topics and of their partitions, without internal topics.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        let topics = self.topics.values().filter(|topic| !topic.is_internal());
        topics.fold((0, 0), |(topics, partitions), topic| {
            (topics + 1, partitions + topic.partitions.len())
        })
    }
}

/// The name and the addresses, as the broker announces them.
impl From<&RegisteredBroker> for qute_proto::internal::BrokerAddress {
    fn from(broker: &RegisteredBroker) -> Self {
        Self {
            broker_id: broker.id.0,
            name: broker.name.clone(),
            client_address: broker.client_address.clone(),
            peer_address: broker.peer_address.clone(),
            gossip_address: broker.gossip_address.clone(),
            rack: broker.rack.clone(),
            boot: broker.boot,
            process_id: broker.process_id,
            feature_level_max: broker.feature_level_max,
        }
    }
}
