//! A log as callers see it, in memory: what was appended counts, synced or not. Its times never fall (S19).
//!
//! Guarded by the log's `state` lock, which is held for moments only and never across file access.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::entry::LogEntry;
use crate::error::Error;
use crate::format::header::FIRST_FRAME;
use crate::format::index::{SegmentEnd, TermRuns};
use crate::fs::at_most;
use crate::segment::file::Segment;
use crate::types::{LogPosition, ReplicaKey, VoteRecord};

/// Memory of a cached entry beyond its payload: its places in two tables that are half full, and its reference count.
const ENTRY_OVERHEAD: u64 = 256;

/// A segment that an append has begun and whose file does not exist yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    /// Unique in this process.
    pub id: u64,
    pub base_index: u64,
    pub base_offset: u64,
    pub prev_term: u64,
    pub prev_time_ms: u64,
}

/// Where a truncation ends the log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Truncation {
    /// Frames at and above this index go.
    pub from_index: u64,
    /// The segment that ends the log then.
    pub keep_base: u64,
    /// Where the last frame that stays begins, and the end after it, its link and flush batch still
    /// unknown; `None` when no frame of that segment stays.
    pub last: Option<(u32, SegmentEnd)>,
}

/// An entry in memory, and where its frame lies or will lie.
pub(crate) struct Cached {
    pub entry: LogEntry,
    pub segment_base: u64,
    pub pos: u64,
}

pub(crate) fn cost(entry: &LogEntry) -> u64 {
    entry.payload.len() as u64 + ENTRY_OVERHEAD
}

/// The log as callers see it: appended entries count, synced or not.
pub(crate) struct State {
    pub purged: Option<LogPosition>,
    pub next_index: u64,
    pub next_offset: u64,
    pub last_time_ms: u64,
    pub terms: TermRuns,
    /// Files, by base index, without gaps.
    pub segments: VecDeque<Arc<Segment>>,
    /// Segments still to be made, later than all files.
    pub planned: VecDeque<Plan>,
    /// Base index of the segment that takes the next frame, and where in it.
    pub tail_base: u64,
    pub tail_pos: u64,
    /// The next frame begins a new segment, whether or not it would fit this one.
    pub roll_asked: bool,
    /// The newest entries, contiguous, up to `next_index`.
    pub cache: VecDeque<Cached>,
    /// Index after the last synced frame. Those behind it stay in the cache.
    pub synced_end: Arc<AtomicU64>,
    /// Rises with each truncation and reset, so that readers notice them.
    pub truncations: u64,
    /// Of all frames since the opening.
    pub appended_bytes: u64,
    pub committed: Option<LogPosition>,
    pub vote: Option<VoteRecord>,
}

impl State {
    /// The first index that may be read.
    pub(crate) fn first_index(&self) -> u64 {
        self.purged.map_or(0, |purged| purged.index + 1)
    }

    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        if let Some(purged) = self.purged
            && index == purged.index
        {
            return Some(purged.term);
        }
        if index < self.first_index() || index >= self.next_index {
            return None;
        }
        self.terms.term_at(index)
    }

    pub(crate) fn last(&self) -> Option<LogPosition> {
        let index = self.next_index.checked_sub(1)?;
        Some(LogPosition {
            term: self.term_at(index)?,
            index,
        })
    }

    /// The cached entry `index`.
    pub(crate) fn cached(&self, index: u64) -> Option<&Cached> {
        let first = self.cache.front()?.entry.index;
        self.cache
            .get(usize::try_from(index.checked_sub(first)?).ok()?)
    }

    /// The file that holds, or would hold, `index`.
    pub(crate) fn segment_of(&self, index: u64) -> Option<&Arc<Segment>> {
        let at = self
            .segments
            .partition_point(|segment| segment.base_index() <= index);
        self.segments.get(at.checked_sub(1)?)
    }
}

/// A number for a segment to be made.
pub(crate) fn plan_id() -> u64 {
    static PLAN: AtomicU64 = AtomicU64::new(1);
    PLAN.fetch_add(1, Ordering::Relaxed)
}

