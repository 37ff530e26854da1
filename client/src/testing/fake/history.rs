//! What the fake answers from the headers of its batches: fingerprints, forks, and the search by timestamps.

use qute_proto::batch::BatchHeader;
use qute_proto::v1::{self, Fingerprint, HistoryCheck};

use super::Partition;

impl Partition {
    /// Base offset and header of the batches with records from this offset on.
    fn headers_from(&self, offset: u64) -> impl Iterator<Item = (u64, BatchHeader)> {
        self.batches_from(offset)
            .iter()
            .map(|(base, batch)| (*base, BatchHeader::parse(batch).unwrap()))
            .filter(move |(base, header)| base + u64::from(header.record_count) > offset)
    }

    /// Broker time and checksum. Records below the log start count as purged.
    fn batch_at(&self, offset: u64) -> Option<(u64, u32)> {
        let (base, header) = self.headers_from(offset).next()?;
        (offset >= self.log_start.max(base)).then(|| (self.time_of(base), header.crc))
    }

    pub(super) fn fingerprint_before(&self, next: u64) -> Option<Fingerprint> {
        let offset = next.checked_sub(1)?;
        Some(match self.batch_at(offset) {
            Some((time_ms, crc)) => Fingerprint::new(offset, time_ms, Some(crc)),
            None => {
                Fingerprint::upper_bound(offset, self.times.values().copied().max().unwrap_or(1))
            }
        })
    }

    /// As a broker, but without its guard by terms.
    pub(super) fn check_history(
        &self,
        seen: Option<Fingerprint>,
    ) -> Result<HistoryCheck, v1::Fork> {
        let Some(seen) = seen else {
            return Ok(HistoryCheck::Unspecified);
        };
        match self.batch_at(seen.offset) {
            _ if seen.offset >= self.next_offset => {}
            None => return Ok(HistoryCheck::Unverifiable),
            Some((time_ms, crc)) if seen.matches(time_ms, crc) => return Ok(HistoryCheck::Passed),
            Some(_) => {}
        }
        let offset = match self.first_since(seen.broker_time_ms) {
            first if first <= seen.offset => first.max(self.log_start),
            _ => self.log_start,
        };
        Err(v1::Fork {
            offset,
            previous: self.fingerprint_before(offset),
            bounds: Some(v1::OffsetBounds {
                log_start_offset: self.log_start,
                high_watermark: self.next_offset,
            }),
        })
    }

    pub(super) fn search_timestamp(&self, search: v1::TimestampSearch) -> u64 {
        let from = search.from_offset.max(self.log_start);
        self.headers_from(from)
            .find(|(_, header)| header.max_timestamp_ms >= search.timestamp_ms)
            .map_or(self.next_offset, |(base, _)| base.max(from))
    }
}
