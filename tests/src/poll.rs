//! [`crate::wait`] for async code. It uses tokio's clock, so it also works in the simulation.

use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::{Instant, sleep};

pub use crate::wait::LONG;

const PAUSE_MIN: Duration = Duration::from_millis(20);

/// Asks `check` until it answers `Some`, less often the longer it takes. An error counts as "not yet".
///
/// # Errors
/// When `within` has passed, with the last error.
pub async fn until<T>(
    what: &str,
    within: Duration,
    mut check: impl AsyncFnMut() -> Result<Option<T>>,
) -> Result<T> {
    let began = Instant::now();
    loop {
        let checked = check().await;
        if matches!(checked, Ok(Some(_))) || began.elapsed() >= within {
            let waited = || format!("waited {within:?} in vain for: {what}");
            return checked.with_context(waited)?.with_context(waited);
        }
        sleep(PAUSE_MIN.max(began.elapsed() / 10)).await;
    }
}

/// [`until`] for a condition without a value.
///
/// # Errors
/// When `within` has passed.
pub async fn until_true(
    what: &str,
    within: Duration,
    mut check: impl AsyncFnMut() -> Result<bool>,
) -> Result<()> {
    until(what, within, async || Ok(check().await?.then_some(()))).await
}
