//! What the client knows of the cluster: its brokers, and the topics in use. A [`View`] never changes; another
//! one replaces it.
//!
//! Pure: no clock, no network. S28, that a client's knowledge never goes back, holds for each topic:
//! - The cluster id of the first answer stays.
//! - Each answer has the index of `__cluster` at which it is true. An older answer than the one that a topic
//!   is known from does not change that topic, and a topic that is new to the view comes from no older answer
//!   than any before.
//! - Leaders have an epoch of their own. The highest one counts, whatever brings it: an answer, however old,
//!   or the hint of a broker that refuses a request.
//! - A hint to a broker that no answer knows counts only with an address, and until the next answer.
//!
//! The leader of `__cluster` is known like that of any other partition: [`Topic::cluster`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use qute_proto::batch::RECORD_BYTES_MAX;
use qute_proto::ids::{BrokerId, ClusterId, TopicId};
use qute_proto::partition::KeyRanges;
use qute_proto::v1;

use crate::error::{Code, Error, Result};
use crate::net::Address;

/// The topic in which the cluster keeps its own state.
pub(super) const CLUSTER_TOPIC: &str = "__cluster";

/// The leader of a partition since an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(crate) broker: BrokerId,
    pub(crate) epoch: u64,
}

/// A broker as the cluster knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Broker {
    pub(crate) id: BrokerId,
    pub(crate) name: Arc<str>,
    /// Empty if it is not known.
    pub(crate) address: Address,
    pub(crate) rack: String,
    pub(crate) state: v1::BrokerState,
}

/// One incarnation of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Topic {
    pub(crate) name: Arc<str>,
    pub(crate) id: TopicId,
    /// It belongs to the cluster itself (`__groups`).
    pub(crate) internal: bool,
    /// Which partition each key belongs to.
    pub(crate) key_ranges: KeyRanges,
    /// The size of its largest record: key, value and headers.
    pub(crate) record_bytes_max: usize,
    /// `None`: records are not deleted by age.
    pub(crate) retention_ms: Option<u64>,
    /// Age deletes no record that one of these groups has not committed.
    pub(crate) retention_groups: Vec<String>,
    /// Producers make no larger batches of several records.
    pub(crate) batch_bytes: usize,
    /// By partition. Their number never depends on the health of brokers.
    pub(crate) leaders: Vec<Option<Leader>>,
    /// By partition: the brokers with a voting replica.
    pub(crate) voters: Vec<Vec<BrokerId>>,
}

impl Topic {
    /// The topic of the cluster's own state, whose leader decides about topics.
    pub(crate) fn cluster() -> Self {
        Self {
            name: CLUSTER_TOPIC.into(),
            id: TopicId::CLUSTER,
            internal: true,
            key_ranges: KeyRanges::equal(1),
            record_bytes_max: RECORD_BYTES_MAX,
            retention_ms: None,
            retention_groups: Vec::new(),
            batch_bytes: usize::MAX,
            leaders: vec![None],
            voters: vec![Vec::new()],
        }
    }

    pub(crate) fn partitions(&self) -> u32 {
        u32::try_from(self.leaders.len()).unwrap_or(u32::MAX)
    }

    pub(crate) fn leader(&self, partition: u32) -> Option<Leader> {
        let at = usize::try_from(partition).ok()?;
        self.leaders.get(at).copied().flatten()
    }

    pub(crate) fn voters(&self, partition: u32) -> &[BrokerId] {
        usize::try_from(partition)
            .ok()
            .and_then(|at| self.voters.get(at))
            .map_or(&[], Vec::as_slice)
    }
}

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct View {
    pub(crate) cluster_id: Option<ClusterId>,
    /// The highest index of `__cluster` that any answer had.
    pub(crate) cluster_index: u64,
    pub(crate) brokers: BTreeMap<BrokerId, Broker>,
    /// The topics in use that exist.
    pub(crate) topics: BTreeMap<Arc<str>, Arc<Topic>>,
    /// The names of all topics, if somebody wants them.
    pub(crate) names: Option<Arc<BTreeSet<Arc<str>>>>,
    /// The index that each part is known from.
    pub(crate) known_at: KnownAt,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct KnownAt {
    brokers: u64,
    names: u64,
    /// Also of topics that do not exist.
    topics: BTreeMap<Arc<str>, u64>,
}

/// Which parts of an answer the view takes.
pub(crate) struct Wanted<'a> {
    pub(crate) topic: &'a dyn Fn(&str) -> bool,
    /// The names of all topics. They were asked for.
    pub(crate) names: bool,
}

