//! The part of a round in which faults and operations begin.

use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Tells the tasks of a round when to begin nothing more.
#[derive(Default)]
pub(crate) struct Storm(CancellationToken);

impl Storm {
    pub(crate) fn end(&self) {
        self.0.cancel();
    }

    /// Sleeps, and returns `false` as soon as the storm is over.
    pub(crate) async fn lasts(&self, time: Duration) -> bool {
        timeout(time, self.0.cancelled()).await.is_err()
    }

    /// Drops `future` when the storm is over.
    pub(crate) async fn during<F: Future>(&self, future: F) -> Option<F::Output> {
        self.0.run_until_cancelled(future).await
    }
}
