//! Lets the run steer how much the writers write.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// Records that are written during a longer wait only make the rest of the run slow.
const PAUSE_AFTER: Duration = Duration::from_secs(30);

/// All clones steer the same writers.
#[derive(Clone, Default)]
pub struct Load {
    bursts: Arc<Notify>,
    /// Writers pause while it has a receiver.
    pauses: watch::Sender<()>,
}

impl Load {
    /// Ends the rest of all writers, so that batches are in flight for the next tens of milliseconds.
    pub fn burst(&self) {
        self.bursts.notify_waiters();
    }

    /// Awaits `wait`, and pauses the writers once it has taken long. Cancel-safe.
    pub(crate) async fn pausing<T>(&self, wait: impl Future<Output = T>) -> T {
        let mut wait = pin!(wait);
        if let Ok(result) = timeout(PAUSE_AFTER, &mut wait).await {
            return result;
        }
        let _pause = self.pauses.subscribe();
        wait.await
    }

    pub(super) fn is_paused(&self) -> bool {
        !self.pauses.is_closed()
    }

    /// Sleeps for `time` and to the end of a pause. Returns whether a burst is wanted.
    pub async fn rest(&self, time: Duration) -> bool {
        let is_burst = timeout(time, self.bursts.notified()).await.is_ok();
        self.pauses.closed().await;
        is_burst
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rest_ends_with_a_burst_and_outlasts_a_long_wait() {
        let (load, began) = (Load::default(), Instant::now());
        let rest = async |time| (load.rest(time).await, began.elapsed());
        let (rested, ()) = tokio::join!(rest(PAUSE_AFTER), async { load.burst() });
        assert_eq!(rested, (true, Duration::ZERO));
        let wait = load.pausing(sleep(3 * PAUSE_AFTER));
        let (early, late, ()) = tokio::join!(rest(PAUSE_AFTER / 2), rest(2 * PAUSE_AFTER), wait);
        assert_eq!(early, (false, PAUSE_AFTER / 2));
        assert_eq!(late, (false, 3 * PAUSE_AFTER));
    }
}
