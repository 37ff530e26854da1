//! The coordinator context: what all coordinators of a broker share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use qute_proto::group_state::Totals;
use qute_proto::ids::PartitionId;
use qute_proto::v1::{self, ErrorCode};

use crate::clock::Clock;
use crate::cluster::Calls;
use crate::cluster::metadata::Metadata;
use crate::consumer_groups::machine::GroupsState;
use crate::directory::Directory;
use crate::replicas::Replicas;
use qute_raft::Refused;

/// The limits that the broker's configuration sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupLimits {
    /// Groups that one broker coordinates.
    pub groups_max: usize,
    /// Members of one group.
    pub members_max: usize,
    /// Committed offsets of one group.
    pub offsets_max: usize,
    /// How long the offsets of a group without members are kept at least.
    pub offsets_retention: Duration,
    /// The shortest session timeout that a member may ask for.
    pub session_timeout_min: Duration,
}

pub(super) struct CoordinatorContext {
    pub(super) replicas: Replicas,
    pub(super) calls: Calls,
    pub(super) limits: GroupLimits,
    pub(super) directory: Arc<Directory>,
    pub(super) metadata: Metadata,
    pub(super) clock: Arc<dyn Clock>,
    /// Random, because a restored disk repeats terms and counters.
    pub(super) incarnation: u64,
    /// The applied state of each running coordinator, by partition number. Locked before the groups.
    pub(super) states: Mutex<BTreeMap<u32, GroupsState>>,
}

impl CoordinatorContext {
    /// The number of groups that this broker coordinates.
    pub(super) fn group_count(&self) -> usize {
        self.totals().groups
    }

    /// The totals of all groups that this broker coordinates.
    pub(super) fn totals(&self) -> Totals {
        let mut totals = Totals::default();
        for one in self.states.lock().values() {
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
