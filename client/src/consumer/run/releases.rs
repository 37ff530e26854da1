//! How long the failing jobs of a queue were only released, which does not count towards `retry_for`. Pure.
//!
//! The coordinator knows only when a job first failed, so each run subtracts what it has seen itself.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::record::{ConsumedRecord, TopicPartition};

/// Jobs that end leave their entries behind.
const JOBS_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Releases(BTreeMap<(TopicPartition, u64), Released>);

struct Released {
    /// While it stays the same, the job has failed at no worker.
    attempt: u32,
    last: Instant,
    total: Duration,
}

impl Releases {
    /// Notes that a call of a job that has failed before has ended with a release.
    pub(super) fn note(&mut self, job: &ConsumedRecord, began: Instant, now: Instant) {
        let place = (job.topic_partition(), job.offset);
        let total = match self.0.remove(&place) {
            Some(earlier) if earlier.attempt == job.attempt => earlier.total + (now - earlier.last),
            Some(earlier) => earlier.total + (now - began),
            None => now - began,
        };
        if self.0.len() >= JOBS_MAX {
            self.0.pop_first();
        }
        let (attempt, last) = (job.attempt, now);
        self.0.insert(
            place,
            Released {
                attempt,
                last,
                total,
            },
        );
    }

    /// Moves the time of the job's first failure forward by its releases.
    pub(super) fn deduct(&self, job: &ConsumedRecord, failing_since: Instant) -> Instant {
        match self.0.get(&(job.topic_partition(), job.offset)) {
            Some(released) if released.last > failing_since => failing_since + released.total,
            _ => failing_since,
        }
    }
}
