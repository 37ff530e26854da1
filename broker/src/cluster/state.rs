//! The `__cluster` state machine: brokers, topics and placements.
//!
//! Pure and deterministic: the state depends only on the log (S13), so it is the same on all brokers that have
//! applied the same index. This module keeps these rules:
//!
//! - S9: replica ids come from counters that only rise, so no id is used twice.
//! - S10: the first placement of a partition never changes.
//! - S16: the version of a placement rises with each change.
//! - S22: a replica may be deleted only after its tombstone is part of this state.
//! - S25: the feature level rises only if all brokers know the new one.
//! - S23: the start counter of a broker rises with each registration. If another process registers with the same
//!   counter or an older one, it is refused.
//!
//! A command is applied or refused as a whole. A refusal is a reply, not an error.

mod brokers;
mod recovery;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use qute_proto::ids::{BrokerId, ClusterId, PartitionId, ReplicaId, TopicId};
use qute_proto::internal::{
    self, ClusterCommand, CommandReply, FoundCluster, FoundingSet, cluster_command::Command,
};
use qute_proto::partition::{KeyRanges, PARTITIONS_MAX};
use qute_proto::topic;
use qute_proto::v1::{self, ErrorCode};
use tokio::sync::watch;

use qute_raft::UnknownCommand;

use super::checkpoint::{self, ClusterCheckpointError, broker_from};
use super::placement;
use super::settings::TopicSettings;
use super::view::{ClusterView, PlacedReplica, Placement, Tombstone, Topic};
use crate::gossip::GossipKey;

/// The newest key for gossip, and those before it.
const GOSSIP_KEYS_MAX: usize = 3;

fn refuse<T>(code: ErrorCode, message: impl Into<String>) -> Result<T, v1::Error> {
    Err(v1::Error::new(code, message))
}

fn invalid(message: &str) -> v1::Error {
    v1::Error::new(ErrorCode::InvalidArgument, message)
}

/// The state machine. It publishes a new view after each entry.
#[derive(Debug)]
pub struct ClusterState {
    view: Arc<ClusterView>,
    /// The founding brokers with their first addresses, for the checkpoint.
    founding: Option<FoundingSet>,
    /// S9: the next replica id for partitions of topics.
    next_replica: u64,
    /// S9: the next replica id for `__cluster` itself.
    next_cluster_replica: u64,
    published: watch::Sender<Arc<ClusterView>>,
}

impl ClusterState {
    /// Creates the state before the first entry. It is published to `views`, to which an earlier replica may
    /// have published newer ones.
    #[must_use]
    pub fn new(views: &watch::Sender<Arc<ClusterView>>) -> Self {
        Self {
            view: Arc::default(),
            founding: None,
            next_replica: 1,
            next_cluster_replica: 1,
            published: views.clone(),
        }
    }

    /// The present view.
    #[cfg(test)]
    #[must_use]
    pub fn view(&self) -> &Arc<ClusterView> {
        &self.view
    }

    /// Notes an entry without a command.
    pub fn advance(&mut self, index: u64) {
        self.edit().index = index;
        self.publish();
    }

    /// Applies one encoded [`ClusterCommand`].
    ///
    /// # Errors
    /// [`UnknownCommand`] (S25).
    pub fn apply_command(
        &mut self,
        index: u64,
        command: &[u8],
    ) -> Result<CommandReply, UnknownCommand> {
        let result = match ClusterCommand::decode(command) {
            Ok(command) => self.execute(command.command.ok_or(UnknownCommand(index))?),
            Err(error) => refuse(ErrorCode::InvalidArgument, error.to_string()),
        };
        self.edit().index = index;
        self.publish();
        Ok(match result {
            Ok(replica) => CommandReply {
                replica_id: replica.map_or(0, |id| id.0),
                ..CommandReply::default()
            },
            Err(refusal) => CommandReply {
                refused: refusal.message,
                code: refusal.code,
                replica_id: 0,
            },
        })
    }

    fn edit(&mut self) -> &mut ClusterView {
        Arc::make_mut(&mut self.view)
    }

    /// S28: a replica that is opened again applies old entries, and the view never goes back.
    fn publish(&self) {
        self.published.send_if_modified(|published| {
            let is_newer = self.view.index >= published.index;
            if is_newer {
                *published = Arc::clone(&self.view);
            }
            is_newer
        });
    }

