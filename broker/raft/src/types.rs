//! The type configuration that all groups share.
//!
//! The Raft node id is the *replica id* that the controller hands out once per placement (S9);
//! the Raft node is the broker that hosts it, so addresses can change without a membership
//! change. A term has at most one leader, so the term is the leader epoch.

use std::cmp::Ordering;
use std::fmt;

use bytes::Bytes;
use openraft::RaftTypeConfig;
use openraft::entry::{RaftEntry, RaftPayload};
use openraft::vote::{LeaderIdCompare, RaftLeaderId};
use qute_log::{EntryKind, LogEntry};
use qute_proto::ids::{BrokerId, Offset, PartitionId, TopicId};
use qute_proto::internal;
use tokio::sync::oneshot;

use super::codec;
use super::machine::Machine;
use super::proposal::Admission;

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

/// Where a replica lives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaNode {
    /// The broker that hosts the replica.
    pub broker: BrokerId,
}

impl fmt::Display for ReplicaNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "broker {}", self.broker)
    }
}

/// A [`LogEntry`] as openraft handles it: its data, its payload and its log entry are this one type.
///
/// openraft's traits cannot be implemented for a type of another crate, hence the wrapper.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry(pub LogEntry);

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl RaftPayload for Entry {
    type D = Self;
    type NodeId = u64;
    type Node = ReplicaNode;

    fn blank() -> Self {
        Self(LogEntry::blank())
    }

    fn with_normal(self, data: Self) -> Self {
        data
    }

    fn with_membership(self, membership: Membership) -> Self {
        Self(LogEntry::membership(codec::encode_membership(&membership)))
    }

    fn get_membership(&self) -> Option<Membership> {
        if self.0.kind != EntryKind::Membership {
            return None;
        }
        // Its bytes were decoded when the entry came from a peer or from the disk.
        codec::decode_membership(&self.0.payload).ok()
    }
}

impl RaftEntry for Entry {
    type CommittedLeaderId = u64;
    type Payload = Self;

    fn new(log_id: LogId, mut payload: Self) -> Self {
        payload.set_log_id(log_id);
        payload
    }

    fn log_id_parts(&self) -> (&u64, u64) {
        (&self.0.term, self.0.index)
    }

    fn set_log_id(&mut self, log_id: LogId) {
        (self.0.term, self.0.index) = (log_id.leader_id, log_id.index);
    }

    fn get_membership(&self) -> Option<Membership> {
        RaftPayload::get_membership(self)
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

/// What became of a committed proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Raft index of the entry.
    pub index: u64,
    /// First offset of the batch; `None` for a command.
    pub base_offset: Option<Offset>,
    /// What the state machine answered.
    pub reply: Bytes,
}

/// The type config of every group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Entry;
    type R = Applied;
    type NodeId = u64;
    type Node = ReplicaNode;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Payload = Entry;
    type Entry = Entry;
    type AsyncRuntime = super::runtime::Runtime;
    type Responder<T>
        = Responder<T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// Term and index of a log entry.
pub type LogId = openraft::LogId<u64>;
/// A vote, possibly granted by a quorum.
pub type Vote = <TypeConfig as RaftTypeConfig>::Vote;
/// Voters and learners.
pub type Membership = openraft::Membership<u64, ReplicaNode>;
/// A membership and the entry that made it.
pub type StoredMembership = openraft::StoredMembership<u64, u64, ReplicaNode>;
/// What openraft says about one group.
pub type Metrics = openraft::RaftMetrics<TypeConfig>;
/// One replica of one group.
pub type Raft = openraft::Raft<TypeConfig, Machine>;

/// The log id of `index` in `term`.
#[must_use]
pub fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(term, index)
}

/// Answers one proposal through a one-shot channel. Until then it holds the proposal's admission:
/// its share of the bytes in flight, and its space on disk (S4).
///
/// Unlike openraft's own it logs nothing when nobody waits: a caller may drop its [`Proposal`].
///
/// [`Proposal`]: super::Proposal
pub struct Responder<T> {
    answer: oneshot::Sender<T>,
    _admission: Option<Admission>,
}

impl<T> Responder<T> {
    pub(super) fn new(admission: Option<Admission>) -> (Self, oneshot::Receiver<T>) {
        let (answer, receiver) = oneshot::channel();
        let responder = Self {
            answer,
            _admission: admission,
        };
        (responder, receiver)
    }
}

impl<T> openraft::raft::responder::Responder<TypeConfig, T> for Responder<T>
where
    T: openraft::OptionalSend + 'static,
{
    fn on_complete(self, result: T) {
        // The caller may no longer wait.
        let _ = self.answer.send(result);
    }
}
