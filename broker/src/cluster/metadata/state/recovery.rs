//! What a forced recovery changes in the state (S24).

use qute_proto::ids::ReplicaId;
use qute_proto::internal::KeepReplicaCommand;
use qute_raft::{UNKNOWN_TERMS, UnknownCommand};

use super::{ClusterState, partition_of};
use crate::cluster::metadata::features;

/// More replica ids than a cluster gives out between two forced recoveries.
const IDS_PER_RECOVERY: u64 = 1_000_000_000;

impl ClusterState {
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
