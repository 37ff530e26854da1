//! The ids of groups, leaders and log entries.
//!
//! A term has at most one leader, so the term is the leader epoch.

use std::cmp::Ordering;
use std::fmt::{self, Debug};

use openraft::vote::{LeaderIdCompare, RaftLeaderId};
use qute_log::LogPosition;
use qute_proto::ids::{PartitionId, TopicId};
use qute_proto::internal;

/// A Raft group: that of a partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId {
    /// The partition whose log the group replicates.
    pub partition: PartitionId,
    /// Always 0: a forced recovery refuses the old replicas by their brokers (S24).
    pub incarnation: u32,
}

impl GroupId {
    /// The group of `__cluster`.
    pub const CLUSTER: Self = Self::new(PartitionId::CLUSTER);

    /// The first incarnation of a partition's group.
    #[must_use]
    pub const fn new(partition: PartitionId) -> Self {
        Self {
            partition,
            incarnation: 0,
        }
    }

    /// Reads a group id; `None` if the topic id is not 16 bytes.
    #[must_use]
    pub fn from_wire(wire: &internal::GroupId) -> Option<Self> {
        Some(Self {
            partition: PartitionId {
                topic: TopicId::from_wire(&wire.topic_id)?,
                partition: wire.partition,
            },
            incarnation: wire.incarnation,
        })
    }

    /// The message that travels.
    #[must_use]
    pub fn to_wire(self) -> internal::GroupId {
        internal::GroupId {
            topic_id: self.partition.topic.to_wire(),
            partition: self.partition.partition,
            incarnation: self.incarnation,
        }
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.partition)?;
        if self.incarnation > 0 {
            write!(f, "+{}", self.incarnation)?;
        }
        Ok(())
    }
}

impl fmt::Debug for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GroupId({self})")
    }
}

/// A candidate, or the leader that it became: the replica that was voted for in a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderId {
    /// The term.
    pub term: u64,
    /// The replica.
    pub replica: u64,
}

impl fmt::Display for LeaderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "replica {} in term {}", self.replica, self.term)
    }
}

/// Two candidates of one term have no order: neither can replace the other.
impl PartialOrd for LeaderId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        LeaderIdCompare::std(self, other)
    }
}

/// Compared with a granted leader, which is known by its term: a candidate never equals it, and is
/// less in the same term.
impl PartialEq<u64> for LeaderId {
    fn eq(&self, _term: &u64) -> bool {
        false
    }
}

impl PartialOrd<u64> for LeaderId {
    fn partial_cmp(&self, term: &u64) -> Option<Ordering> {
        Some(self.term.cmp(term).then(Ordering::Less))
    }
}

impl RaftLeaderId for LeaderId {
    type Term = u64;
    type NodeId = u64;
    type Committed = u64;

    fn new(term: u64, replica: u64) -> Self {
        Self { term, replica }
    }

    fn term(&self) -> u64 {
        self.term
    }

    fn node_id(&self) -> &u64 {
        &self.replica
    }

    fn to_committed(&self) -> u64 {
        self.term
    }
}

/// A vote, possibly granted by a quorum.
pub type Vote = openraft::impls::Vote<LeaderId>;

/// A vote for `voted_for` in `term`.
pub(crate) fn vote(term: u64, voted_for: u64, committed: bool) -> Vote {
    Vote {
        leader_id: LeaderId {
            term,
            replica: voted_for,
        },
        committed,
    }
}

/// Term and index of a log entry.
pub type LogId = openraft::LogId<u64>;

/// The log id of `index` in `term`.
#[must_use]
pub fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(term, index)
}

pub(crate) fn position(id: LogId) -> LogPosition {
    LogPosition {
        term: id.leader_id,
        index: id.index,
    }
}

pub(crate) fn log_id_at(position: LogPosition) -> LogId {
    log_id(position.term, position.index)
}

pub(crate) fn log_id_to_wire(id: LogId) -> internal::LogId {
    internal::LogId {
        term: id.leader_id,
        index: id.index,
    }
}

pub(crate) fn log_id_from_wire(wire: internal::LogId) -> LogId {
    log_id(wire.term, wire.index)
}
