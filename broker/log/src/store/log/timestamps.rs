//! Searches by the timestamps in the headers of batches, and completes the zone maps of the segments that it passes.

use std::ops::ControlFlow::{self, Break, Continue};
use std::ops::Range;

use super::Log;
use crate::error::Error;
use crate::format::zone_map::{ZONE_BYTES, max_timestamp_ms};
use crate::segment::file::Segment;

impl Log {
    /// One step of the search for the first batch, from offset `from` on, whose max timestamp is at least `timestamp_ms`. `stored`
    /// are the offsets from the log start to the high watermark. Blocks on files, of which it reads about one zone.
    ///
    /// The search goes on from the offset in `Continue`. `Break` has the first wanted offset of that batch, or `stored.end`, or an
    /// offset that was purged meanwhile. Either way, all records that were passed are older.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn search_timestamp(
        &self,
        timestamp_ms: i64,
        from: u64,
        stored: Range<u64>,
    ) -> Result<ControlFlow<u64, u64>, Error> {
        let mut from = from.max(stored.start);
        while from < stored.end {
            let segment = {
                let state = self.core.state.lock();
                state
                    .last_segment(|it| it.header.base_offset <= from)
                    .cloned()
            };
            let segment_end = segment.as_ref().map_or(0, |it| it.end().offset);
            let Some(segment) = segment.filter(|_| from < segment_end) else {
                // Other replicas can commit what this one has only in memory.
                return self.search_batches(timestamp_ms, from..stored.end);
            };
            let (next, zone_end) = segment.zones.lock().candidate(timestamp_ms, from);
            let end = segment_end.min(stored.end);
            if next >= end {
                from = end;
            } else if let Some(zone_end) = zone_end {
                return self.search_batches(timestamp_ms, next..zone_end.min(end));
            } else {
                let is_there = self.map_zone(&segment, stored.start..end)?;
                return Ok(if is_there {
                    Continue(next)
                } else {
                    Break(next)
                });
            }
        }
        Ok(Break(stored.end))
    }

    fn search_batches(
        &self,
        timestamp_ms: i64,
        offsets: Range<u64>,
    ) -> Result<ControlFlow<u64, u64>, Error> {
        let batches = self.read_offsets(offsets.start, offsets.end, ZONE_BYTES.get())?;
        let found = batches
            .iter()
            .find(|it| max_timestamp_ms(&it.payload) >= timestamp_ms);
        Ok(match (found, batches.last()) {
            (Some(found), _) => Break(found.base_offset.max(offsets.start)),
            (None, Some(last)) => Continue(last.end_offset()),
            (None, None) => Break(offsets.start),
        })
    }

    /// Maps the next batches of a segment. `offsets` are committed, so no truncation changes them. False if they were purged.
    fn map_zone(&self, segment: &Segment, offsets: Range<u64>) -> Result<bool, Error> {
        let from = {
            let mut zones = segment.zones.lock();
            zones.skip_to(offsets.start);
            zones.end_offset()
        };
        if from >= offsets.end {
            // Another search was faster.
            return Ok(true);
        }
        let batches = self.read_offsets(from, offsets.end, ZONE_BYTES.get())?;
        let segment_end = segment.end().offset;
        for batch in &batches {
            let is_new = segment.zones.lock().note(batch, &batch.payload);
            if is_new
                && batch.end_offset() == segment_end
                && let Err(error) = segment.save_zones(self.core.disk.fs.as_ref(), &self.core.files)
            {
                tracing::warn!(%error, "a zone map was not saved: it is built again after a restart");
            }
        }
        Ok(!batches.is_empty())
    }
}
