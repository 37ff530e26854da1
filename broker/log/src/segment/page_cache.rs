//! Which pages of a segment are given back to the system once they are synced.
//!
//! Consumers read from the leader, and the newest frames from the tail cache. So a follower's pages would only displace those that
//! are read, and new pages cost the kernel more than ones that it has just had.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use qute_env::Threshold;

use crate::fs::File;

/// Pages are given back in multiples of this.
const RELEASE_BYTES: Threshold<u32> = Threshold::new("log.release_bytes", 1 << 20, &[4 << 10]);

/// See the module's documentation.
#[derive(Default)]
pub(crate) struct CachedPages {
    /// The last batch came from a leader.
    is_follower: AtomicBool,
    /// Somebody has read from the file, and may go on.
    is_read: AtomicBool,
    released_end: AtomicU32,
}

impl CachedPages {
    pub(crate) fn set_follower(&self, is_follower: bool) {
        self.is_follower.store(is_follower, Ordering::Relaxed);
    }

    pub(crate) fn note_read(&self) {
        self.is_read.store(true, Ordering::Relaxed);
    }

    /// The file is synced up to `end`.
    pub(crate) fn synced(&self, file: &dyn File, end: u32) {
        if !self.is_follower.load(Ordering::Relaxed) || self.is_read.load(Ordering::Relaxed) {
            return;
        }
        let end = end - end % RELEASE_BYTES.get();
        let start = self.released_end.swap(end, Ordering::Relaxed);
        if start < end {
            // Only advice.
            let _ = file.release_pages(u64::from(start)..u64::from(end));
        }
    }
}