impl State {
    /// Begins a new segment when a frame of `len` bytes does not fit any more, or when asked. Decided here, at the
    /// append, so that the bases of segments are known before an entry is applied.
    pub(crate) fn roll_before(&mut self, len: u64, segment_bytes: u64) -> Option<Plan> {
        let is_full = self.tail_pos + len > segment_bytes;
        let is_empty = self.tail_pos <= u64::from(FIRST_FRAME);
        if is_empty || !(is_full || self.roll_asked) {
            return None;
        }
        self.roll_asked = false;
        let plan = Plan {
            id: plan_id(),
            base_index: self.next_index,
            base_offset: self.next_offset,
            prev_term: self.last().map_or(0, |last| last.term),
            prev_time_ms: self.last_time_ms,
        };
        self.planned.push_back(plan);
        self.tail_base = plan.base_index;
        self.tail_pos = u64::from(FIRST_FRAME);
        Some(plan)
    }

    /// Gives new entries, which follow the last one, their base offset, time and checksum. Entries
    /// of a leader have them, and are compared.
    pub(crate) fn assign(
        &self,
        replica: ReplicaKey,
        entries: &mut [LogEntry],
        payload_crcs: &[u32],
    ) -> Result<(), Error> {
        let (mut index, mut offset) = (self.next_index, self.next_offset);
        let mut time_ms = self.last_time_ms;
        for (entry, payload_crc) in entries.iter_mut().zip(payload_crcs) {
            if entry.index != index {
                return Err(Error::NotContiguous {
                    replica,
                    expected: index,
                    found: entry.index,
                });
            }
            if entry.checksum == 0 {
                entry.base_offset = offset;
                entry.time_ms = entry.time_ms.max(time_ms);
                entry.checksum = entry.checksum_with(*payload_crc);
            } else if entry.base_offset != offset || entry.time_ms < time_ms {
                let reason = format!(
                    "its leader's {entry:?} does not continue this log, which stands at offset \
                     {offset} and time {time_ms}: the replicas differ"
                );
                return Err(Error::Invariant { replica, reason });
            }
            let end_offset = offset.checked_add(u64::from(entry.records));
            offset = end_offset.ok_or_else(|| Error::Invariant {
                replica,
                reason: format!("{entry:?} ends behind the last possible offset"),
            })?;
            (index, time_ms) = (index + 1, entry.time_ms);
        }
        Ok(())
    }

    /// Appends an entry whose frame has `len` bytes.
    pub(crate) fn push(&mut self, entry: &LogEntry, len: u64) {
        self.terms.push(entry.index, entry.term);
        self.appended_bytes += len;
        self.next_index = entry.index + 1;
        self.next_offset = entry.end_offset();
        self.last_time_ms = entry.time_ms;
        self.cache.push_back(Cached {
            entry: entry.clone(),
            segment_base: self.tail_base,
            pos: self.tail_pos,
        });
        self.tail_pos += len;
    }

    /// Ends the log for callers. Returns what leaves the cache.
    pub(crate) fn truncate(&mut self, to: &Truncation, end: &SegmentEnd) -> Vec<Cached> {
        self.terms.truncate(to.from_index);
        self.next_index = to.from_index;
        self.next_offset = end.offset;
        self.last_time_ms = end.time_ms;
        self.tail_pos = u64::from(end.pos);
        self.committed = self
            .committed
            .filter(|committed| committed.index < to.from_index);
        self.tail_base = to.keep_base;
        self.planned.retain(|plan| plan.base_index <= to.keep_base);
        self.truncations += 1;
        self.uncache(to.from_index..u64::MAX)
    }

    /// Takes the oldest or the newest entries out of the cache. Its table shrinks with them, since the budget counts only entries.
    pub(crate) fn uncache(&mut self, indexes: Range<u64>) -> Vec<Cached> {
        let first = self.cache.front().map_or(0, |oldest| oldest.entry.index);
        let place = |index: u64| at_most(index.saturating_sub(first), self.cache.len());
        let places = place(indexes.start)..place(indexes.end);
        let gone = self.cache.drain(places).collect();
        if self.cache.len() <= self.cache.capacity() / 4 {
            self.cache.shrink_to(2 * self.cache.len());
        }
        gone
    }

    pub(crate) fn reset(
        &mut self,
        position: LogPosition,
        base_offset: u64,
        time_ms: u64,
    ) -> Vec<Cached> {
        self.purged = Some(position);
        self.committed = Some(position);
        self.next_index = position.index + 1;
        self.next_offset = base_offset;
        self.last_time_ms = time_ms;
        self.terms = TermRuns::default();
        self.planned.clear();
        self.tail_base = position.index + 1;
        self.tail_pos = u64::from(FIRST_FRAME);
        self.truncations += 1;
        self.uncache(0..u64::MAX)
    }
}
