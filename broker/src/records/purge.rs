//! Deletes the files of records below the log start (S17), on every replica.
//!
//! The log start is committed and never falls, so this needs no settings and no clock (S29).

use std::time::Duration;

use qute_env::Threshold;
use qute_log::SegmentInfo;
use qute_proto::ids::Offset;
use tokio::time::Instant;

use super::error::Error;
use super::replica::Replica;

/// A follower that still needs old records holds up their purge for so long.
const FOLLOWER_WAIT: Threshold<Duration> = Threshold::new(
    "records.purge_follower_wait",
    Duration::from_secs(60),
    &[Duration::from_secs(1), Duration::from_secs(10)],
);

/// The segment from which on the log is needed, if there are older ones.
fn first_needed(segments: &[SegmentInfo], log_start: Offset) -> Option<&SegmentInfo> {
    let is_needed = |segment: &&SegmentInfo| segment.end_offset > log_start.0;
    let needed = segments.iter().find(is_needed).or(segments.last())?;
    let first = segments.first()?;
    (needed.base_index > first.base_index).then_some(needed)
}

impl Replica {
    /// Whether the log start has risen, and [`purge`](Self::purge) has not finished with that.
    #[must_use]
    pub fn awaits_purge(&self) -> bool {
        self.bounds().log_start > *self.purged_to.lock()
    }

    /// Starts to purge the segments that lie below the log start.
    ///
    /// # Errors
    /// The replica has stopped.
    pub async fn purge(&self, is_disk_full: bool) -> Result<(), Error> {
        let (segments, log_start) = (self.log.segments(), self.bounds().log_start);
        let needed = first_needed(&segments, log_start);
        // The leader has yet to close an active segment whose records are all deleted.
        let is_deleted =
            |it: &SegmentInfo| it.base_offset < it.end_offset && it.end_offset <= log_start.0;
        if needed.is_none() && !segments.last().is_some_and(is_deleted) {
            *self.purged_to.lock() = log_start;
        }
        let is_overdue = {
            let mut since = self.unpurged_since.lock();
            *since = needed.and(since.or_else(|| Some(Instant::now())));
            since.is_some_and(|since| is_disk_full || since.elapsed() >= FOLLOWER_WAIT.get())
        };
        if let Some(needed) = needed {
            if is_overdue {
                qute_env::reached("records.purge_overdue");
                self.group().stop_sending_before(needed.base_index);
            }
            self.group().purge_log().await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::testing::segments;

    #[test]
    fn log_is_needed_from_the_segment_with_the_log_start_on() {
        let needed = |log_start| {
            let segments = segments(5);
            first_needed(&segments, Offset(log_start)).map(|it| it.base_index)
        };
        assert_eq!(needed(0), None);
        assert_eq!(needed(9), None);
        assert_eq!(needed(10), Some(10));
        assert_eq!(needed(35), Some(30));
        assert_eq!(needed(50), Some(40), "the one in use stays");
    }
}
