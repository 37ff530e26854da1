//! How long an append that only tells a follower what is committed waits for entries, which tell it, too. Pure.
//!
//! openraft makes such an append after each commit, so they would be half of all messages. The follower says with each answer whether
//! it needs them at once (`replica/state/lazy_commits.rs`). Even then they wait for a moment, because a partition that is written all
//! the time has its next entries by then. On a busy connection they wait longer, because each group gets its next entries later.

use std::time::Duration;

use parking_lot::Mutex;
use qute_env::Threshold;
use tokio::time::Instant;

const DELAY_MIN: Duration = Duration::from_millis(2);
/// If the follower lets commits wait.
const LAZY_DELAY: Threshold<Duration> = Threshold::new(
    "raft.lazy_commit_delay",
    Duration::from_millis(400),
    &[Duration::from_millis(10)],
);
/// Lazy commits of all groups leave at multiples of this time, so that they share a message.
const LAZY_GRID_MS: u32 = 100;

/// A connection with so many unanswered requests is busy.
const BUSY_REQUESTS: Threshold<usize> = Threshold::new("raft.busy_requests", 16, &[1]);
/// On a busy connection, a commit waits so many times as long as the last answer took, but no longer than this.
const BUSY_FACTOR: u32 = 16;
const BUSY_DELAY_MAX: Duration = Duration::from_secs(1);

/// Answers that a follower has given before it has asked for the commit can arrive so much later.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(1);

/// When a follower of a group has last asked for the commit.
#[derive(Default)]
pub(crate) struct CommitWanted(Mutex<Option<Instant>>);

impl CommitWanted {
    pub(crate) fn note(&self, now: Instant) {
        *self.0.lock() = Some(now);
    }
}

/// The delay for one follower.
pub(super) struct CommitDelay {
    delay: Duration,
    may_wait: bool,
    /// The origin of the grid.
    origin: Instant,
}

impl CommitDelay {
    pub(super) fn new(origin: Instant) -> Self {
        Self {
            delay: DELAY_MIN,
            may_wait: false,
            origin,
        }
    }

    /// An append that was sent `behind` so many requests is answered.
    pub(super) fn on_answer(&mut self, behind: usize, sent_at: Instant, may_wait: bool) {
        self.may_wait = may_wait;
        self.delay = match behind >= BUSY_REQUESTS.get() {
            true => (sent_at.elapsed() * BUSY_FACTOR).clamp(DELAY_MIN, BUSY_DELAY_MAX),
            false => DELAY_MIN,
        };
    }

    /// When a commit has to leave that waits `since` then.
    pub(super) fn due(&self, since: Instant, wanted: &CommitWanted) -> Instant {
        let is_wanted = || {
            wanted
                .0
                .lock()
                .is_some_and(|at| since < at + ANSWER_AGE_MAX)
        };
        if !self.may_wait || is_wanted() {
            return since + self.delay;
        }
        let age = (since + self.delay.max(LAZY_DELAY.get())) - self.origin;
        let millis = age.subsec_millis().next_multiple_of(LAZY_GRID_MS);
        self.origin + Duration::from_secs(age.as_secs()) + Duration::from_millis(millis.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn needed_commit_waits_longer_only_on_a_busy_connection_and_a_second_at_most() {
        let start = Instant::now();
        let wait = |behind| {
            let mut delay = CommitDelay::new(start);
            delay.on_answer(behind, start, false);
            delay.due(start, &CommitWanted::default()) - start
        };
        assert_eq!(wait(16), MS * 2);
        tokio::time::advance(MS * 10).await;
        assert_eq!(wait(15), MS * 2);
        assert_eq!(wait(16), MS * 160);
        tokio::time::advance(MS * 4000).await;
        assert_eq!(wait(16), MS * 1000);
    }

    #[test]
    fn lazy_commits_leave_together_unless_a_follower_has_asked_lately() {
        let (start, wanted) = (Instant::now(), CommitWanted::default());
        let mut delay = CommitDelay::new(start);
        delay.on_answer(0, start, true);
        let due = |since_ms| delay.due(start + MS * since_ms, &wanted) - start;
        assert_eq!(
            [due(510), due(590), due(610)],
            [1000, 1000, 1100].map(|it| MS * it)
        );
        wanted.note(start + MS * 600);
        assert_eq!(
            [due(590), due(1599), due(1600)],
            [592, 1601, 2000].map(|it| MS * it)
        );
    }
}
