//! A histogram of durations, in microseconds with one significant digit. It grows with the longest one, to 464 counters at most.

use std::time::Duration;

/// What lasts longer (about 71 minutes) counts as this.
const MICROS_MAX: u64 = u32::MAX as u64;

/// A latency summary over the life of a client. Single samples are not kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct LatencyStats {
    /// How many were measured.
    pub count: u64,
    /// The total: `sum / count` is the mean.
    pub sum: Duration,
    /// The longest.
    pub max: Duration,
    /// The median; the true value is up to an eighth lower.
    pub p50: Duration,
    /// The 99th percentile; the true value is up to an eighth lower.
    pub p99: Duration,
}

#[derive(Debug)]
pub(crate) struct Histogram {
    counts: hdrhistogram::Histogram<u64>,
    // These two are exact, while the library's are rounded to its buckets.
    sum: Duration,
    max: Duration,
}

impl Default for Histogram {
    #[allow(clippy::expect_used, reason = "the argument is a constant")]
    fn default() -> Self {
        Self {
            counts: hdrhistogram::Histogram::new(1).expect("one digit is a valid precision"),
            sum: Duration::ZERO,
            max: Duration::ZERO,
        }
    }
}

impl Histogram {
    pub(crate) fn record(&mut self, duration: Duration) {
        let micros = u32::try_from(duration.as_micros()).map_or(MICROS_MAX, u64::from);
        self.counts += micros;
        self.sum += Duration::from_micros(micros);
        self.max = self.max.max(Duration::from_micros(micros));
    }

    pub(crate) fn stats(&self) -> LatencyStats {
        let quantile = |share| Duration::from_micros(self.counts.value_at_quantile(share));
        LatencyStats {
            count: self.counts.len(),
            sum: self.sum,
            max: self.max,
            p50: quantile(0.5).min(self.max),
            p99: quantile(0.99).min(self.max),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn longest_duration_takes_few_counters() {
        let mut histogram = Histogram::default();
        histogram.record(Duration::MAX);
        assert_eq!(histogram.stats().p50, Duration::from_micros(MICROS_MAX));
        assert_eq!(histogram.counts.distinct_values(), 464);
    }

    #[test]
    fn empty_histogram_says_nothing() {
        assert_eq!(Histogram::default().stats(), LatencyStats::default());
    }

    proptest! {
        #[test]
        fn quantiles_are_at_most_an_eighth_too_high(
            mut micros in prop::collection::vec(0..10_000_000_u64, 1..200),
        ) {
            let mut histogram = Histogram::default();
            for &micros in &micros {
                histogram.record(Duration::from_micros(micros));
            }
            let stats = histogram.stats();
            micros.sort_unstable();
            prop_assert_eq!(stats.count, micros.len() as u64);
            prop_assert_eq!(stats.sum, Duration::from_micros(micros.iter().sum()));
            prop_assert_eq!(stats.max, Duration::from_micros(micros[micros.len() - 1]));
            for (told, per_cent) in [(stats.p50, 50), (stats.p99, 99)] {
                let exact = micros[(micros.len() * per_cent).div_ceil(100) - 1];
                let highest = Duration::from_micros(exact + exact / 8);
                prop_assert!((Duration::from_micros(exact)..=highest).contains(&told));
            }
        }
    }
}
