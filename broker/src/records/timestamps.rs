//! The search by the records' own timestamps (ADR 30).

use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;

use qute_proto::ids::Offset;
use qute_proto::v1::TimestampSearch;
use tokio::time::Instant;

use super::error::Error;
use super::replica::{Bounds, Replica};

/// Segments of earlier releases have to be read once, which can take longer than any client waits. After this time, the answer is
/// how far the search has come.
const SEARCH_WITHIN: Duration = Duration::from_millis(500);

impl Replica {
    pub(super) async fn search_timestamp(
        &self,
        search: TimestampSearch,
        bounds: Bounds,
    ) -> Result<Offset, Error> {
        let (began, mut from) = (Instant::now(), search.from_offset);
        loop {
            let stored = bounds.log_start.0..bounds.high_watermark.0;
            let step =
                self.blocking(move |log| log.search_timestamp(search.timestamp_ms, from, stored));
            match step.await? {
                Continue(next) if began.elapsed() < SEARCH_WITHIN => from = next,
                Continue(offset) | Break(offset) => return Ok(Offset(offset)),
            }
        }
    }
}