    fn execute(&mut self, command: Command) -> Result<Option<ReplicaId>, v1::Error> {
        match command {
            Command::Found(found) => self.found(found).map(|()| None),
            Command::RegisterBroker(register) => self
                .register(register.broker.unwrap_or_default())
                .map(|()| None),
            Command::AdmitBroker(admit) => self.admit(admit.broker.unwrap_or_default()).map(Some),
            Command::CreateTopic(create) => self.create_topic(create).map(|()| None),
            Command::AddPartitions(add) => self.add_partitions(&add).map(|()| None),
            Command::AlterTopic(alter) => self.alter_topic(alter).map(|()| None),
            Command::DeleteTopic(delete) => self.delete_topic(&delete).map(|()| None),
            Command::PartitionsInitialized(initialized) => {
                self.partitions_initialized(&initialized);
                Ok(None)
            }
            Command::PreferLeaders(prefer) => {
                self.prefer_leaders(&prefer);
                Ok(None)
            }
            Command::SetTargets(set) => self.set_targets(&set.targets).map(|()| None),
            Command::TargetsReached(reached) => {
                self.targets_reached(&reached.partitions);
                Ok(None)
            }
            Command::CheckTarget(check) => self
                .check_target(&check.target.unwrap_or_default())
                .map(|()| None),
            Command::KeepReplica(keep) => {
                self.keep_replica(&keep);
                Ok(None)
            }
            Command::DrainBroker(drain) => self.drain_broker(&drain).map(|()| None),
            Command::RemoveBroker(remove) => self.remove_broker(&remove).map(|()| None),
            Command::Finalize(finalize) => self.finalize(finalize.feature_level).map(|()| None),
            Command::AddGossipKey(add) => self.add_gossip_key(&add.secret).map(|()| None),
            Command::ChangeAccess(change) => {
                let table = self.view.access.changed(&change)?;
                self.edit().access = Arc::new(table);
                Ok(None)
            }
            Command::ReplicasDeleted(deleted) => {
                for replica in &deleted.replicas {
                    self.edit()
                        .tombstones
                        .remove(&ReplicaId(replica.replica_id));
                }
                Ok(None)
            }
        }
    }

    /// The first command. Several founding brokers may propose it, and only the first proposal counts.
    fn found(&mut self, found: FoundCluster) -> Result<(), v1::Error> {
        let set = found.set.unwrap_or_default();
        let Some(cluster_id) = ClusterId::from_wire(&set.cluster_id) else {
            return refuse(ErrorCode::InvalidArgument, "the cluster id is not 16 bytes");
        };
        if let Some(present) = self.view.cluster_id {
            return if present == cluster_id {
                Ok(())
            } else {
                refuse(
                    ErrorCode::WrongCluster,
                    format!("this is cluster {present}, not {cluster_id}"),
                )
            };
        }
        let mut next = 1;
        let mut brokers = BTreeMap::new();
        for address in &set.brokers {
            let broker = broker_from(address, ReplicaId(next), false);
            if broker.id.0 == 0 || brokers.insert(broker.id, Arc::new(broker)).is_some() {
                return refuse(
                    ErrorCode::InvalidArgument,
                    "the founding set contains a broker twice, or one without an id",
                );
            }
            next += 1;
        }
        let view = self.edit();
        view.cluster_id = Some(cluster_id);
        view.groups_partitions = found.groups_partitions;
        view.may_have_misplaced_groups = super::checkpoint::predates_feature_levels(&set);
        view.feature_level = found.feature_level.max(1);
        view.founding = set.brokers.iter().map(|b| BrokerId(b.broker_id)).collect();
        view.brokers = brokers;
        self.next_cluster_replica = next;
        self.founding = Some(set);
        Ok(())
    }

