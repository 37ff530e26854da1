//! What a forced recovery (S24) and the recreation of a lost partition change in the state.

use qute_proto::ids::ReplicaId;
use qute_proto::internal::{KeepReplicaCommand, RecreatePartitionCommand};
use qute_proto::v1;
use qute_raft::{UNKNOWN_TERMS, UnknownCommand};

use super::{ClusterState, invalid, partition_of};
use crate::cluster::metadata::{features, limits};

/// More replica ids than a cluster gives out between two forced recoveries.
const IDS_PER_RECOVERY: u64 = 1_000_000_000;

impl ClusterState {
    /// S9, S10: the partition gets a new Raft group, which has no member in common with the lost one.
    pub(super) fn recreate_partition(
        &mut self,
        recreate: RecreatePartitionCommand,
    ) -> Result<(), v1::Error> {
        let target = recreate.lost.unwrap_or_default();
        self.check_target(&target)?;
        let (partition, lost) = self
            .view
            .find_partition(&target.topic_id, target.partition)?;
        // This allows 89 recreations at most. With more, terms would not be credible either.
        let topic = self.view.topics_by_id.get(&partition.topic);
        let first = topic.map(|it| it.first_offset(partition.partition, lost.recreations + 1));
        if first >= Some(limits::FIRST_OFFSET_MAX) {
            return Err(invalid(
                "the partition has no offsets left for a recreation: create its topic again",
            ));
        }
        let former = lost.all();
        let (placed, next) = self.place(&[recreate.brokers.unwrap_or_default()])?;
        self.next_replica = next;
        let placed = placed.into_iter().map(|it| (Some(partition), it));
        self.edit_placements(placed, |_, lost, mut new| {
            (new.version, new.recreations) = (lost.version + 1, lost.recreations + 1);
            *lost = new;
        });
        self.permit_deletion(partition, former);
        Ok(())
    }

    /// S9: entries that only lost brokers had can have given out ids, and groups can have those as members. The term shows a
    /// recovery before its first command is applied.
    pub(super) fn skip_lost_replica_ids(
        &mut self,
        entry: &qute_log::LogEntry,
    ) -> Result<(), UnknownCommand> {
        if self.view.feature_level >= features::RECOVERED_PLACEMENTS {
            // No release writes a term for which the ids would run out.
            let recoveries = u32::try_from(entry.term / UNKNOWN_TERMS)
                .map_err(|_| UnknownCommand(entry.index))?;
            let first = u64::from(recoveries) * IDS_PER_RECOVERY;
            self.next_replica = self.next_replica.max(first);
        }
        Ok(())
    }

    /// S16: a command for another version of the placement is passed over.
    pub(super) fn keep_replica(&mut self, keep: &KeepReplicaCommand) {
        let target = keep.target.iter();
        let target = target.map(|it| (partition_of(&it.topic_id, it.partition), it.version));
        self.edit_placements(target, |_, placement, version| {
            if placement.version == version {
                placement.keep(ReplicaId(keep.replica_id));
            }
        });
    }
}
