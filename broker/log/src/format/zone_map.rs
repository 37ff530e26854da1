//! The zone map of a segment: for about each MiB of batches, the greatest timestamp in their headers.
//!
//! ```text
//!  base offset | zone | zone | zone | not mapped | end of the segment
//! ```
//!
//! A zone's timestamp is an upper bound, so a search may read too much but misses nothing. Unlike a running maximum, one record
//! of a distant time affects only its own zone. Earlier releases have left whole segments unmapped.

use qute_env::Threshold;
use qute_proto::batch::BatchHeader;

use crate::entry::LogEntry;

/// A zone ends with the batch that gives it this size.
pub(crate) const ZONE_BYTES: Threshold<usize> =
    Threshold::new("log.zone_bytes", 1 << 20, &[512, 4 << 10]);

/// It begins where the one before it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Zone {
    pub end_offset: u64,
    pub max_timestamp_ms: i64,
}

/// See the module's documentation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ZoneMap {
    base_offset: u64,
    zones: Vec<Zone>,
    /// Bytes that the last zone still takes.
    room: usize,
}

/// A payload that is no batch counts as older than any record.
pub(crate) fn max_timestamp_ms(payload: &[u8]) -> i64 {
    BatchHeader::parse(payload).map_or(i64::MIN, |header| header.max_timestamp_ms)
}

impl ZoneMap {
    pub(crate) fn new(base_offset: u64, zones: Vec<Zone>) -> Self {
        Self {
            base_offset,
            zones,
            room: 0,
        }
    }

    pub(crate) fn zones(&self) -> &[Zone] {
        &self.zones
    }

    /// The first offset that is not mapped.
    pub(crate) fn end_offset(&self) -> u64 {
        self.zones
            .last()
            .map_or(self.base_offset, |it| it.end_offset)
    }

    /// Maps an entry if it has the first record that is not mapped. Returns whether it has.
    pub(crate) fn note(&mut self, entry: &LogEntry, payload: &[u8]) -> bool {
        if !(entry.base_offset..entry.end_offset()).contains(&self.end_offset()) {
            return false;
        }
        let mut zone = Zone {
            end_offset: entry.end_offset(),
            max_timestamp_ms: max_timestamp_ms(payload),
        };
        if self.room == 0 {
            self.room = ZONE_BYTES.get();
        } else if let Some(last) = self.zones.pop() {
            zone.max_timestamp_ms = zone.max_timestamp_ms.max(last.max_timestamp_ms);
        }
        self.zones.push(zone);
        self.room = self.room.saturating_sub(payload.len());
        true
    }

    /// Maps the records below `offset` without reading them, as if they could have any timestamp.
    pub(crate) fn skip_to(&mut self, offset: u64) {
        if offset > self.end_offset() {
            self.room = 0;
            self.zones.push(Zone {
                end_offset: offset,
                max_timestamp_ms: i64::MAX,
            });
        }
    }

    /// Forgets the records at and above `offset`.
    pub(crate) fn truncate(&mut self, offset: u64) {
        while let Some(cut) = self.zones.pop_if(|it| it.end_offset > offset) {
            self.room = 0;
            if self.end_offset() < offset {
                self.zones.push(Zone {
                    end_offset: offset,
                    ..cut
                });
            }
        }
    }

    /// The first offset from `from` on that is not known to be older than `timestamp_ms`, and the end of its zone if it is mapped.
    pub(crate) fn candidate(&self, timestamp_ms: i64, mut from: u64) -> (u64, Option<u64>) {
        for zone in &self.zones {
            if zone.end_offset > from && zone.max_timestamp_ms >= timestamp_ms {
                return (from, Some(zone.end_offset));
            }
            from = from.max(zone.end_offset);
        }
        (from, None)
    }
}
