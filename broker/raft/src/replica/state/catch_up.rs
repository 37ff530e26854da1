//! Whether a follower keeps up with the commits of its leaders (S30). Pure.

use std::time::Duration;

use tokio::time::Instant;

/// Under load, a follower never has the very last commit. It is in sync if it has one of this age.
const LAG_MAX: Duration = Duration::from_secs(10);
/// The first requests of a leader of 0.1.0 can report a commit from before this replica has started.
const STALE_FOR: Duration = Duration::from_secs(1);

/// How a follower keeps up with the commits of its leaders.
#[derive(Default)]
pub(crate) struct CatchUp {
    /// Set if the replica has run before.
    reopened: Option<Instant>,
    first_report: Option<Instant>,
    /// When a report has last raised the commit. The first one, which is the likeliest to be stale, does not count.
    last_rise: Option<Instant>,
    /// The number of committed entries that it has to reach next, and when a leader reported that.
    goal: Option<(u64, Instant)>,
    /// The highest number that was reported.
    committed: u64,
    /// When the last goal that it has reached was reported.
    reached: Option<Instant>,
    /// The newest term in which a leader has committed.
    pub(crate) term: u64,
}

impl CatchUp {
    pub(crate) fn new(reopened: Option<Instant>) -> Self {
        Self {
            reopened,
            ..Self::default()
        }
    }

    pub(crate) fn note(&mut self, committed: u64, applied: u64, now: Instant) {
        let last = self.last_rise.filter(|_| applied >= self.committed);
        if self.first_report.is_some() && committed > self.committed {
            self.last_rise = Some(now);
        }
        self.committed = self.committed.max(committed);
        let is_current = now >= *self.first_report.get_or_insert(now) + STALE_FOR;
        if is_current && self.goal.is_none_or(|(goal, _)| applied >= goal) {
            let before = self.goal.replace((self.committed, now));
            self.reached = before.map(|(_, reported)| reported).or(last);
        }
    }

    /// Whether it may know only a commit from before its restart. A first report that comes much later follows its own leadership.
    fn may_be_stale(&self, first_report: Instant, now: Instant) -> bool {
        now < first_report + STALE_FOR
            && self.reopened.is_some_and(|at| first_report < at + LAG_MAX)
    }

    pub(crate) fn is_in_sync(&self, applied: u64, now: Instant) -> bool {
        let knows_commit = self
            .first_report
            .is_some_and(|it| !self.may_be_stale(it, now));
        (knows_commit && applied >= self.committed)
            || self
                .reached
                .is_some_and(|at| now.duration_since(at) < LAG_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s30_follower_is_in_sync_while_it_has_a_recent_commit() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut catch_up = CatchUp::default();
        assert!(!catch_up.is_in_sync(5, at(0)), "no leader was heard");
        catch_up.note(1000, 5, at(0));
        catch_up.note(1000, 5, at(1));
        assert!(!catch_up.is_in_sync(999, at(1)));
        catch_up.note(1490, 999, at(59));
        assert!(!catch_up.is_in_sync(1000, at(59)));
        catch_up.note(1500, 1000, at(60));
        assert!(!catch_up.is_in_sync(1000, at(60)), "it is a minute behind");
        catch_up.note(1510, 1500, at(61));
        assert!(catch_up.is_in_sync(1500, at(61)));
        assert!(!catch_up.is_in_sync(1500, at(71)), "it has fallen behind");
        assert!(catch_up.is_in_sync(1510, at(90)), "nothing is written");
    }

    #[test]
    fn s30_restarted_follower_stays_in_sync_once_it_is() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut catch_up = CatchUp::new(Some(start));
        for step in 0..30 {
            let (applied, now) = (700 + step, at(100 * step));
            catch_up.note(applied + 1, applied, now);
            assert_eq!(catch_up.is_in_sync(applied, now), step >= 10, "{step}");
            assert_eq!(catch_up.is_in_sync(applied + 1, now), step >= 10, "{step}");
        }
    }

    #[test]
    fn s30_new_replica_and_former_leader_are_in_sync_at_once() {
        let start = Instant::now();
        for (reopened, now) in [(None, start), (Some(start), start + LAG_MAX)] {
            let mut catch_up = CatchUp::new(reopened);
            catch_up.note(5, 4, now);
            assert!(catch_up.is_in_sync(5, now));
        }
    }

    #[test]
    fn s30_commit_from_before_a_restart_is_no_goal() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut catch_up = CatchUp::default();
        catch_up.note(700, 5, at(0));
        for (applied, ms) in [(5, 10), (720, 500), (800, 1500), (999, 2000)] {
            catch_up.note(1000, applied, at(ms));
            assert!(!catch_up.is_in_sync(applied, at(ms)), "{applied}");
        }
        assert!(catch_up.is_in_sync(1000, at(2000)));
    }

    #[test]
    fn s30_stale_commit_counts_for_nothing_when_the_next_report_is_late() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        for (reopened, stale_reports) in [(Some(start), 1), (Some(start), 2), (None, 1)] {
            let mut catch_up = CatchUp::new(reopened);
            (0..stale_reports).for_each(|ms| catch_up.note(700, 5, at(ms)));
            catch_up.note(100_000, 720, at(1500));
            assert!(!catch_up.is_in_sync(720, at(1500)));
            assert!(catch_up.is_in_sync(100_000, at(1600)));
        }
    }
}
