//! The logs whose writes or syncs have failed. The journal stays for them (S4).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::types::ReplicaKey;

#[derive(Default)]
pub(crate) struct Failures {
    has_any: AtomicBool,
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
        self.unrestored.lock().insert(key);
    }

    /// Whether one was recorded since the start.
    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Acquire)
    }
}
