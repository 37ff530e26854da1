//! The logs whose writes or syncs have failed. The journal stays for them (S4).

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::types::ReplicaKey;

#[derive(Default)]
pub(crate) struct Failures {
    has_any: AtomicBool,
    /// The first reason for which the journal has to stay as it is until the next start.
    journal: OnceLock<String>,
    /// Logs whose segments may lack what the journal has.
    pub unrestored: Mutex<BTreeSet<ReplicaKey>>,
    /// Held from an fsync of an active segment through a second handle until its failure is on record. In between, an fsync
    /// through a third one would succeed and free the journal.
    pub background_sync: Mutex<()>,
}

impl Failures {
    /// A write or sync of this log has failed: its next opening replays the journal.
    pub(crate) fn record(&self, key: ReplicaKey) {
        self.has_any.store(true, Ordering::Release);
        self.freeze_journal(format!("it is kept since a storage error of replica {key}"));
        self.unrestored.lock().insert(key);
    }

    /// Whether one was recorded since the start.
    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Acquire)
    }

    pub(crate) fn freeze_journal(&self, reason: String) {
        self.journal.get_or_init(|| reason);
    }

    /// Why the journal is frozen, if it is.
    pub(crate) fn of_journal(&self) -> Option<&str> {
        self.journal.get().map(String::as_str)
    }
}