    fn create_topic(&mut self, create: internal::CreateTopicCommand) -> Result<(), v1::Error> {
        let Some(id) = TopicId::from_wire(&create.topic_id) else {
            return refuse(ErrorCode::InvalidArgument, "the topic id is not 16 bytes");
        };
        if self.view.topics.contains_key(&create.name) {
            return refuse(
                ErrorCode::TopicExists,
                format!("topic `{}` exists", create.name),
            );
        }
        if (id == TopicId::GROUPS) != (create.name == topic::GROUPS_NAME) {
            return Err(invalid("the name and the id of `__groups` go together"));
        }
        if id == TopicId::CLUSTER || self.view.topics_by_id.contains_key(&id) {
            return refuse(
                ErrorCode::InvalidArgument,
                format!("topic id {id} is taken"),
            );
        }
        let count = u32::try_from(create.placement.len()).unwrap_or(u32::MAX);
        if id == TopicId::GROUPS && count != self.view.groups_partitions {
            let partitions = self.view.groups_partitions;
            return Err(invalid(&format!("`__groups` has {partitions} partitions")));
        }
        if count == 0 || count > PARTITIONS_MAX {
            return refuse(
                ErrorCode::InvalidArgument,
                format!("a topic has 1 to {PARTITIONS_MAX} partitions"),
            );
        }
        let (partitions, next) = self.place(&create.placement)?;
        self.next_replica = next;
        self.put_topic(Topic {
            settings: TopicSettings::from_config(&create.config),
            name: create.name,
            id,
            config: create.config,
            partitions,
            key_ranges: KeyRanges::equal(count),
        });
        Ok(())
    }

    /// The command contains the new total number. A repeated command therefore has no effect.
    fn add_partitions(&mut self, add: &internal::AddPartitionsCommand) -> Result<(), v1::Error> {
        let topic = self.topic_of(&add.topic_id)?;
        refuse_internal(&topic)?;
        let present = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        placement::check_growth(&topic.name, present, add.partitions)
            .map_err(|message| invalid(&message))?;
        let added = add.partitions - present;
        let placed = u32::try_from(add.placement.len()).unwrap_or(u32::MAX);
        let passed_over = placed
            .checked_sub(added)
            .and_then(|n| usize::try_from(n).ok());
        let Some(lists) = passed_over.and_then(|n| add.placement.get(n..)) else {
            return Err(invalid("too few partitions are placed"));
        };
        if lists.is_empty() {
            return Ok(());
        }
        let (partitions, next) = self.place(lists)?;
        self.next_replica = next;
        let mut topic = Topic::clone(&topic);
        topic.partitions.extend(partitions);
        if add.halve_key_ranges {
            topic.key_ranges.grow_to(add.partitions);
        } else {
            topic.key_ranges = KeyRanges::equal(add.partitions);
        }
        self.put_topic(topic);
        Ok(())
    }

    /// The command names the topic's incarnation (S28). A repeated command has no effect.
    fn alter_topic(&mut self, alter: internal::AlterTopicCommand) -> Result<(), v1::Error> {
        let topic = self.topic_of(&alter.topic_id)?;
        refuse_internal(&topic)?;
        let mut config = topic.config.clone();
        config.extend(alter.set);
        for key in &alter.unset {
            config.remove(key);
        }
        if config != topic.config {
            self.put_topic(Topic {
                settings: TopicSettings::from_config(&config),
                config,
                ..Topic::clone(&topic)
            });
        }
        Ok(())
    }

    /// Finds a topic by its incarnation.
    fn topic_of(&self, wire: &[u8]) -> Result<Arc<Topic>, v1::Error> {
        let id = TopicId::from_wire(wire);
        let topic = id.and_then(|id| self.view.topics_by_id.get(&id));
        topic.map(Arc::clone).ok_or_else(|| {
            let text = "the topic has been deleted, or created again with another id";
            v1::Error::new(ErrorCode::UnknownTopic, text)
        })
    }

    /// S9: gives each replica the next id. Returns the placements and the new value of the counter.
    fn place(&self, lists: &[internal::BrokerList]) -> Result<(Vec<Placement>, u64), v1::Error> {
        let mut next = self.next_replica;
        let mut partitions = Vec::with_capacity(lists.len());
        for list in lists {
            let brokers: Vec<_> = list.broker_ids.iter().copied().map(BrokerId).collect();
            self.check_brokers(&brokers)?;
            let first: Vec<PlacedReplica> = brokers
                .into_iter()
                .map(|broker| {
                    let replica = ReplicaId(next);
                    next += 1;
                    PlacedReplica { replica, broker }
                })
                .collect();
            partitions.push(Placement::new(first));
        }
        Ok((partitions, next))
    }

    /// Whether these brokers can have the replicas of a partition.
    fn check_brokers(&self, brokers: &[BrokerId]) -> Result<(), v1::Error> {
        let known = brokers.iter().all(|id| self.view.brokers.contains_key(id));
        if known && placement::is_valid_placement(brokers) {
            return Ok(());
        }
        Err(invalid(&format!(
            "a partition cannot be placed on {brokers:?}"
        )))
    }

