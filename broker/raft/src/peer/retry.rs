//! Spreads the retries of many groups that fail for the same reason.

use std::time::Duration;

/// Together, they come down to one retry in this time.
const RETRY_SPACING: Duration = Duration::from_millis(10);
/// S15: a leader whose appends paused for longer would count as stalled once its follower answers heartbeats.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The pause of one among so many `groups` that keep failing. It prolongs an outage by a third at most.
pub(crate) fn retry_pause(failing_for: Duration, groups: usize) -> Duration {
    let spread = u32::try_from(groups).map_or(PAUSE_MAX, |groups| RETRY_SPACING * groups);
    (failing_for / 3).min(spread).min(PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_is_long_only_if_many_groups_have_failed_for_long() {
        for (seconds, groups, ms) in [
            (0, 500, 0),
            (3, 500, 1000),
            (60, 400, 4000),
            (60, 2, 20),
            (60, 5000, 5000),
        ] {
            assert_eq!(
                retry_pause(Duration::from_secs(seconds), groups).as_millis(),
                ms
            );
        }
    }
}
