//! The elections of one broker: how many run at once, and how long they take at present.
//!
//! An election that is begun anew voids the votes that are on their way. If all groups stood at once on a broker that lacks
//! CPU time, each election would outlast its timeout, and none would end.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use qute_env::Threshold;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Elections at the same time. Their votes are synced together, so the time of a failover grows with the number of such rounds.
const ELECTIONS_MAX: Threshold<usize> = Threshold::new("raft.elections_max", 64, &[8]);

pub(crate) const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(300);
pub(crate) const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// Older elections say nothing about the present load.
const DURATION_VALID_FOR: Duration = Duration::from_secs(5);

/// All replicas of a broker share it.
pub(crate) struct Elections {
    permits: Arc<Semaphore>,
    /// Groups that keep failing need one of these first, so they leave half of the permits to the others.
    retry_permits: Arc<Semaphore>,
    /// The moving average of the time that it took to win, and when it was updated.
    duration: Mutex<Option<(Duration, Instant)>>,
    /// How long a candidate of this broker has waited for the newest vote, and when it got it.
    last_grant: Mutex<Option<(Duration, Instant)>>,
    /// Each campaign that has failed holds a clone.
    pub(crate) failing: Arc<()>,
    /// Notified when a broker is lost or back.
    pub(crate) brokers_changed: Notify,
}

/// The permission to hold an election. The default one is outside of the limit.
#[derive(Default)]
pub(crate) struct ElectionPermit {
    _permit: Option<OwnedSemaphorePermit>,
    _retry: Option<OwnedSemaphorePermit>,
}

impl Default for Elections {
    fn default() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(ELECTIONS_MAX.get())),
            retry_permits: Arc::new(Semaphore::new(ELECTIONS_MAX.get() / 2)),
            duration: Mutex::default(),
            last_grant: Mutex::default(),
            failing: Arc::default(),
            brokers_changed: Notify::new(),
        }
    }
}

impl Elections {
    /// Callers get their permits in the order of their calls.
    pub(crate) async fn permit(&self, keeps_failing: bool) -> ElectionPermit {
        // Neither semaphore is ever closed.
        let retry = match keeps_failing {
            true => Arc::clone(&self.retry_permits).acquire_owned().await.ok(),
            false => None,
        };
        ElectionPermit {
            _permit: Arc::clone(&self.permits).acquire_owned().await.ok(),
            _retry: retry,
        }
    }

    /// Whether elections have to wait for a permit.
    pub(crate) fn are_queued(&self) -> bool {
        self.permits.available_permits() == 0
    }

    /// An election that makes no progress for so long has failed.
    pub(crate) fn timeout(&self) -> Duration {
        (recent(&self.duration) * 2).clamp(ELECTION_TIMEOUT_MIN, ELECTION_TIMEOUT_MAX)
    }

    pub(crate) fn note_win(&self, took: Duration) {
        let average = (recent(&self.duration) * 7 + took) / 8;
        *self.duration.lock() = Some((average, Instant::now()));
    }

    pub(super) fn note_grant(&self, took: Duration) {
        *self.last_grant.lock() = Some((took, Instant::now()));
    }

    /// How long an election keeps its permit. If it takes much longer than other votes do, its voters are stuck rather than busy.
    pub(crate) fn permit_timeout(&self) -> Duration {
        (recent(&self.last_grant) * 4).clamp(self.timeout(), ELECTION_TIMEOUT_MAX)
    }
}

fn recent(measured: &Mutex<Option<(Duration, Instant)>>) -> Duration {
    let known = *measured.lock();
    let valid = known.filter(|(_, at)| at.elapsed() < DURATION_VALID_FOR);
    valid.map_or(Duration::ZERO, |(duration, _)| duration)
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, timeout};

    use super::*;

    /// Takes all permits that it can get.
    async fn take(elections: &Elections, keeps_failing: bool) -> Vec<ElectionPermit> {
        let mut permits = Vec::new();
        while let Ok(permit) = timeout(ELECTION_TIMEOUT_MIN, elections.permit(keeps_failing)).await
        {
            permits.push(permit);
        }
        permits
    }

    #[tokio::test(start_paused = true)]
    async fn groups_that_keep_failing_get_half_of_the_permits() {
        let elections = Elections::default();
        let failing = take(&elections, true).await;
        assert!(!elections.are_queued());
        let others = take(&elections, false).await;
        assert!(elections.are_queued());
        assert_eq!((failing.len(), others.len()), (32, 32));
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_follows_slow_elections_and_forgets_them() {
        let (elections, second) = (Elections::default(), Duration::from_secs(1));
        for _ in 0..8 {
            elections.note_win(second);
        }
        elections.note_grant(second);
        advance(second).await;
        assert!(elections.timeout() > second);
        assert_eq!(elections.permit_timeout(), second * 4);
        advance(DURATION_VALID_FOR).await;
        assert_eq!(elections.timeout(), ELECTION_TIMEOUT_MIN);
        assert_eq!(elections.permit_timeout(), ELECTION_TIMEOUT_MIN);
    }
}
