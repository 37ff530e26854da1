//! Cluster time: the clock by which records are stamped, and by which old data are deleted (S19).
//!
//! A stamp that is too early and a present that is too late both delete data early. So doubt makes stamps later, and the
//! present earlier (S29):
//!
//! | clocks heard lately, this one included | stamps | [`ConfirmedTime`] |
//! | --- | --- | --- |
//! | three or more | this clock, at most [`SKEW_MAX`] from the median | the same |
//! | two that disagree | go on as before, between the two; the later one at the start | the earlier one |
//! | one, or two that agree | this clock | the same |
//!
//! With fewer than three clocks, no time is confirmed until [`TRUST_AFTER`] after a restart. A step ahead makes no data older.
//! Waits are measured with tokio's clock, which does not jump.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use qute_env::Threshold;
use qute_raft::{Peers, wall_ms};
use tokio::time::Instant;

/// How far the clocks of brokers may be apart.
const SKEW_MAX: Duration = Duration::from_secs(5);
/// A clock that no majority confirms is believed after this time.
const TRUST_AFTER: Threshold<Duration> = Threshold::new(
    "clock.trust_after",
    Duration::from_secs(3600),
    &[Duration::from_secs(20), Duration::from_secs(60)],
);
/// Clocks are compared again after this time.
const COMPARE_INTERVAL: Duration = Duration::from_millis(100);
/// A broker that has just started does not know all other clocks yet.
const START: Duration = Duration::from_secs(10);
/// Steps ahead that are remembered one by one.
const STEPS_MAX: Threshold<usize> = Threshold::new("clock.steps_max", 64, &[1, 2]);

/// S29: a time by which data may be deleted because of their age. Only a [`Clock`] makes one.
#[derive(Clone, Debug)]
pub struct ConfirmedTime {
    now_ms: u64,
    at: Instant,
    steps: VecDeque<Reading>,
}

impl ConfirmedTime {
    /// The latest stamp that is at least `age_ms` old; `None` if nothing can be so old.
    #[must_use]
    pub fn cutoff_ms(&self, age_ms: u64) -> Option<u64> {
        // What was stamped before an earlier step is old enough by either clock.
        let is_recent = |step: &&Reading| millis(self.at.duration_since(step.at)) < age_ms;
        let recent = self.steps.iter().filter(is_recent);
        let without_steps = recent.map(|step| step.continued(self.at));
        without_steps
            .fold(self.now_ms, u64::min)
            .checked_sub(age_ms)
    }
}

/// What a clock showed at an instant.
#[derive(Clone, Copy, Debug)]
struct Reading {
    time_ms: u64,
    at: Instant,
}

impl Reading {
    /// What it shows at `now` if it has not jumped.
    fn continued(self, now: Instant) -> u64 {
        let passed = millis(now.duration_since(self.at));
        self.time_ms.saturating_add(passed)
    }
}

/// Where the broker reads the time of day.
pub trait Clock: Send + Sync + 'static {
    /// Cluster time, Unix milliseconds.
    fn now_ms(&self) -> u64;

    /// `None` while nothing may be deleted because of its age.
    fn confirmed(&self) -> Option<ConfirmedTime>;

    /// What is wrong with the clock of this machine, for the operator.
    fn fault(&self) -> Option<String> {
        None
    }
}

/// See the module.
pub struct ClusterClock {
    peers: Peers,
    time: Mutex<ClusterTime>,
}

impl ClusterClock {
    /// `is_new`: the data directory has never been used, so there are no old data yet.
    pub fn new(peers: Peers, is_new: bool) -> Self {
        Self {
            peers,
            time: Mutex::new(ClusterTime::new(is_new, Instant::now())),
        }
    }

    fn read<T>(&self, look: impl FnOnce(&ClusterTime, Instant) -> T) -> T {
        let now = Instant::now();
        let mut time = self.time.lock();
        if time.is_due(now) {
            time.compare(wall_ms(), self.peers.clocks(), now);
        }
        look(&time, now)
    }
}

impl Clock for ClusterClock {
    fn now_ms(&self) -> u64 {
        self.read(ClusterTime::now_ms)
    }

    fn confirmed(&self) -> Option<ConfirmedTime> {
        self.read(ClusterTime::confirmed)
    }

