//! The commands that change the placements of existing partitions.

use std::collections::BTreeMap;

use qute_proto::ids::{BrokerId, PartitionId, ReplicaId, TopicId};
use qute_proto::{internal, v1};

use super::{ClusterState, invalid, partition_of};
use crate::cluster::metadata::features;
use crate::cluster::metadata::placement::Placement;
use crate::cluster::metadata::view::Topic;

impl ClusterState {
    /// Changes the placements of some partitions. Partitions that do not exist any more are passed over.
    pub(super) fn edit_placements<T>(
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
                self.edit().put_topic(topic);
            }
        }
    }

    /// S10: from now on, no replica may initialize these groups.
    pub(super) fn partitions_initialized(&mut self, initialized: &internal::PartitionsInitialized) {
        let partitions = initialized.partitions.iter();
        let partitions = partitions.map(|it| (partition_of(&it.topic_id, it.partition), ()));
        self.edit_placements(partitions, |_, placement, ()| placement.initialized = true);
    }

    pub(super) fn prefer_leaders(&mut self, prefer: &internal::PreferLeadersCommand) {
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
    pub(super) fn set_targets(
        &mut self,
        targets: &[internal::PartitionTarget],
    ) -> Result<(), v1::Error> {
        let brokers = |ids: &[u64]| ids.iter().copied().map(BrokerId).collect::<Vec<_>>();
        for target in targets {
            self.check_brokers(&brokers(&target.broker_ids), |it| {
                features::is_valid_target(it, self.view.feature_level)
            })?;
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

    pub(super) fn targets_reached(&mut self, reached: &[internal::TargetVersion]) {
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
    pub(super) fn check_target(&self, target: &internal::TargetVersion) -> Result<(), v1::Error> {
        let partition = partition_of(&target.topic_id, target.partition);
        let placement = partition.and_then(|partition| self.view.placement(partition));
        match placement.is_some_and(|it| it.version == target.version) {
            true => Ok(()),
            false => Err(invalid("the placement has changed")),
        }
    }
}