    /// Adds or replaces a topic.
    fn put_topic(&mut self, topic: Topic) {
        let topic = Arc::new(topic);
        let view = self.edit();
        view.topics_by_id.insert(topic.id, Arc::clone(&topic));
        view.topics.insert(topic.name.clone(), topic);
    }

    fn delete_topic(&mut self, delete: &internal::DeleteTopicCommand) -> Result<(), v1::Error> {
        // The command names the incarnation, so a repeated one cannot delete the next topic with this name.
        let topic = TopicId::from_wire(&delete.topic_id)
            .and_then(|id| self.view.topics_by_id.get(&id))
            .cloned();
        let Some(topic) = topic else {
            return refuse(
                ErrorCode::UnknownTopic,
                format!("topic `{}` does not exist", delete.name),
            );
        };
        refuse_internal(&topic)?;
        let view = self.edit();
        view.topics.remove(&topic.name);
        view.topics_by_id.remove(&topic.id);
        for (number, placement) in (0..).zip(&topic.partitions) {
            let partition = PartitionId {
                topic: topic.id,
                partition: number,
            };
            self.permit_deletion(partition, placement.all());
        }
        Ok(())
    }

    /// S22: the permission to delete exactly these replicas.
    fn permit_deletion(&mut self, partition: PartitionId, replicas: Vec<PlacedReplica>) {
        let tombstones = replicas.into_iter().map(|it| Tombstone {
            partition,
            replica: it.replica,
            broker: it.broker,
        });
        self.edit()
            .tombstones
            .extend(tombstones.map(|it| (it.replica, it)));
    }

    /// Changes the placements of some partitions. Partitions that do not exist any more are passed over.
    fn edit_placements<T>(
        &mut self,
        changes: impl Iterator<Item = (Option<PartitionId>, T)>,
        mut edit: impl FnMut(PartitionId, &mut Placement, T),
    ) {
        // Sorted by topic, so that each topic is copied only once.
        let mut by_topic: BTreeMap<TopicId, Vec<(u32, T)>> = BTreeMap::new();
        for (partition, change) in changes {
            if let Some(PartitionId { topic, partition }) = partition {
                by_topic.entry(topic).or_default().push((partition, change));
            }
        }
        for (id, changes) in by_topic {
            let Some(before) = self.view.topics_by_id.get(&id) else {
                continue;
            };
            let mut topic = Topic::clone(before);
            for (partition, change) in changes {
                let number = usize::try_from(partition).ok();
                if let Some(placement) = number.and_then(|it| topic.partitions.get_mut(it)) {
                    let partition = PartitionId {
                        topic: id,
                        partition,
                    };
                    edit(partition, placement, change);
                }
            }
            if topic != **before {
                self.put_topic(topic);
            }
        }
    }

    /// S10: from now on, no replica may initialize these groups.
    fn partitions_initialized(&mut self, initialized: &internal::PartitionsInitialized) {
        let partitions = initialized.partitions.iter();
        let partitions = partitions.map(|it| (partition_of(&it.topic_id, it.partition), ()));
        self.edit_placements(partitions, |_, placement, ()| placement.initialized = true);
    }

    fn prefer_leaders(&mut self, prefer: &internal::PreferLeadersCommand) {
        let preferred = prefer.replicas.iter().map(|it| {
            let partition = partition_of(&it.topic_id, it.partition);
            (partition, ReplicaId(it.replica_id))
        });
        self.edit_placements(preferred, |_, placement, replica| {
            for replicas in [&mut placement.replicas, &mut placement.target] {
                replicas.sort_by_key(|it| it.replica != replica);
            }
        });
    }

    /// S16: a target that was chosen for another version of the placement is passed over. So is one for a partition
    /// without a leader so far (S10).
    fn set_targets(&mut self, targets: &[internal::PartitionTarget]) -> Result<(), v1::Error> {
        let brokers = |ids: &[u64]| ids.iter().copied().map(BrokerId).collect::<Vec<_>>();
        for target in targets {
            self.check_brokers(&brokers(&target.broker_ids))?;
        }
        let mut next = self.next_replica;
        let targets = targets
            .iter()
            .map(|it| (partition_of(&it.topic_id, it.partition), it));
        self.edit_placements(targets, |_, placement, target| {
            if placement.version == target.version && placement.initialized {
                let renewed = brokers(&target.renewed_broker_ids);
                placement.set_target(&brokers(&target.broker_ids), &renewed, &mut next);
            }
        });
        self.next_replica = next;
        Ok(())
    }

