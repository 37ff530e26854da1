//! Limits on entries that are in memory only, because the disk has not stored them yet.
//!
//! A leader commits with the flushes of its followers. Without a limit of its own, a leader whose disk
//! is slower than theirs would keep more and more entries in memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use qute_env::Threshold;

use crate::error::NoRoom;

/// Bytes that one log may have waiting for the disk.
const LOG_BYTES_MAX: Threshold<u64> =
    Threshold::new("log.unsynced_bytes_max", 32 << 20, &[16 << 10]);
/// Bytes that all logs together may have waiting for the disk.
const ALL_BYTES_MAX: Threshold<u64> =
    Threshold::new("log.unsynced_bytes_total_max", 256 << 20, &[64 << 10]);

/// Subtracts what was added before. If it was not, the count would become enormous and refuse
/// everything, so it ends at 0 and the mistake is reported.
pub(crate) fn subtract(count: &AtomicU64, bytes: u64) {
    let left = |now: u64| now.checked_sub(bytes);
    if let Err(now) = count.fetch_update(Ordering::Relaxed, Ordering::Relaxed, left) {
        debug_assert!(false, "{bytes} of {now} bytes are subtracted");
        tracing::error!(
            bytes,
            now,
            "the storage has counted its bytes in memory wrongly"
        );
        count.store(0, Ordering::Relaxed);
    }
}

/// The bytes of one log that wait for the disk. They also count in the sum of all logs.
#[derive(Default)]
pub(crate) struct UnsyncedBytes {
    here: AtomicU64,
    all: Arc<AtomicU64>,
}

impl UnsyncedBytes {
    pub(crate) fn new(all: Arc<AtomicU64>) -> Self {
        Self {
            here: AtomicU64::new(0),
            all,
        }
    }

    pub(crate) fn add(&self, bytes: u64) {
        self.here.fetch_add(bytes, Ordering::Relaxed);
        self.all.fetch_add(bytes, Ordering::Relaxed);
    }

    /// They are stored, or given up. They were added before.
    pub(crate) fn remove(&self, bytes: u64) {
        subtract(&self.here, bytes);
        subtract(&self.all, bytes);
    }

    /// Whether `bytes` more may wait. Where nothing waits, any number may.
    pub(crate) fn check_room(&self, bytes: u64) -> Result<(), NoRoom> {
        for (count, bytes_max) in [
            (&self.here, LOG_BYTES_MAX.get()),
            (&*self.all, ALL_BYTES_MAX.get()),
        ] {
            let unsynced_bytes = count.load(Ordering::Relaxed);
            if unsynced_bytes > 0 && unsynced_bytes + bytes > bytes_max {
                qute_metrics::broker::STORAGE_UNSYNCED_REFUSALS.increment(1);
                return Err(NoRoom::Unsynced {
                    unsynced_bytes,
                    bytes_max,
                });
            }
        }
        Ok(())
    }
}

impl Drop for UnsyncedBytes {
    fn drop(&mut self) {
        subtract(&self.all, *self.here.get_mut());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsynced_bytes_are_limited_for_each_log_and_for_all() {
        let all = Arc::new(AtomicU64::new(0));
        let logs: Vec<_> = (0..9)
            .map(|_| UnsyncedBytes::new(Arc::clone(&all)))
            .collect();
        assert!(
            logs[0].check_room(LOG_BYTES_MAX.get() + 1).is_ok(),
            "nothing waits"
        );
        for log in &logs[..8] {
            log.add(LOG_BYTES_MAX.get() - 10);
            assert!(log.check_room(10).is_ok());
            assert!(log.check_room(11).is_err());
        }
        assert!(logs[8].check_room(80).is_ok());
        let refused = logs[8].check_room(81).unwrap_err();
        assert!(
            matches!(refused, NoRoom::Unsynced { bytes_max, .. } if bytes_max == ALL_BYTES_MAX.get())
        );
        logs[0].remove(LOG_BYTES_MAX.get() - 10);
        assert!(logs[8].check_room(81).is_ok());
        drop(logs);
        assert_eq!(all.load(Ordering::Relaxed), 0);
    }
}
