//! Why a replica refused a write, a ReadIndex round or a change of its group's members.

use openraft::errors::{
    ChangeMembershipError, ClientWriteError, ForwardReason, ForwardToLeader, LinearizableReadError,
    RaftError,
};
use qute_proto::ids::ReplicaId;
use qute_proto::v1::ErrorCode;

use super::leadership::Leader;
use crate::types::{ENTRY_BYTES_MAX, TypeConfig};

/// The only error at the border of this crate for everything that a leader does.
///
/// S11: after every refusal but [`OutcomeUnknown`](Self::OutcomeUnknown) it is certain that no log
/// contains the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// This replica does not lead, or not in the term that the caller asked for. Contains the
    /// leader, if it is known.
    #[error("this broker does not lead the partition")]
    NotLeader(Option<Leader>),
    /// The leader is starting, or a majority of its replicas does not answer. S15: a leader whose
    /// lease has expired has to confirm itself before the next attempt.
    #[error("the leader is starting, or a majority of its replicas does not answer: try again")]
    NotReady,
    /// The replica that was to lead has not taken over.
    #[error("the new leader lacks a part of the log, or did not take over: try again")]
    NotTransferred,
    /// Too many bytes are in flight, or another change of the members is.
    #[error("too much is in flight for this partition: try again")]
    Busy,
    /// S4: the data directory cannot promise the space.
    #[error("the disk is full: nothing was written; free space, then try again")]
    StorageFull,
    /// The entry is larger than any leader accepts. Trying again does not help.
    #[error("a log entry can have at most {} bytes", ENTRY_BYTES_MAX)]
    TooLarge,
    /// S7: the replica has found damage in its files and does not serve.
    #[error("the replica on this broker is damaged: ask another one")]
    Damaged,
    /// The replica has been closed, has stopped because of an error (S4), or is not on this broker.
    #[error("this broker has no running replica of the partition: ask another one")]
    Stopped,
    /// The entry was submitted. It can be in a log, and can still be committed.
    #[error("the write was submitted, and its outcome is unknown")]
    OutcomeUnknown,
}

impl Refused {
    /// How clients see the refusal. This is the only such table.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            // A replica that has stopped does not lead any more: clients look for the next leader.
            Self::NotLeader(_) | Self::Stopped => ErrorCode::NotLeader,
            Self::NotReady | Self::NotTransferred => ErrorCode::NotReady,
            Self::Busy => ErrorCode::Overloaded,
            Self::StorageFull => ErrorCode::StorageFull,
            Self::TooLarge => ErrorCode::InvalidArgument,
            Self::Damaged => ErrorCode::ReplicaDamaged,
            Self::OutcomeUnknown => ErrorCode::OutcomeUnknown,
        }
    }
}

impl From<&ForwardToLeader<TypeConfig>> for Refused {
    fn from(to: &ForwardToLeader<TypeConfig>) -> Self {
        match to.reason {
            ForwardReason::LeaseExpired => Self::NotReady,
            ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => {
                let leader = to.leader_id.zip(to.leader_node);
                Self::NotLeader(leader.map(|(id, node)| Leader {
                    replica: ReplicaId(id),
                    broker: node.broker,
                }))
            }
        }
    }
}

impl From<ClientWriteError<TypeConfig>> for Refused {
    fn from(error: ClientWriteError<TypeConfig>) -> Self {
        match error {
            ClientWriteError::ForwardToLeader(to) => Self::from(&to),
            ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)) => {
                Self::Busy
            }
            // The members are not those that the caller knew.
            ClientWriteError::ChangeMembershipError(error) => {
                tracing::warn!(%error, "a change of the members was refused");
                Self::NotReady
            }
            ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::PreconditionFailed(_) => {
                Self::OutcomeUnknown
            }
        }
    }
}

impl From<RaftError<TypeConfig, ClientWriteError<TypeConfig>>> for Refused {
    fn from(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> Self {
        match error {
            RaftError::APIError(error) => error.into(),
            // The entry can have been submitted before Raft stopped.
            RaftError::Fatal(_) => Self::OutcomeUnknown,
        }
    }
}

impl From<RaftError<TypeConfig, LinearizableReadError<TypeConfig>>> for Refused {
    fn from(error: RaftError<TypeConfig, LinearizableReadError<TypeConfig>>) -> Self {
        match error {
            RaftError::APIError(LinearizableReadError::ForwardToLeader(to)) => Self::from(&to),
            RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => Self::NotReady,
            RaftError::Fatal(_) => Self::Stopped,
        }
    }
}