impl View {
    pub(crate) fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(name)
    }

    pub(crate) fn topic_by_id(&self, name: &str, id: TopicId) -> Option<&Arc<Topic>> {
        self.topic(name).filter(|topic| topic.id == id)
    }

    pub(crate) fn address(&self, broker: BrokerId) -> Option<&Address> {
        let address = &self.brokers.get(&broker)?.address;
        (!address.is_empty()).then_some(address)
    }

    /// The leader of a partition of this incarnation, and its address.
    pub(crate) fn leader_of(&self, topic: &Topic, partition: u32) -> Option<(Leader, &Address)> {
        let leader = self.topic_by_id(&topic.name, topic.id)?.leader(partition)?;
        Some((leader, self.address(leader.broker)?))
    }

    /// Whether a leader of a newer epoch is known, with its address.
    pub(crate) fn has_newer(&self, topic: &Topic, partition: u32, than: Option<Leader>) -> bool {
        self.leader_of(topic, partition)
            .is_some_and(|(known, _)| than.is_none_or(|than| known.epoch > than.epoch))
    }

    /// Whether all that is known of these topics and of the brokers is at least as new as this index.
    pub(crate) fn has_reached<'a>(
        &self,
        cluster_index: u64,
        topics: impl IntoIterator<Item = &'a Arc<str>>,
    ) -> bool {
        let known_at = |name| self.known_at.topics.get(name).copied().unwrap_or(0);
        self.known_at.brokers >= cluster_index
            && topics
                .into_iter()
                .all(|name| known_at(name) >= cluster_index)
    }

    /// The topics that are not as they were in an earlier view, also those that are gone.
    pub(crate) fn topics_changed_since<'a>(&'a self, earlier: &'a Self) -> Vec<&'a Arc<str>> {
        let is_same = |name: &Arc<str>, topic: &Arc<Topic>, other: &Self| {
            let other = other.topics.get(name);
            other.is_some_and(|other| Arc::ptr_eq(topic, other))
        };
        let gone = earlier
            .topics
            .keys()
            .filter(|name| !self.topics.contains_key(*name));
        let topics = self.topics.iter();
        let changed = topics.filter(|(name, topic)| !is_same(name, topic, earlier));
        changed.map(|(name, _)| name).chain(gone).collect()
    }

    /// Drops the topics that nobody wants any more.
    pub(crate) fn retain(&mut self, wants: impl Fn(&str) -> bool) {
        let wants = |name: &Arc<str>| **name == *CLUSTER_TOPIC || wants(name);
        self.topics.retain(|name, _| wants(name));
        self.known_at.topics.retain(|name, _| wants(name));
    }

    /// The view that follows from this one and an answer.
    pub(crate) fn merged(
        &self,
        answer: &v1::MetadataResponse,
        wanted: &Wanted<'_>,
    ) -> Result<Self> {
        let Some(cluster_id) = ClusterId::from_wire(&answer.cluster_id) else {
            return Err(Error::new(
                Code::NotReady,
                "the broker does not belong to a cluster yet",
            ));
        };
        if let Some(known) = self.cluster_id
            && known != cluster_id
        {
            return Err(Error::new(
                Code::WrongCluster,
                format!("the broker belongs to cluster {cluster_id}, not {known}"),
            ));
        }
        let index = answer.cluster_index;
        let mut next = self.clone();
        next.cluster_id = Some(cluster_id);
        next.cluster_index = index.max(self.cluster_index);
        if index >= self.known_at.brokers && !(answer.changes && answer.brokers.is_empty()) {
            next.brokers = read_brokers(answer);
            next.known_at.brokers = index;
        }
        for info in answer
            .topics
            .iter()
            .filter(|info| (wanted.topic)(&info.name))
        {
            next.merge_topic(info, index, answer.changes)?;
        }
        for name in answer.absent.iter().filter(|name| (wanted.topic)(name)) {
            if index >= next.known_at(name) {
                next.topics.remove(name.as_str());
                next.known_at.topics.insert(name.as_str().into(), index);
            }
        }
        if wanted.names && index >= self.known_at.names {
            next.merge_names(answer);
        }
        if let Some(hint) = &answer.controller {
            next.merge_controller(hint);
        }
        Ok(next)
    }

    /// Whether a topic of this answer was left out, because the view had a higher index when the answer arrived (S28).
    pub(crate) fn has_overtaken(&self, answer: &v1::MetadataResponse) -> bool {
        let is_unknown = |it: &v1::TopicInfo| !self.known_at.topics.contains_key(it.name.as_str());
        answer.cluster_index < self.cluster_index && answer.topics.iter().any(is_unknown)
    }

    /// The index below which an answer says nothing new about a topic.
    fn known_at(&self, name: &str) -> u64 {
        let known_at = self.known_at.topics.get(name);
        known_at.copied().unwrap_or(self.cluster_index)
    }

    /// `is_change`: the answer has only the partitions that have changed.
    fn merge_topic(&mut self, info: &v1::TopicInfo, index: u64, is_change: bool) -> Result<()> {
        let id = TopicId::from_wire(&info.topic_id);
        let known = self.topic(&info.name).filter(|it| Some(it.id) == id);
        let known = known.cloned();
        let offered = match read_topic(info, known.as_deref().filter(|_| is_change)) {
            // What it changes is not known here.
            Err(_) if is_change => return Ok(()),
            offered => offered?,
        };
        let is_old = index < self.known_at(&info.name);
        let topic = match &known {
            Some(known) if is_old => {
                with_newest_leaders(Topic::clone(known), &offered, &self.brokers)
            }
            Some(known) => with_newest_leaders(offered, known, &self.brokers),
            None if is_old => return Ok(()),
            None => offered,
        };
        let name = Arc::clone(&topic.name);
        if !is_old {
            let before = self.known_at.topics.insert(Arc::clone(&name), index);
            debug_assert!(before <= Some(index), "S28: the view of {name} goes back");
        }
        // What has not changed stays the same value, so that comparing pointers shows changes.
        if known.is_none_or(|known| *known != topic) {
            self.topics.insert(name, Arc::new(topic));
        }
        Ok(())
    }

    fn merge_names(&mut self, answer: &v1::MetadataResponse) {
        let mut names = match &self.names {
            _ if !answer.changes => BTreeSet::new(),
            Some(known) if !(answer.names.is_empty() && answer.absent.is_empty()) => {
                BTreeSet::clone(known)
            }
            _ => return,
        };
        for name in &answer.absent {
            names.remove(name.as_str());
        }
        names.extend(answer.names.iter().map(|name| Arc::from(name.as_str())));
        self.known_at.names = answer.cluster_index;
        if self.names.as_deref() != Some(&names) {
            self.names = Some(Arc::new(names));
        }
    }

    fn merge_controller(&mut self, hint: &v1::LeaderHint) {
        let known = self.topic(CLUSTER_TOPIC).cloned();
        let mut topic = known.map_or_else(Topic::cluster, Arc::unwrap_or_clone);
        let newest = newest(topic.leader(0), leader_of_hint(hint));
        if newest != topic.leader(0) {
            topic.leaders = vec![newest];
            self.topics.insert(Arc::clone(&topic.name), Arc::new(topic));
        }
    }

    /// The view with the leader that a broker has named when it refused a request. `None`: the epoch is not
    /// newer than the known one, or there is no address.
    pub(crate) fn with_hint(
        &self,
        topic: &Topic,
        partition: u32,
        hint: &v1::LeaderHint,
    ) -> Option<Self> {
        let leader = leader_of_hint(hint)?;
        let known = self.topic_by_id(&topic.name, topic.id);
        let mut topic = match known {
            Some(known) => Topic::clone(known),
            None if topic.id == TopicId::CLUSTER => Topic::cluster(),
            None => return None,
        };
        let known = topic.leaders.get_mut(usize::try_from(partition).ok()?)?;
        let has_address = self.address(leader.broker).is_some();
        let is_newer = known.is_none_or(|known| known.epoch < leader.epoch);
        let is_found = *known == Some(leader) && !has_address;
        if (!has_address && hint.address.is_empty()) || !(is_newer || is_found) {
            return None;
        }
        *known = Some(leader);
        let mut next = self.clone();
        next.topics.insert(Arc::clone(&topic.name), Arc::new(topic));
        if !hint.address.is_empty() {
            let broker = next.brokers.entry(leader.broker);
            let broker = broker.or_insert_with(|| Broker {
                id: leader.broker,
                name: Arc::from(""),
                address: Arc::from(""),
                rack: String::new(),
                state: v1::BrokerState::Unspecified,
            });
            if broker.address.is_empty() {
                broker.address = Arc::from(hint.address.as_str());
            }
        }
        Some(next)
    }
}

