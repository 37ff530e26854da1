//! When records are due, and the search for the highest rate that a cluster sustains.

use std::time::Duration;

use parking_lot::Mutex;
use qute_env::rate::RateLimiter;
use tokio::time::Instant;

/// Hands out due times at a rate that can change.
#[derive(Debug)]
pub struct Pace(Mutex<(RateLimiter, f64)>);

impl Pace {
    /// Begins now.
    #[must_use]
    pub fn new(records_per_s: f64) -> Self {
        let limiter = RateLimiter::new(Instant::now(), Duration::MAX);
        Self(Mutex::new((limiter, records_per_s)))
    }

    /// When the next record is due. It may be over: then the record is late.
    pub fn next(&self) -> Instant {
        let now = Instant::now();
        let (limiter, records_per_s) = &mut *self.0.lock();
        limiter.reserve(1, *records_per_s, now).start
    }

    /// Goes on at another rate. What was late is forgotten.
    pub fn change(&self, records_per_s: f64) {
        *self.0.lock() = Self::new(records_per_s).0.into_inner();
    }
}

/// Finds the highest rate that producers reach and consumers keep up with: it rises as long as both hold, and falls back
/// to what went through otherwise.
#[derive(Debug)]
pub struct RateSearch {
    /// Records a second, tried at present.
    pub rate: f64,
    /// By which part the rate rises.
    step: f64,
}

impl RateSearch {
    /// So many records may wait for an acknowledgement or a consumer without being late.
    const IN_FLIGHT: f64 = 1000.0;
    /// And as many as come in this time.
    const IN_FLIGHT_S: f64 = 0.05;

    /// Begins at 10,000 records a second.
    #[must_use]
    pub fn new() -> Self {
        Self {
            rate: 10_000.0,
            step: 1.0,
        }
    }

    /// Sets the next rate after so many records were acknowledged in so many seconds, and so many wait for consumers.
    pub fn adjust(&mut self, seconds: f64, acknowledged: f64, backlog: f64) {
        let reached = acknowledged / seconds;
        let allowed = (self.rate * Self::IN_FLIGHT_S).max(Self::IN_FLIGHT);
        let late = self.rate * seconds - acknowledged;
        if backlog <= allowed && late <= allowed {
            self.rate *= 1.0 + self.step;
            // More slowly than it gets smaller, so that the search comes to rest.
            self.step = (self.step * 1.25).min(1.0);
            return;
        }
        self.step = (self.step / 2.0).max(0.01);
        self.rate = match backlog > allowed {
            // Consumers get time for what waits.
            true => (reached - backlog / seconds).max(reached / 2.0),
            false => reached,
        };
        self.rate = self.rate.max(1.0);
    }
}

impl Default for RateSearch {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rates tried on a cluster that writes and reads so many records a second at most.
    fn search(write_max: f64, read_max: f64) -> Vec<f64> {
        let mut search = RateSearch::new();
        let mut backlog = 0.0;
        let steps = (0..60).map(|_| {
            let rate = search.rate;
            let written = rate.min(write_max) * 3.0;
            backlog = f64::max(backlog + written - read_max * 3.0, 0.0);
            search.adjust(3.0, written, backlog);
            rate
        });
        steps.collect()
    }

    #[test]
    fn rate_search_ends_near_what_the_slower_side_sustains() {
        for (write_max, read_max) in [(200_000.0, 1e9), (1e9, 80_000.0), (2_500.0, 1e9)] {
            let rates = search(write_max, read_max);
            let last = &rates[40..];
            let mean = last.iter().sum::<f64>() / 20.0;
            let wanted = f64::min(write_max, read_max);
            assert!(
                (0.75..1.25).contains(&(mean / wanted)),
                "{wanted}: {rates:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pace_that_changes_forgets_what_was_late() {
        let pace = Pace::new(10.0);
        let start = Instant::now();
        assert_eq!(pace.next(), start);
        assert_eq!(pace.next(), start + Duration::from_millis(100));
        tokio::time::advance(Duration::from_secs(5)).await;
        pace.change(2.0);
        assert_eq!(pace.next(), Instant::now());
        assert_eq!(pace.next(), Instant::now() + Duration::from_millis(500));
    }
}
