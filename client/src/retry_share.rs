//! While records wait for their first attempt, retries get half of the slots, and half of their time, at most. Pure.

use std::time::Duration;

#[derive(Debug, Default)]
pub(crate) struct RetryShare {
    /// The time of retries less that of first attempts, in microseconds.
    excess_us: i64,
}

impl RetryShare {
    /// How many of these slots retries may have now.
    pub(crate) fn slots(&self, all: usize) -> usize {
        if self.excess_us > 0 {
            0
        } else {
            all.div_ceil(2)
        }
    }

    /// Counts an attempt. First attempts earn retries no more in advance than the longest one of them has taken.
    pub(crate) fn count(&mut self, is_retry: bool, took: Duration) {
        // Under a stopped clock, they take turns.
        let took_us = i64::try_from(took.as_micros()).unwrap_or(i64::MAX).max(1);
        self.excess_us = match is_retry {
            true => self.excess_us.saturating_add(took_us),
            false => self
                .excess_us
                .saturating_sub(took_us)
                .max(self.excess_us.min(-took_us)),
        };
    }

    /// No record waits, so the retries have taken nothing from any.
    pub(crate) fn reset(&mut self) {
        self.excess_us = self.excess_us.min(0);
    }
}
