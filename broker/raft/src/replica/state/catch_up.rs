//! Whether a follower keeps up with the commits of its leaders (S30). Pure.

use std::time::Duration;

use tokio::time::Instant;

/// Under load, a follower never has the very last commit. It is in sync if it has one of this age.
const LAG_MAX: Duration = Duration::from_secs(10);
/// openraft builds a request before it backs off, so the first ones can report a commit from before this replica has started.
const STALE_FOR: Duration = Duration::from_secs(1);

/// How a follower keeps up with the commits of its leaders.
#[derive(Default)]
pub(crate) struct CatchUp {
    first_report: Option<Instant>,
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
    pub(crate) fn note(&mut self, committed: u64, applied: u64, now: Instant) {
        self.committed = self.committed.max(committed);
        let is_current = now >= *self.first_report.get_or_insert(now) + STALE_FOR;
        if is_current && self.goal.is_none_or(|(goal, _)| applied >= goal) {
            let before = self.goal.replace((self.committed, now));
            self.reached = before.map(|(_, reported)| reported);
        }
    }

    pub(crate) fn is_in_sync(&self, applied: u64, now: Instant) -> bool {
        (self.first_report.is_some() && applied >= self.committed)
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
}
