//! The coordinator context: what all coordinators of a broker share.

use std::collections::BTreeMap;
use std::sync::Arc;

use qute_proto::group_state::Totals;
use qute_proto::ids::PartitionId;
use qute_proto::v1::{self, ErrorCode};
use tokio::sync::watch;

use super::limits::GroupLimits;
use super::partition::Coordinator;
use crate::clock::Clock;
use crate::directory::Directory;
use qute_raft::Refused;

/// See the module.
pub(super) struct CoordinatorContext {
    pub(super) limits: GroupLimits,
    pub(super) directory: Arc<Directory>,
    pub(super) clock: Arc<dyn Clock>,
    /// The running coordinators, by partition number.
    pub(super) coordinators: watch::Sender<BTreeMap<u32, Arc<Coordinator>>>,
}

impl CoordinatorContext {
    /// The number of groups that this broker coordinates.
    pub(super) fn group_count(&self) -> usize {
        self.totals().groups
    }

    /// The totals of all groups that this broker coordinates.
    pub(super) fn totals(&self) -> Totals {
        let coordinators = self.coordinators.borrow();
        let mut totals = Totals::default();
        for one in coordinators.values() {
            let of_partition = one.read(|groups| groups.totals());
            totals.groups += of_partition.groups;
            totals.members += of_partition.members;
            totals.offsets += of_partition.offsets;
            totals.unfinished += of_partition.unfinished;
            totals.bytes += of_partition.bytes;
        }
        totals
    }

    /// Translates a refusal by a replica of `partition` into the error that a client gets.
    pub(super) fn refusal(&self, refused: Refused, partition: PartitionId) -> v1::Error {
        let code = refused.code();
        let text = format!(
            "the coordinator of `__groups` partition {}: {refused}",
            partition.partition
        );
        let may_have_moved = matches!(
            code,
            ErrorCode::NotLeader | ErrorCode::OutcomeUnknown | ErrorCode::ReplicaDamaged
        );
        let hint = may_have_moved.then(|| self.directory.leader_hint(partition));
        v1::Error {
            leader_hint: hint.flatten(),
            ..v1::Error::new(code, text)
        }
    }
}
