//! The type configuration that all groups share, and what openraft holds for a proposal.

use bytes::Bytes;
use openraft::RaftTypeConfig;
use qute_log::Reservation;
use qute_proto::ids::Offset;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::entry::Entry;
use super::ids::{LeaderId, Vote};
use super::membership::{Membership, ReplicaNode};
use super::runtime::Runtime;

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
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, ReplicaNode>;
    type Payload = Entry;
    type Entry = Entry;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = Responder<T>
    where
        T: openraft::OptionalSend + 'static;
    // Entries that are stored inline would enlarge each command and message of openraft, and most of its futures.
    type Batch<T>
        = Vec<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// What openraft says about one group.
pub type Metrics = openraft::RaftMetrics<TypeConfig>;

/// Answers one proposal through a one-shot channel. Until then it holds the proposal's admission:
/// its share of the bytes in flight, and its space on disk (S4).
///
/// Unlike openraft's own it logs nothing when nobody waits: a caller may drop its [`Proposal`].
///
/// [`Proposal`]: crate::Proposal
pub struct Responder<T> {
    answer: oneshot::Sender<T>,
    _admission: Option<Admission>,
}

impl<T> Responder<T> {
    pub(crate) fn new(admission: Option<Admission>) -> (Self, oneshot::Receiver<T>) {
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

/// The permission to propose: a share of the bytes in flight, and disk space (S4). Dropping it
/// returns both.
#[must_use = "an admission that is dropped admits nothing"]
pub struct Admission {
    pub(crate) bytes: usize,
    pub(crate) _in_flight: OwnedSemaphorePermit,
    pub(crate) _space: Option<Reservation>,
}
