//! The log entry, as openraft handles it.

use std::fmt;

use openraft::entry::{RaftEntry, RaftPayload};
use qute_log::{EntryKind, LogEntry};

use super::ids::LogId;
use super::membership::{Membership, decode_membership, encode_membership};

/// The size of the largest log entry.
pub const ENTRY_BYTES_MAX: usize = 8 << 20;

/// A [`LogEntry`] as openraft handles it: its data, its payload and its log entry are this one type.
///
/// openraft's traits cannot be implemented for a type of another crate, hence the wrapper.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry(pub LogEntry);

impl Entry {
    /// Stands for a committed entry that has not been read from the log yet. No real batch is without records.
    pub(crate) fn placeholder(term: u64, index: u64) -> Self {
        Self(LogEntry {
            term,
            index,
            kind: EntryKind::Batch,
            ..LogEntry::blank()
        })
    }

    pub(crate) fn is_placeholder(&self) -> bool {
        self.0.kind == EntryKind::Batch && self.0.records == 0
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl RaftPayload for Entry {
    type D = Self;
    type Membership = Membership;

    fn blank() -> Self {
        Self(LogEntry::blank())
    }

    fn with_normal(self, data: Self) -> Self {
        data
    }

    fn with_membership(self, membership: Membership) -> Self {
        Self(LogEntry::membership(encode_membership(&membership)))
    }

    fn get_membership(&self) -> Option<Membership> {
        if self.0.kind != EntryKind::Membership {
            return None;
        }
        // Its bytes were decoded when the entry came from a peer or from the disk.
        decode_membership(&self.0.payload).ok()
    }
}

impl RaftEntry for Entry {
    type CommittedLeaderId = u64;
    type Payload = Self;

    fn new(log_id: LogId, mut payload: Self) -> Self {
        (payload.0.term, payload.0.index) = (log_id.leader_id, log_id.index);
        payload
    }

    fn log_id_parts(&self) -> (&u64, u64) {
        (&self.0.term, self.0.index)
    }

    fn get_membership(&self) -> Option<Membership> {
        RaftPayload::get_membership(self)
    }
}
