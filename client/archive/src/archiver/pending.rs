//! How many records of a topic are not archived, and how old that knowledge is.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use tokio::time::Instant;

/// A topic's pass writes it, and the schedule reads it meanwhile.
#[derive(Default)]
pub(super) struct Pending {
    records: AtomicU64,
    measured_at: Mutex<Option<Instant>>,
}

impl Pending {
    /// Of the partitions whose leaders have answered.
    pub(super) fn records(&self) -> u64 {
        self.records.load(Relaxed)
    }

    pub(super) fn set_records(&self, records: u64) {
        self.records.store(records, Relaxed);
    }

    /// When the ends of the logs were read. `None` unless the last attempt has read all of them.
    pub(super) fn measured_at(&self) -> Option<Instant> {
        *self.measured_at.lock()
    }

    pub(super) fn set_measured(&self, is_whole: bool) {
        *self.measured_at.lock() = is_whole.then(Instant::now);
    }
}
