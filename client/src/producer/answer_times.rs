//! How long a partition's next batch waits for more records while an earlier one has no answer. Pure.
//!
//! The time of an answer has two parts. The shortest time seen is the way to the leader and its followers, on which several batches
//! travel side by side. The rest is time in the brokers' queues, which each further batch makes longer. So the next batch waits for half
//! of the first part, and for twice the second. Where batches queue, it leaves with the answer, and has all records until then.
//! Large batches gain nothing by growing, and take long for their size alone, so their whole time counts as the first part.

use std::ops::RangeInclusive;
use std::time::Duration;

const LINGER: RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_millis(50);

const LARGE_BATCH_BYTES: usize = 64 << 10;

/// The answers of one leader.
#[derive(Debug, Default)]
pub(super) struct AnswerTimes {
    /// `None` before the first answer.
    shortest: Option<Duration>,
    /// Over the last few.
    average: Duration,
    /// The last answer was for a large batch.
    is_large: bool,
}

impl AnswerTimes {
    pub(super) fn note(&mut self, took: Duration, batch_bytes: usize) {
        self.is_large = batch_bytes > LARGE_BATCH_BYTES;
        self.average = match self.shortest {
            Some(_) => (self.average * 3 + took) / 4,
            None => took,
        };
        self.shortest = Some(self.shortest.map_or(took, |it| it.min(took)));
    }

    pub(super) fn linger(&self) -> Duration {
        let way = self.shortest.filter(|_| !self.is_large);
        let way = way.unwrap_or(self.average);
        let queued = self.average.saturating_sub(way);
        (way / 2 + queued * 2).clamp(*LINGER.start(), *LINGER.end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn linger_ms(answers_ms: &[u64]) -> u128 {
        let mut times = AnswerTimes::default();
        for took in answers_ms {
            times.note(Duration::from_millis(*took), 1000);
        }
        times.linger().as_millis()
    }

    #[test]
    fn distant_leader_gets_two_batches_in_the_time_of_an_answer() {
        assert_eq!(linger_ms(&[40; 20]), 20);
    }

    #[test]
    fn busy_leader_gets_the_next_batch_with_the_answer() {
        assert!(linger_ms(&[1, 6, 6, 6, 6, 6, 6, 6, 6]) > 6);
    }

    #[test]
    fn large_batches_stay_pipelined() {
        let mut times = AnswerTimes::default();
        times.note(Duration::from_millis(1), 1000);
        (0..50).for_each(|_| times.note(Duration::from_millis(41), 1 << 20));
        assert_eq!(times.linger().as_millis(), 20);
    }

    #[test]
    fn linger_has_bounds() {
        assert_eq!(linger_ms(&[]), 1);
        assert_eq!(linger_ms(&[1, 900]), 50);
    }
}