fn newest(a: Option<Leader>, b: Option<Leader>) -> Option<Leader> {
    match (a, b) {
        (Some(a), Some(b)) if b.epoch > a.epoch => Some(b),
        (Some(a), _) => Some(a),
        (None, b) => b,
    }
}

/// Takes from `other`, the same incarnation, the leaders of a newer epoch. "No leader" takes away none: a
/// broker says so of one that it only believes dead. Leaders that are no broker of the cluster are not
/// taken: a hint that leads nowhere must not outlive the answer that shows it.
fn with_newest_leaders(
    mut topic: Topic,
    other: &Topic,
    brokers: &BTreeMap<BrokerId, Broker>,
) -> Topic {
    for (mine, other) in topic.leaders.iter_mut().zip(&other.leaders) {
        let is_known = |leader: &Leader| brokers.contains_key(&leader.broker);
        *mine = newest(*mine, other.filter(is_known));
    }
    topic
}

fn leader_of_hint(hint: &v1::LeaderHint) -> Option<Leader> {
    (hint.broker_id != 0).then_some(Leader {
        broker: BrokerId(hint.broker_id),
        epoch: hint.leader_epoch,
    })
}

fn read_brokers(answer: &v1::MetadataResponse) -> BTreeMap<BrokerId, Broker> {
    let read = |broker: &v1::BrokerInfo| {
        let id = BrokerId(broker.broker_id);
        let broker = Broker {
            id,
            name: broker.name.as_str().into(),
            address: broker.address.as_str().into(),
            rack: broker.rack.clone(),
            state: broker.state(),
        };
        (id, broker)
    };
    answer.brokers.iter().map(read).collect()
}

