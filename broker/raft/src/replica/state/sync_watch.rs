//! Notices that a follower's log is not being synced, at no cost to its appends.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

/// The first unsynced index, and when it was first seen to be that.
#[derive(Default)]
pub(crate) struct SyncWatch(Option<(u64, Instant)>);

impl SyncWatch {
    /// Returns for how long the first of these indexes has waited, at least.
    pub(crate) fn look(&mut self, unsynced: Range<u64>) -> Duration {
        match self.0 {
            _ if unsynced.is_empty() => self.0 = None,
            Some((index, since)) if index == unsynced.start => return since.elapsed(),
            _ => self.0 = Some((unsynced.start, Instant::now())),
        }
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn wait_counts_only_while_the_same_entry_is_unsynced() {
        let mut watch = SyncWatch::default();
        for (start, end, seconds) in [
            (3, 3, 0),
            (3, 4, 0),
            (3, 5, 1),
            (3, 5, 2),
            (4, 5, 0),
            (4, 4, 0),
        ] {
            assert_eq!(watch.look(start..end).as_secs(), seconds);
            tokio::time::advance(Duration::from_secs(1)).await;
        }
    }
}
