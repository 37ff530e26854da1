//! Which replica to open, and why one does not open.

use qute_log::LogConfig;
use qute_proto::ids::ReplicaId;

use crate::types::GroupId;

/// What the log of a group is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogUse {
    /// It is the data. It is purged up to the state machine's log start, when [`crate::RaftReplica::purge_log`] is
    /// called.
    Records,
    /// Commands that nobody reads once a checkpoint covers them (`__cluster`, `__groups`): it is purged
    /// by itself, see `replica/purge.rs`.
    Commands,
}

/// What to open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupSpec {
    /// The group.
    pub id: GroupId,
    /// This broker's replica of it, handed out once (S9).
    pub replica: ReplicaId,
    /// Segment size and durability.
    pub log: LogConfig,
    /// What its log is for.
    pub log_use: LogUse,
}

/// A replica that did not open.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A replica of the group is open here already.
    #[error("group {group} is open as replica {replica}")]
    AlreadyOpen {
        /// The group.
        group: GroupId,
        /// The replica that is open.
        replica: ReplicaId,
    },
    /// Its files contradict what was promised. It is kept, not served, and reported (S1, S6, S7).
    #[error("replica {replica} of group {group} is damaged: {reason}")]
    Damaged {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
        /// What was found.
        reason: String,
    },
    /// Storage refused.
    #[error(transparent)]
    Storage(#[from] qute_log::Error),
    /// openraft did not start.
    #[error("group {group} did not start: {reason}")]
    Raft {
        /// The group.
        group: GroupId,
        /// What openraft said.
        reason: String,
    },
    /// The timing makes no sense.
    #[error("raft timing: {0}")]
    Config(String),
}
