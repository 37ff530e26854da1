//! The time of day that brokers tell each other.

use std::time::Duration;

/// The clock of this machine, Unix milliseconds. It can jump in both directions.
#[must_use]
pub fn wall_ms() -> u64 {
    let now_ms = qute_env::time::unix_ms();
    // Tests give brokers wrong clocks. Builds for production have no such variable.
    #[cfg(debug_assertions)]
    let now_ms = now_ms.saturating_add_signed(*TEST_AHEAD_MS);
    now_ms
}

#[cfg(debug_assertions)]
static TEST_AHEAD_MS: std::sync::LazyLock<i64> = std::sync::LazyLock::new(|| {
    let ahead = std::env::var("TEST_QUTE_CLOCK_AHEAD_MS").ok();
    ahead.and_then(|ahead| ahead.parse().ok()).unwrap_or(0)
});

/// The whole milliseconds of a time that has passed in this process.
pub(crate) fn millis(duration: Duration) -> u64 {
    duration.as_secs() * 1000 + u64::from(duration.subsec_millis())
}
