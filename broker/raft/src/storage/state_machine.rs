//! The pure trait that sits on a group.
//!
//! S13: an implementation sees the log and nothing else. No clock, no settings, no file, no
//! randomness: two replicas that applied the same prefix hold the same state.

use bytes::Bytes;
use qute_log::LogEntry;
use qute_proto::ids::Offset;

/// A checkpoint that a state machine could not read.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
#[error("state machine checkpoint: {reason}")]
pub struct RestoreError {
    /// What is wrong with it.
    pub reason: String,
}

impl RestoreError {
    /// A checkpoint that is wrong in the way `reason` says.
    pub fn new(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
        }
    }
}

/// S25: a command that this release does not know. The replica stops, because its state would not be that of the others any
/// more.
#[derive(Clone, Copy, Debug, thiserror::Error, PartialEq, Eq)]
#[error(
    "this release does not know the command at index {0}: install the release that the other brokers run"
)]
pub struct UnknownCommand(pub u64);

/// What a group replicates. Pure (S13): it sees the log and nothing else.
///
/// It is owned by the group and called from one task at a time. What readers need of it is
/// published by the implementation itself (a lock, a watch), before `apply` returns: the group's
/// applied watch moves only afterwards.
pub trait StateMachine: Send + Sync + 'static {
    /// Applies one committed entry and returns the answer for its proposer.
    ///
    /// Called for every entry, in order, without gaps, blank and membership entries included. A
    /// restart applies again what came after the last checkpoint. It must not block.
    ///
    /// # Errors
    /// [`UnknownCommand`]. A known command that makes no sense is answered, and is no error.
    fn apply(&mut self, entry: &LogEntry) -> Result<Bytes, UnknownCommand>;

    /// The state after the last applied entry. Small: it is written at each segment roll.
    fn checkpoint(&self) -> Bytes;

    /// Replaces the state by a checkpoint's; empty bytes mean the state before the first entry.
    ///
    /// # Errors
    /// The bytes are not a checkpoint of this state machine. The replica then does not open.
    fn restore(&mut self, checkpoint: &[u8]) -> Result<(), RestoreError>;

    /// Says whether the log begins a new segment with an entry. What is in front of it can then be purged as whole files.
    fn segment_rule(&self) -> fn(&LogEntry) -> bool {
        |_| false
    }

    /// First offset that must stay readable: the log may be purged below it (S17).
    fn log_start(&self) -> Offset {
        Offset(0)
    }
}