/// Partitions that the answer leaves out are as in `base`.
fn read_topic(info: &v1::TopicInfo, base: Option<&Topic>) -> Result<Topic> {
    let bad = |what: &str| {
        Error::new(
            Code::Protocol,
            format!("the broker's metadata of topic {:?} {what}", info.name),
        )
    };
    let id = TopicId::from_wire(&info.topic_id).ok_or_else(|| bad("lacks a topic id"))?;
    let (mut leaders, mut voters) = (Vec::new(), Vec::new());
    let mut first_hashes = Vec::new();
    if let Some(base) = base {
        (leaders, voters) = (base.leaders.clone(), base.voters.clone());
        first_hashes.extend(base.key_ranges.first_hashes());
    }
    let known = leaders.len();
    for partition in &info.partitions {
        let at = usize::try_from(partition.partition).unwrap_or(usize::MAX);
        if at == leaders.len() {
            leaders.push(None);
            voters.push(Vec::new());
            first_hashes.push(0);
        } else if at >= known {
            return Err(bad("does not list its partitions by number"));
        }
        if let (Some(leader), Some(voters), Some(first_hash)) = (
            leaders.get_mut(at),
            voters.get_mut(at),
            first_hashes.get_mut(at),
        ) {
            *leader = (partition.leader != 0).then_some(Leader {
                broker: BrokerId(partition.leader),
                epoch: partition.leader_epoch,
            });
            *voters = read_voters(partition);
            *first_hash = partition.first_key_hash;
        }
    }
    let count = usize::try_from(info.partition_count).unwrap_or(usize::MAX);
    if count != 0 && count != leaders.len() {
        return Err(bad("lacks partitions"));
    }
    Ok(Topic {
        name: info.name.as_str().into(),
        id,
        internal: info.internal,
        record_bytes_max: info
            .config
            .get("record_bytes_max")
            .and_then(|bytes| bytes.parse().ok())
            .unwrap_or(RECORD_BYTES_MAX),
        // -1 is no limit.
        retention_ms: info
            .config
            .get("retention_ms")
            .map_or(Some(qute_proto::topic::RETENTION_MS_DEFAULT), |ms| {
                ms.parse().ok()
            }),
        retention_groups: info
            .config
            .get("retention_groups")
            .into_iter()
            .flat_map(|names| qute_proto::topic::retention_groups(names))
            .map(str::to_owned)
            .collect(),
        batch_bytes: info
            .config
            .get("batch_bytes")
            .and_then(|bytes| bytes.parse().ok())
            .unwrap_or(usize::MAX),
        key_ranges: KeyRanges::from_first_hashes(first_hashes)
            .ok_or_else(|| bad("has ranges of keys that overlap"))?,
        leaders,
        voters,
    })
}

