//! Limits how often a warning is repeated.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Lets one warning through each minute.
#[derive(Debug, Default)]
pub(super) struct Warning(Mutex<Option<Instant>>);

impl Warning {
    /// Whether the warning is due. If so, the next one has to wait.
    pub(super) fn is_due(&self) -> bool {
        let mut last = self.0.lock();
        let is_due = last.is_none_or(|at| at.elapsed() >= Duration::from_secs(60));
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}
