//! A monotonic clock that skips the time in which the broker was stalled.
//!
//! A broker that was suspended or got no CPU has not read the heartbeats of that time: they wait in
//! its sockets. Each reading therefore advances this clock by at most [`STEP_MAX`], so that a stall
//! postpones all deadlines by its length, and members that were on time before it remain on time.

use std::time::Duration;

use tokio::time::Instant;

/// How often the clock is read while a deadline is pending.
pub const TICK: Duration = Duration::from_millis(100);
/// The most by which one reading advances the clock.
const STEP_MAX: Duration = Duration::from_millis(200);

/// A time on a [`StallTolerantClock`], counted from its start.
pub type Moment = Duration;

/// See the module.
#[derive(Debug)]
pub struct StallTolerantClock {
    last_read: Instant,
    elapsed: Moment,
}

impl StallTolerantClock {
    /// Starts at zero.
    pub fn new(now: Instant) -> Self {
        Self {
            last_read: now,
            elapsed: Moment::ZERO,
        }
    }

    /// Advances the clock and returns its time, which never decreases.
    pub fn read(&mut self, now: Instant) -> Moment {
        let gap = now.saturating_duration_since(self.last_read);
        self.last_read = self.last_read.max(now);
        self.elapsed += gap.min(STEP_MAX);
        self.elapsed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_after_a_stall_advances_by_one_step_only() {
        let start = Instant::now();
        let mut clock = StallTolerantClock::new(start);
        assert_eq!(clock.read(start + TICK), TICK);
        let resumed = start + Duration::from_secs(60);
        assert_eq!(clock.read(resumed), TICK + STEP_MAX);
        assert_eq!(clock.read(resumed + TICK), 2 * TICK + STEP_MAX);
        // A caller can pass an instant that it took before another caller's.
        assert_eq!(clock.read(start), 2 * TICK + STEP_MAX);
    }
}
