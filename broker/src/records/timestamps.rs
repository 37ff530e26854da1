//! The search by the records' own timestamps (ADR 30).

use qute_proto::ids::Offset;
use qute_proto::v1::TimestampSearch;

use super::error::Error;
use super::replica::{Bounds, Replica};

impl Replica {
    pub(super) async fn search_timestamp(
        &self,
        search: TimestampSearch,
        bounds: Bounds,
    ) -> Result<Offset, Error> {
        let (from, end) = (
            search.from_offset.max(bounds.log_start.0),
            bounds.high_watermark.0,
        );
        let found = self
            .blocking(move |log| log.offset_at_timestamp(search.timestamp_ms, from..end))
            .await?;
        Ok(Offset(found.map_or(end, |it| it.max(from))))
    }
}