    fn fault(&self) -> Option<String> {
        self.read(|time, _| time.fault())
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The rules, without clocks.
struct ClusterTime {
    started: Instant,
    is_new: bool,
    /// Cluster time, and when it was determined.
    last: Option<Reading>,
    /// Three clocks or more were compared.
    has_median: bool,
    /// How far cluster time is ahead of the earlier one of two clocks that disagree, in milliseconds.
    doubt_ms: u64,
    /// What cluster time was just before each step ahead, the oldest first.
    steps: VecDeque<Reading>,
    /// How far this machine's clock is ahead of cluster time, in milliseconds.
    ahead_ms: i128,
}

impl ClusterTime {
    fn new(is_new: bool, now: Instant) -> Self {
        Self {
            started: now,
            is_new,
            last: None,
            has_median: false,
            doubt_ms: 0,
            steps: VecDeque::new(),
            ahead_ms: 0,
        }
    }

    fn is_due(&self, now: Instant) -> bool {
        let is_recent = |last: Reading| now.duration_since(last.at) < COMPARE_INTERVAL;
        !self.last.is_some_and(is_recent)
    }

    fn now_ms(&self, now: Instant) -> u64 {
        self.last.map_or(0, |last| last.continued(now))
    }

    /// Determines cluster time from this machine's clock and those of the other brokers.
    fn compare(&mut self, own: u64, mut clocks: Vec<u64>, now: Instant) {
        clocks.push(own);
        clocks.sort_unstable();
        let skew = millis(SKEW_MAX);
        let is_settled = self.has_median || now.duration_since(self.started) >= START;
        let expected = self.last.filter(|_| is_settled);
        let expected = expected.map(|last| last.continued(now));
        self.has_median = clocks.len() >= 3;
        self.doubt_ms = 0;
        let time_ms = match clocks[..] {
            [earlier, later] if later - earlier > skew => {
                let time_ms = expected.unwrap_or(later).clamp(earlier, later);
                // Rounding must not make a clock that is right look wrong.
                let time_ms = if own.abs_diff(time_ms) <= skew {
                    own
                } else {
                    time_ms
                };
                qute_env::reached("clock.two_disagree");
                self.doubt_ms = time_ms - earlier;
                time_ms
            }
            _ => {
                let middle = clocks.get((clocks.len() - 1) / 2).copied().unwrap_or(own);
                own.clamp(middle.saturating_sub(skew), middle.saturating_add(skew))
            }
        };
        if let Some(before) = expected.filter(|before| time_ms > before.saturating_add(skew)) {
            let seconds = (time_ms - before) / 1000;
            tracing::warn!(
                seconds,
                "cluster time has jumped ahead; this makes no records or offsets older"
            );
            self.note_step(Reading {
                time_ms: before,
                at: now,
            });
        }
        self.ahead_ms = i128::from(own) - i128::from(time_ms);
        self.last = Some(Reading { time_ms, at: now });
    }

    fn note_step(&mut self, before: Reading) {
        qute_env::reached("clock.stepped_ahead");
        self.steps.push_back(before);
        // The two oldest count as one, at the later instant: that only keeps data longer.
        if self.steps.len() > STEPS_MAX.get()
            && let Some(oldest) = self.steps.pop_front()
            && let Some(next) = self.steps.front_mut()
        {
            next.time_ms = next.time_ms.min(oldest.continued(next.at));
        }
    }

    fn confirmed(&self, now: Instant) -> Option<ConfirmedTime> {
        let is_trusted = self.is_new || now.duration_since(self.started) >= TRUST_AFTER.get();
        (self.has_median || is_trusted).then(|| ConfirmedTime {
            now_ms: self.now_ms(now).saturating_sub(self.doubt_ms),
            at: now,
            steps: self.steps.clone(),
        })
    }

    fn fault(&self) -> Option<String> {
        // The clamp itself lies at the edge.
        let apart = Duration::from_millis(u64::try_from(self.ahead_ms.abs()).unwrap_or(u64::MAX));
        if apart.is_zero() {
            return None;
        }
        let direction = if self.ahead_ms > 0 {
            "ahead of"
        } else {
            "behind"
        };
        let apart = humantime::format_duration(Duration::from_secs(apart.as_secs().max(1)));
        Some(format!(
            "the clock of this machine is {apart} {direction} the cluster's: synchronize it, for instance by NTP"
        ))
    }
}

/// A clock that moves only when a test advances it.
#[cfg(test)]
#[derive(Debug)]
pub struct ManualClock(std::sync::atomic::AtomicU64);

#[cfg(test)]
impl ManualClock {
    pub fn new(now_ms: u64) -> Self {
        Self(now_ms.into())
    }

    pub fn advance(&self, by: Duration) {
        self.0
            .fetch_add(millis(by), std::sync::atomic::Ordering::SeqCst);
    }
}

#[cfg(test)]
impl Clock for ManualClock {
    fn now_ms(&self) -> u64 {
        self.0.load(std::sync::atomic::Ordering::SeqCst)
    }

    fn confirmed(&self) -> Option<ConfirmedTime> {
        Some(ConfirmedTime {
            now_ms: self.now_ms(),
            at: Instant::now(),
            steps: VecDeque::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const DAY: u64 = 24 * HOUR;
    /// Some time of day.
    const NOW: u64 = 1_700_000_000_000;

    struct Trial {
        time: ClusterTime,
        started: Instant,
    }

    impl Trial {
        fn new(is_new: bool) -> Self {
            let started = Instant::now();
            let time = ClusterTime::new(is_new, started);
            Self { time, started }
        }

        /// Cluster time so many milliseconds after the start.
        fn at(&mut self, after_ms: u64, own: u64, others: &[u64]) -> u64 {
            let now = self.started + Duration::from_millis(after_ms);
            self.time.compare(own, others.to_vec(), now);
            self.time.now_ms(now)
        }

        fn can_expire(&self, after_ms: u64) -> bool {
            self.is_older(after_ms, 0, 0)
        }

        /// Whether data with this stamp count as so old.
        fn is_older(&self, after_ms: u64, stamp_ms: u64, age_ms: u64) -> bool {
            let time = self
                .time
                .confirmed(self.started + Duration::from_millis(after_ms));
            time.and_then(|time| time.cutoff_ms(age_ms)) >= Some(stamp_ms)
        }
    }

    #[test]
    fn clock_far_from_the_median_of_three_is_limited() {
        let mut trial = Trial::new(false);
        let others = [NOW, NOW + 40];
        assert_eq!(trial.at(0, NOW + 7, &others), NOW + 7);
        assert_eq!(trial.time.fault(), None);
        assert_eq!(trial.at(10, NOW + 200 * HOUR, &others), NOW + 40 + 5000);
        assert!(trial.time.fault().unwrap().contains("ahead of"));
        assert_eq!(trial.at(20, NOW - HOUR, &others), NOW - 5000);
        assert!(trial.time.fault().unwrap().contains("behind"));
        assert!(trial.can_expire(20));
    }

    #[test]
    fn s29_records_written_after_a_step_ahead_get_their_whole_retention() {
        let mut trial = Trial::new(true);
        trial.at(0, NOW, &[]);
        let stamp = trial.at(12_000, NOW + 8 * DAY, &[]);
        let mut restarted = Trial::new(false);
        for trial in [&mut trial, &mut restarted] {
            trial.at(12_000 + 2 * HOUR, NOW + 8 * DAY + 2 * HOUR, &[]);
            assert!(!trial.is_older(12_000 + 2 * HOUR, stamp, 7 * DAY));
            assert!(trial.is_older(12_000 + 7 * DAY, stamp, 7 * DAY));
        }
    }

    #[test]
    fn s29_steps_of_all_clocks_make_nothing_older() {
        for (others, steps) in [(0, 1), (1, 1), (2, 1), (0, 200)] {
            let mut trial = Trial::new(true);
            let stamp = trial.at(0, NOW, &vec![NOW; others]);
            for step in 1..=steps {
                let time = NOW + step * 8 * DAY;
                trial.at(step * 20_000, time, &vec![time; others]);
            }
            let time = NOW + steps * (8 * DAY - 20_000) + DAY;
            trial.at(DAY, time, &vec![time; others]);
            assert!(!trial.is_older(7 * DAY - 1, stamp, 7 * DAY));
            assert!(trial.is_older(7 * DAY, stamp, 7 * DAY));
        }
    }

    #[test]
    fn s29_clock_that_stays_ahead_of_the_only_other_one_is_never_believed() {
        let mut trial = Trial::new(true);
        trial.at(0, NOW, &[NOW, NOW]);
        for after in [HOUR, 3 * HOUR] {
            let right = NOW + after;
            assert_eq!(trial.at(after, right + 8 * DAY, &[right]), right);
            assert!(trial.time.fault().is_some());
            assert!(!trial.is_older(after, NOW, 7 * DAY));
        }
    }

    #[test]
    fn s29_of_two_clocks_at_the_start_the_later_stamps_and_the_earlier_expires() {
        let later = NOW + 8 * DAY;
        for (own, other) in [(NOW, later), (later, NOW)] {
            let mut trial = Trial::new(true);
            assert_eq!(trial.at(0, own, &[]), own, "nobody was heard yet");
            assert_eq!(trial.at(100, own, &[other]), later);
            assert!(!trial.is_older(100, NOW, 7 * DAY));
            assert!(trial.is_older(100, NOW - 7 * DAY, 7 * DAY));
        }
    }

    #[test]
    fn old_data_wait_for_a_clock_that_is_confirmed() {
        let mut trial = Trial::new(false);
        trial.at(0, NOW, &[NOW]);
        assert!(!trial.can_expire(0));
        assert!(trial.can_expire(HOUR));
        trial.at(1, NOW, &[NOW, NOW]);
        assert!(trial.can_expire(1));
        assert!(Trial::new(true).can_expire(0), "there are none");
    }
}
