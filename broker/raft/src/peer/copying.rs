//! How fast this broker fills new replicas, all together, so that programs hardly notice it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use qute_env::rate::RateLimiter;
use tokio::time::Instant;

const BYTES_PER_SECOND_DEFAULT: u64 = 64 << 20;
/// What may be sent at once after a pause.
const BURST: Duration = Duration::from_millis(50);

pub(crate) struct CopyLimit {
    bytes_per_second: AtomicU64,
    limiter: Mutex<RateLimiter>,
}

impl CopyLimit {
    pub(super) fn new() -> Self {
        Self {
            bytes_per_second: AtomicU64::new(BYTES_PER_SECOND_DEFAULT),
            limiter: Mutex::new(RateLimiter::new(Instant::now(), BURST)),
        }
    }

    pub(super) fn set(&self, bytes_per_second: u64) {
        self.bytes_per_second
            .store(bytes_per_second.max(1), Ordering::Relaxed);
    }

    /// Waits until `bytes` may be sent.
    ///
    /// # Cancel safety
    /// A dropped call counts as sent.
    pub(crate) async fn wait(&self, bytes: u64) {
        tokio::time::sleep_until(self.next(bytes, Instant::now())).await;
    }

    fn next(&self, bytes: u64, now: Instant) -> Instant {
        let rate = self.bytes_per_second.load(Ordering::Relaxed) as f64;
        self.limiter.lock().reserve(bytes, rate, now).start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_leave_at_the_rate_that_is_set() {
        let limit = CopyLimit::new();
        limit.set(1_000_000);
        let start = Instant::now() + Duration::from_secs(1);
        let waits = (0..20).map(|_| limit.next(10_000, start));
        let last = waits.last().unwrap();
        // 190,000 bytes before it, of which 50,000 went at once.
        assert_eq!(last.duration_since(start), Duration::from_millis(140));
        let later = start + Duration::from_secs(10);
        assert!(
            limit.next(10_000, later) <= later,
            "a pause is not saved up"
        );
        assert!(limit.next(1_000_000, later) <= later);
        assert!(limit.next(1, later) >= later + Duration::from_millis(900));
    }
}
