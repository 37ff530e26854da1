//! The back-off of the write path.

use std::time::{Duration, Instant};

use qute_env::time::monotonic;

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A step failed and is repeated later.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pause {
    pub until: Instant,
    delay: Duration,
}

impl Pause {
    /// Each pause in a row is twice as long as the one before.
    pub fn after(previous: Option<Self>) -> Self {
        let delay = previous.map_or(PAUSE_MIN, |pause| (pause.delay * 2).min(PAUSE_MAX));
        Self {
            until: monotonic() + delay,
            delay,
        }
    }
}
