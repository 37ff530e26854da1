//! A timer that is exact to a tenth of a millisecond or so. Those of tokio can be milliseconds late, and at thousands of records a
//! second most of the latency would be that.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use crate::platform::FineTimer;

/// How late a timer of tokio can be, at most.
const TOKIO_DELAY_MAX: Duration = Duration::from_millis(3);

/// See the module's documentation. It can be used again and again.
#[derive(Debug, Default)]
pub struct Timer {
    fine: FineTimer,
}

impl Timer {
    /// Waits until then.
    pub async fn wait_until(&mut self, due: Instant) {
        let left = || due.saturating_duration_since(Instant::now());
        if left() > TOKIO_DELAY_MAX {
            sleep(left() - TOKIO_DELAY_MAX).await;
        }
        let rest = left();
        // Without file handles, tokio's timer has to do.
        if !rest.is_zero() && self.fine.wait(rest).await.is_err() || !left().is_zero() {
            sleep_until(due).await;
        }
    }
}
