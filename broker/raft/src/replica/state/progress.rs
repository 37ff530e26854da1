//! What a replica remembers about its progress as the leader, and about its stalls (S15).

use std::time::Duration;

use qute_env::Threshold;
use tokio::time::Instant;

/// A replica that gave way leaves the election to the others for so long.
const ABSTAIN_FOR: Duration = Duration::from_secs(5);

/// It counts as stalled for so long, doubled with each repeat: a preferred leader would else get its group back and stall it
/// every few minutes.
const STALLED_MIN: Duration = Duration::from_secs(30);

const STALLED_MAX: Threshold<Duration> = Threshold::new(
    "raft.stalled_max",
    Duration::from_secs(900),
    &[Duration::from_secs(30)],
);

/// A stall after a longer time is no repeat.
const REPEAT_WITHIN: Threshold<Duration> = Threshold::new(
    "raft.stall_repeat_within",
    Duration::from_secs(3600),
    &[Duration::from_secs(45)],
);

/// What the driver has seen of a leader.
#[derive(Default)]
pub(crate) struct Progress {
    /// How many entries it had applied at the driver's last look, if work was waiting.
    waiting_at: Option<u64>,
    /// A ReadIndex round has been slow.
    pub(crate) is_unconfirmed: bool,
    is_watched: bool,
    last_stall: Option<Stall>,
    /// Its term, and the first look in it.
    led_since: Option<(u64, Instant)>,
    minority_looks: u32,
}

impl Progress {
    /// Takes one look of the driver. `true`: work has waited since the last one, and no task watches the leader yet.
    pub(crate) fn begin_watch(&mut self, applied: u64, has_work: bool) -> bool {
        let waiting_at = (has_work || self.is_unconfirmed).then_some(applied);
        let before = std::mem::replace(&mut self.waiting_at, waiting_at);
        if waiting_at.is_none() || before != waiting_at {
            return false;
        }
        self.is_unconfirmed = false;
        !std::mem::replace(&mut self.is_watched, true)
    }

    pub(crate) fn end_watch(&mut self) {
        self.is_watched = false;
    }

    /// The time since the driver's first look at the leader of `term`.
    pub(crate) fn led_for(&mut self, term: u64) -> Duration {
        if let Some((_, since)) = self.led_since.filter(|it| it.0 == term) {
            return since.elapsed();
        }
        (self.led_since, self.minority_looks) = (Some((term, Instant::now())), 0);
        Duration::ZERO
    }

    /// Takes one look of the driver. Returns at how many in a row the leader was in a minority.
    pub(crate) fn count_minority(&mut self, is_in_minority: bool) -> u32 {
        self.minority_looks = match is_in_minority {
            true => self.minority_looks + 1,
            false => 0,
        };
        self.minority_looks
    }

    pub(crate) fn note_stall(&mut self, term: u64) {
        self.last_stall = Some(Stall::after(self.last_stall, term, Instant::now()));
    }

    /// The term of the last stall, for as long as that counts.
    pub(crate) fn stalled_term(&self) -> Option<u64> {
        let Stall { term, at, lasts } = self.last_stall?;
        (at.elapsed() < lasts).then_some(term)
    }

    /// Whether the replica leaves the election to the others.
    pub(crate) fn abstains(&self) -> bool {
        self.last_stall
            .is_some_and(|stall| stall.at.elapsed() < ABSTAIN_FOR)
    }
}

#[derive(Clone, Copy)]
struct Stall {
    term: u64,
    at: Instant,
    lasts: Duration,
}

impl Stall {
    fn after(earlier: Option<Self>, term: u64, at: Instant) -> Self {
        let repeated = earlier.filter(|earlier| at < earlier.at + REPEAT_WITHIN.get());
        let lasts = repeated.map_or(STALLED_MIN, |it| (it.lasts * 2).min(STALLED_MAX.get()));
        Self { term, at, lasts }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_that_repeats_counts_for_longer() {
        let now = Instant::now();
        let first = Stall::after(None, 1, now);
        let stalls = std::iter::successors(Some(first), |it| Some(Stall::after(Some(*it), 1, now)));
        let seconds: Vec<u64> = stalls.take(7).map(|it| it.lasts.as_secs()).collect();
        assert_eq!(seconds, [30, 60, 120, 240, 480, 900, 900]);
        assert_eq!(
            Stall::after(Some(first), 2, now + REPEAT_WITHIN.get()).lasts,
            STALLED_MIN
        );
    }
}