fn read_voters(partition: &v1::PartitionInfo) -> Vec<BrokerId> {
    let voters = partition
        .replicas
        .iter()
        .filter(|replica| replica.role() == v1::ReplicaRole::Voter);
    voters.map(|replica| BrokerId(replica.broker_id)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster() -> ClusterId {
        ClusterId(uuid::Uuid::from_u128(7))
    }

    fn topic_id(n: u128) -> TopicId {
        TopicId(uuid::Uuid::from_u128(n))
    }

    /// Name, id, and leader with epoch per partition.
    type TopicSketch<'a> = (&'a str, u128, &'a [(u64, u64)]);

    fn response(index: u64, topics: &[TopicSketch<'_>]) -> v1::MetadataResponse {
        v1::MetadataResponse {
            cluster_id: cluster().to_wire(),
            cluster_index: index,
            brokers: (1..=3)
                .map(|broker_id| v1::BrokerInfo {
                    broker_id,
                    ..Default::default()
                })
                .collect(),
            topics: topics
                .iter()
                .map(|(name, id, leaders)| v1::TopicInfo {
                    name: (*name).to_owned(),
                    topic_id: topic_id(*id).to_wire(),
                    partitions: (0..)
                        .zip(*leaders)
                        .zip(KeyRanges::equal(u32::try_from(leaders.len()).unwrap()).first_hashes())
                        .map(|((partition, &(leader, leader_epoch)), first_key_hash)| {
                            v1::PartitionInfo {
                                partition,
                                leader,
                                leader_epoch,
                                first_key_hash,
                                replicas: Vec::new(),
                            }
                        })
                        .collect(),
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        }
    }

    fn merge(view: &View, response: &v1::MetadataResponse) -> View {
        let wanted = Wanted {
            topic: &|_| true,
            names: true,
        };
        view.merged(response, &wanted).unwrap()
    }

    fn view(response: &v1::MetadataResponse) -> View {
        merge(&View::default(), response)
    }

    fn leader(view: &View, name: &str) -> Option<(u64, u64)> {
        view.topic(name)?.leader(0).map(|l| (l.broker.0, l.epoch))
    }

    fn known(view: &View, name: &str) -> Arc<Topic> {
        Arc::clone(view.topic(name).unwrap())
    }

    #[test]
    fn s28_older_answer_is_ignored_but_for_newer_leaders() {
        let now = view(&response(10, &[("a", 1, &[(1, 5)]), ("b", 2, &[(1, 5)])]));
        let mut older = response(9, &[("a", 1, &[(2, 6)]), ("gone", 3, &[(1, 1)])]);
        older.absent = vec!["b".to_owned()];
        let next = merge(&now, &older);
        assert_eq!(next.cluster_index, 10);
        assert_eq!(leader(&next, "a"), Some((2, 6)));
        assert!(next.topic("b").is_some());
        assert!(next.topic("gone").is_none());
        assert_eq!(merge(&next, &response(9, &[("a", 1, &[(3, 4)])])), next);
    }

    #[test]
    fn s28_each_topic_goes_forward_by_itself() {
        let a = view(&response(10, &[("a", 1, &[(1, 5)])]));
        let both = merge(&a, &response(20, &[("b", 2, &[(1, 5)])]));
        assert!(both.has_reached(10, [&"a".into(), &"b".into()]));
        assert!(both.has_reached(20, [&"b".into()]) && !both.has_reached(20, [&"a".into()]));
        // Newer than what is known of `a`, though not the newest answer.
        let grown = merge(&both, &response(15, &[("a", 1, &[(1, 5), (1, 5)])]));
        assert_eq!(known(&grown, "a").partitions(), 2);
        assert_eq!(grown.cluster_index, 20);
        // The client has seen index 20: what is new to it can't be older.
        let old = merge(&grown, &response(19, &[("c", 3, &[(1, 5)])]));
        assert!(old.topic("c").is_none());
        let mut deleted = response(21, &[]);
        deleted.absent = vec!["a".to_owned()];
        let deleted = merge(&old, &deleted);
        assert!(deleted.topic("a").is_none() && deleted.topic("b").is_some());
        let back = merge(&deleted, &response(20, &[("a", 1, &[(1, 9)])]));
        assert!(back.topic("a").is_none());
    }

    #[test]
    fn s28_newer_answer_keeps_leaders_of_newer_epochs() {
        let now = view(&response(10, &[("a", 1, &[(2, 6)])]));
        let next = merge(&now, &response(11, &[("a", 1, &[(1, 5)])]));
        assert_eq!((next.cluster_index, leader(&next, "a")), (11, Some((2, 6))));
        let unknown = response(12, &[("a", 1, &[(0, 0)])]);
        assert_eq!(leader(&merge(&next, &unknown), "a"), Some((2, 6)));
    }

    #[test]
    fn s28_new_incarnation_does_not_inherit_leaders() {
        let now = view(&response(10, &[("a", 1, &[(2, 60)])]));
        let next = merge(&now, &response(12, &[("a", 9, &[(1, 1)])]));
        assert_eq!(leader(&next, "a"), Some((1, 1)));
        assert!(next.topic_by_id("a", topic_id(1)).is_none());
    }

    #[test]
    fn s28_other_cluster_is_refused() {
        let now = view(&response(10, &[]));
        let wanted = Wanted {
            topic: &|_| true,
            names: false,
        };
        let refusal =
            |response: &v1::MetadataResponse| now.merged(response, &wanted).unwrap_err().exact();
        let mut other = response(99, &[]);
        other.cluster_id = ClusterId(uuid::Uuid::from_u128(8)).to_wire();
        assert_eq!(refusal(&other), Code::WrongCluster);
        other.cluster_id = Default::default();
        assert_eq!(refusal(&other), Code::NotReady);
    }

    #[test]
    fn topics_that_nobody_uses_are_not_taken_and_dropped() {
        let wanted = Wanted {
            topic: &|name| name == "a",
            names: false,
        };
        let told = response(10, &[("a", 1, &[(1, 5)]), ("b", 2, &[(1, 5)])]);
        let mut view = View::default().merged(&told, &wanted).unwrap();
        assert!(view.topic("a").is_some() && view.topic("b").is_none());
        view.retain(|_| false);
        assert!(view.topics.is_empty());
    }

    #[test]
    fn changes_are_laid_over_what_is_known() {
        let mut first = response(10, &[("a", 1, &[(1, 5), (1, 5)]), ("b", 2, &[(1, 5)])]);
        first.names = vec!["a".to_owned(), "b".to_owned()];
        let now = view(&first);
        let mut changes = response(11, &[("a", 1, &[(1, 5), (2, 6), (3, 1)])]);
        changes.changes = true;
        changes.brokers.clear();
        changes.topics[0].partitions.remove(0);
        changes.topics[0].partition_count = 3;
        changes.names = vec!["c".to_owned()];
        changes.absent = vec!["b".to_owned()];
        let next = merge(&now, &changes);
        let epochs = |view: &View| {
            let leaders = known(view, "a").leaders.clone();
            leaders
                .iter()
                .flatten()
                .map(|it| it.epoch)
                .collect::<Vec<_>>()
        };
        assert_eq!(epochs(&next), [5, 6, 1]);
        assert_eq!(next.brokers, now.brokers);
        let names: Vec<_> = next.names.iter().flat_map(|names| names.iter()).collect();
        assert_eq!(names, [&"a".into(), &"c".into()]);
        let changed = next.topics_changed_since(&now);
        assert_eq!(changed, [&"a".into(), &"b".into()]);
        // Of a topic that is not known, a part says nothing: its number of partitions would be wrong.
        let fresh = merge(&view(&response(9, &[])), &changes);
        assert!(fresh.topic("a").is_none());
    }

    fn hint(broker_id: u64, leader_epoch: u64, address: &str) -> v1::LeaderHint {
        v1::LeaderHint {
            broker_id,
            leader_epoch,
            address: address.to_owned(),
        }
    }

    #[test]
    fn hint_is_taken_only_with_a_newer_epoch() {
        let now = view(&response(10, &[("a", 1, &[(1, 5)])]));
        let a = known(&now, "a");
        for stale in [hint(2, 5, "h:1"), hint(2, 4, "h:1"), hint(0, 9, "h:1")] {
            assert_eq!(now.with_hint(&a, 0, &stale), None);
        }
        let newer = hint(2, 6, "h:1");
        let other = Topic {
            id: topic_id(2),
            ..Topic::clone(&a)
        };
        assert_eq!(now.with_hint(&other, 0, &newer), None);
        assert_eq!(now.with_hint(&a, 1, &newer), None);
        let next = now.with_hint(&a, 0, &hint(4, 6, "h:1")).unwrap();
        assert_eq!(leader(&next, "a"), Some((4, 6)));
        assert_eq!(next.address(BrokerId(4)).map(|a| &**a), Some("h:1"));
    }

    #[test]
    fn leader_of_the_cluster_is_known_like_any_other() {
        let mut first = response(10, &[]);
        first.controller = Some(hint(1, 5, ""));
        let now = view(&first);
        let cluster = Topic::cluster();
        assert_eq!(leader(&now, CLUSTER_TOPIC), Some((1, 5)));
        assert_eq!(now.with_hint(&cluster, 0, &hint(2, 5, "h:1")), None);
        let next = now.with_hint(&cluster, 0, &hint(2, 6, "h:1")).unwrap();
        assert_eq!(leader(&merge(&next, &first), CLUSTER_TOPIC), Some((2, 6)));
    }

    #[test]
    fn hint_to_a_broker_that_no_answer_knows_ends_with_the_next_answer() {
        let now = view(&response(10, &[("a", 1, &[(1, 5)])]));
        let a = known(&now, "a");
        assert_eq!(now.with_hint(&a, 0, &hint(4711, 6, "")), None);
        let misled = now.with_hint(&a, 0, &hint(4711, 6, "h:1")).unwrap();
        assert_eq!(leader(&misled, "a"), Some((4711, 6)));
        // Of the same index, as nothing has happened.
        let next = merge(&misled, &response(10, &[("a", 1, &[(1, 5)])]));
        assert_eq!(leader(&next, "a"), Some((1, 5)));
    }

    #[test]
    fn hint_tells_the_address_of_a_known_leader_only_as_long_as_no_answer_does() {
        let nowhere = view(&response(10, &[("a", 1, &[(9, 6)])]));
        let a = known(&nowhere, "a");
        assert_eq!(nowhere.with_hint(&a, 0, &hint(9, 6, "")), None);
        let found = nowhere.with_hint(&a, 0, &hint(9, 6, "h9:1")).unwrap();
        assert!(found.address(BrokerId(9)).is_some());
        assert_eq!(found.with_hint(&a, 0, &hint(9, 6, "x:1")), None);
        let mut told = response(12, &[("a", 1, &[(9, 6)])]);
        told.brokers.push(v1::BrokerInfo {
            broker_id: 9,
            address: "moved:1".to_owned(),
            ..Default::default()
        });
        let told = merge(&found, &told);
        assert_eq!(told.address(BrokerId(9)).map(|a| &**a), Some("moved:1"));
    }

    proptest::proptest! {
        /// S28: whatever order answers and hints come in, and whichever topics they are about, nothing that is
        /// known of a topic goes back.
        #[test]
        fn s28_view_never_goes_back(
            steps in proptest::collection::vec(
                (0_u8..3, 0_usize..3, 0_u64..6, 1_u64..4, 0_u64..6),
                1..80,
            )
        ) {
            const NAMES: [&str; 2] = ["a", "b"];
            // An incarnation belongs to its range of indexes.
            let incarnation = |index: u64| 1 + u128::from(index / 3);
            let mut now = View::default();
            let mut epochs: BTreeMap<(usize, TopicId), u64> = BTreeMap::new();
            let mut indexes = [0; 2];
            for (step, which, index, broker, epoch) in steps {
                // Two of three answers are about one topic, the others about both.
                let about = |name: usize| which == name || which == 2;
                if step == 0 {
                    let topic = NAMES.get(which).and_then(|name| now.topic(name).cloned());
                    let hint = hint(broker, epoch, "h:1");
                    let next = topic.and_then(|topic| now.with_hint(&topic, 0, &hint));
                    now = next.unwrap_or(now);
                } else {
                    let leader = [(broker, epoch)];
                    let topics: Vec<TopicSketch<'_>> = (0..2)
                        .filter(|&name| about(name))
                        .map(|name| (NAMES[name], incarnation(index), &leader[..]))
                        .collect();
                    let floor = now.cluster_index;
                    now = merge(&now, &response(index, &topics));
                    proptest::prop_assert_eq!(now.cluster_index, floor.max(index));
                }
                for (at, name) in NAMES.into_iter().enumerate() {
                    let Some(topic) = now.topic(name) else { continue };
                    let known_at = now.known_at(name);
                    proptest::prop_assert!(known_at >= indexes[at]);
                    indexes[at] = known_at;
                    proptest::prop_assert_eq!(topic.id, topic_id(incarnation(known_at)));
                    let epoch = topic.leader(0).map_or(0, |leader| leader.epoch);
                    let highest = epochs.entry((at, topic.id)).or_default();
                    proptest::prop_assert!(epoch >= *highest, "{} after {}", epoch, highest);
                    *highest = epoch;
                }
            }
        }
    }

    #[test]
    fn metadata_with_holes_in_its_partitions_is_refused() {
        let wanted = Wanted {
            topic: &|_| true,
            names: false,
        };
        let mut broken = response(1, &[("a", 1, &[(1, 1), (1, 1)])]);
        for wrong in [2, 0] {
            broken.topics[0].partitions[1].partition = wrong;
            assert!(View::default().merged(&broken, &wanted).is_err());
        }
        broken.topics[0].partitions[1].partition = 1;
        broken.topics[0].partition_count = 3;
        assert!(View::default().merged(&broken, &wanted).is_err());
    }
}
