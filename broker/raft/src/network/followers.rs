//! What a leader and its replication tasks tell each other about the followers.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Tells whether a replica votes in the group. It is set once Raft runs.
pub(crate) type IsVoter = OnceLock<Box<dyn Fn(u64) -> bool + Send + Sync>>;

/// The first index that followers still get from the log. Those that lack older ones get the snapshot.
#[derive(Default)]
pub(crate) struct NeededFrom {
    requested: AtomicU64,
    /// One past the last index that openraft has been told to purge.
    purge_end: AtomicU64,
}

impl NeededFrom {
    pub(crate) fn request(&self, index: u64) {
        self.requested.fetch_max(index, Ordering::Relaxed);
    }

    pub(crate) fn note_purge(&self, end: u64) {
        self.purge_end.fetch_max(end, Ordering::Relaxed);
    }

    pub(crate) fn index(&self) -> u64 {
        let requested = self.requested.load(Ordering::Relaxed);
        requested.min(self.purge_end.load(Ordering::Relaxed))
    }
}

/// Until when each follower is known to hold replication up. No other leader would change that.
#[derive(Default)]
pub(crate) struct BackPressure(Mutex<BTreeMap<u64, Instant>>);

impl BackPressure {
    pub(crate) fn note(&self, follower: u64, lasts: Duration) {
        let now = Instant::now();
        let mut until = self.0.lock();
        until.retain(|_, until| *until > now);
        until.insert(follower, now + lasts);
    }

    pub(crate) fn holds(&self, follower: u64) -> bool {
        let until = self.0.lock().get(&follower).copied();
        until.is_some_and(|until| until > Instant::now())
    }
}
