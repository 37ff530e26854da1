//! A rate limiter without a clock or a lock: its caller says what time it is, and does the waiting.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

/// A longer time slot is as good as endless, and must not overflow an instant.
const SLOT_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Gives each amount a time slot that is as long as the rate demands. Slots do not overlap.
#[derive(Clone, Copy, Debug)]
pub struct RateLimiter {
    /// The end of the last slot.
    free_from: Instant,
    burst: Duration,
}

impl RateLimiter {
    /// No slot begins before `start`. Unused time is saved up to `burst`; with [`Duration::MAX`], all of it.
    #[must_use]
    pub fn new(start: Instant, burst: Duration) -> Self {
        Self {
            free_from: start,
            burst,
        }
    }

    /// The next slot, which can lie in the past. The caller waits for its start before it uses `amount`, or
    /// for its end afterwards.
    pub fn reserve(&mut self, amount: u64, per_second: f64, now: Instant) -> Range<Instant> {
        let unused = now.saturating_duration_since(self.free_from);
        let start = self.free_from + unused.saturating_sub(self.burst);
        self.free_from = start + slot(amount, per_second);
        start..self.free_from
    }

    /// Gives back an amount that was reserved and not used.
    pub fn refund(&mut self, amount: u64, per_second: f64) {
        if let Some(earlier) = self.free_from.checked_sub(slot(amount, per_second)) {
            self.free_from = earlier;
        }
    }
}

fn slot(amount: u64, per_second: f64) -> Duration {
    let exact = Duration::try_from_secs_f64(amount as f64 / per_second);
    exact.map_or(SLOT_MAX, |exact| exact.min(SLOT_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn slots_follow_each_other_and_a_refund_frees_one() {
        let now = Instant::now();
        let mut limiter = RateLimiter::new(now, SECOND);
        assert_eq!(limiter.reserve(10, 10.0, now), now..now + SECOND);
        let second = now + SECOND..now + 3 * SECOND;
        assert_eq!(limiter.reserve(10, 5.0, now), second);
        limiter.refund(10, 5.0);
        assert_eq!(limiter.reserve(20, 10.0, now), second);
    }

    #[test]
    fn unused_time_is_saved_up_to_the_burst() {
        let start = Instant::now();
        let now = start + 60 * SECOND;
        let first = |burst| RateLimiter::new(start, burst).reserve(1, 1.0, now).start;
        assert_eq!(first(Duration::ZERO), now);
        assert_eq!(first(SECOND), now - SECOND);
        assert_eq!(first(Duration::MAX), start);
    }

    #[test]
    fn rate_near_zero_does_not_overflow() {
        let now = Instant::now();
        for rate in [0.0, 1e-19] {
            let slot = RateLimiter::new(now, SECOND).reserve(1, rate, now);
            assert_eq!(slot.end, now + SLOT_MAX);
        }
    }
}