    fn targets_reached(&mut self, reached: &[internal::TargetVersion]) {
        let mut needless = Vec::new();
        let reached = reached
            .iter()
            .map(|it| (partition_of(&it.topic_id, it.partition), it.version));
        self.edit_placements(reached, |partition, placement, version| {
            if placement.version == version && !placement.target.is_empty() {
                needless.push((partition, placement.reach_target()));
            }
        });
        for (partition, replicas) in needless {
            self.permit_deletion(partition, replicas);
        }
    }

    /// S16: whether the placement still has the version that a leader knows.
    fn check_target(&self, target: &internal::TargetVersion) -> Result<(), v1::Error> {
        let partition = partition_of(&target.topic_id, target.partition);
        let placement = partition.and_then(|partition| self.view.placement(partition));
        match placement.is_some_and(|it| it.version == target.version) {
            true => Ok(()),
            false => Err(invalid("the placement has changed")),
        }
    }

    /// S25: a repeated command has no effect.
    fn finalize(&mut self, level: u32) -> Result<(), v1::Error> {
        let known = self.view.feature_level_max();
        if level > known {
            return Err(invalid(&format!(
                "not all brokers know feature level {level}: upgrade them first"
            )));
        }
        if level > self.view.feature_level {
            self.edit().feature_level = level;
        }
        Ok(())
    }

    /// Keeps the keys before the new one, because brokers learn of it at different times.
    fn add_gossip_key(&mut self, secret: &[u8]) -> Result<(), v1::Error> {
        let secret = secret.try_into();
        let secret = secret.map_err(|_| invalid("a key for gossip has 32 bytes"))?;
        let keys = &mut self.edit().gossip_keys;
        let id = keys.last().map_or(0, |key| key.id) + 1;
        keys.push(GossipKey { id, secret });
        let old = keys.len().saturating_sub(GOSSIP_KEYS_MAX);
        keys.drain(..old);
        Ok(())
    }

    /// Encodes the state.
    #[must_use]
    pub fn checkpoint(&self) -> Bytes {
        internal::ClusterState {
            founding: self.founding.clone(),
            next_replica_id: self.next_replica,
            next_cluster_replica_id: self.next_cluster_replica,
            ..checkpoint::view_to_wire(&self.view)
        }
        .encode_to_vec()
        .into()
    }

    /// Replaces the state by a checkpoint. An empty one stands for the state before the first entry.
    ///
    /// # Errors
    /// The checkpoint is malformed. The state has not changed.
    pub fn restore(&mut self, checkpoint: &[u8]) -> Result<(), ClusterCheckpointError> {
        let state = internal::ClusterState::decode(checkpoint)?;
        let view = checkpoint::view_from_wire(&state)?;
        if view.cluster_id.is_some() {
            qute_env::reached("cluster.checkpoint_restored");
        }
        self.founding = state.founding;
        self.next_replica = state.next_replica_id.max(1);
        self.next_cluster_replica = state.next_cluster_replica_id.max(1);
        self.view = Arc::new(view);
        self.publish();
        Ok(())
    }
}

impl qute_raft::StateMachine for ClusterState {
    fn apply(&mut self, entry: &qute_log::LogEntry) -> Result<Bytes, UnknownCommand> {
        self.skip_lost_replica_ids(entry.term);
        Ok(match entry.kind {
            qute_log::EntryKind::Command => {
                let reply = self.apply_command(entry.index, &entry.payload)?;
                reply.encode_to_vec().into()
            }
            qute_log::EntryKind::Batch
            | qute_log::EntryKind::Blank
            | qute_log::EntryKind::Membership => {
                self.advance(entry.index);
                Bytes::new()
            }
        })
    }

    fn checkpoint(&self) -> Bytes {
        Self::checkpoint(self)
    }

    fn restore(&mut self, checkpoint: &[u8]) -> Result<(), qute_raft::RestoreError> {
        Self::restore(self, checkpoint)
            .map_err(|error| qute_raft::RestoreError::new(error.to_string()))
    }
}

/// `None` for an id that no partition can have.
fn partition_of(topic_id: &[u8], partition: u32) -> Option<PartitionId> {
    let topic = TopicId::from_wire(topic_id)?;
    Some(PartitionId { topic, partition })
}

/// The partitions of `__groups` never change, because their number determines where a group is stored.
fn refuse_internal(topic: &Topic) -> Result<(), v1::Error> {
    if topic.id == TopicId::GROUPS {
        return Err(invalid("`__groups` belongs to the cluster itself"));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
