//! Reading: from the cache where it can, else from segment files, each frame checked (S7).
//!
//! Files are read in chunks; payloads are slices of the chunk, not copies.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use qute_env::Threshold;

use super::entry::{EntryKind, LogEntry};
use super::error::{At as _, Error};
use super::format::codec::usize_of;
use super::format::frame::{FRAME_HEADER, FrameHeader, position_after};
use super::format::index::SegmentEnd;
use super::log::Log;
use super::log_core::LogCore;
use super::segment::{Readable, Seek, Segment};
use super::state::{Cached, State};
use crate::fs::is_unreadable;

const CHUNK_BYTES_MIN: Threshold<usize> = Threshold::new("log.read_chunk_bytes", 64 << 10, &[512]);
const CHUNK_BYTES_MAX: usize = 4 << 20;

/// What to do with an entry.
enum Take {
    Yes,
    Skip,
    Stop,
}

/// What is looked for.
struct Query<'a> {
    /// Entries at and above this index are not read.
    index_end: u64,
    bytes_max: usize,
    /// Decides by everything but the payload, which can be empty here.
    take: &'a dyn Fn(&LogEntry) -> Take,
}

/// The entries found so far.
struct FoundEntries {
    entries: Vec<LogEntry>,
    bytes: usize,
    is_done: bool,
}

impl FoundEntries {
    /// Whether an entry with this payload is still wanted; at least one always is.
    fn has_room(&mut self, payload: usize, bytes_max: usize) -> bool {
        let fits = self.entries.is_empty() || self.bytes + payload <= bytes_max;
        self.is_done |= !fits;
        fits
    }

    fn push(&mut self, entry: LogEntry, bytes_max: usize) {
        self.bytes += entry.payload.len();
        self.entries.push(entry);
        self.is_done |= self.bytes >= bytes_max;
    }
}

impl Log {
    /// Entries of the indexes in `range` as far as they exist, at least one, then up to `bytes_max`
    /// of payload. Empty if the first one was purged. Blocks on files when they are not in memory.
    ///
    /// # Errors
    /// [`Error::Damaged`] when what is read is not what was written (S7), and what the file system
    /// reports.
    pub fn read(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<LogEntry>, Error> {
        let query = Query {
            index_end: range.end,
            bytes_max,
            take: &|entry| {
                if entry.index < range.start {
                    Take::Skip
                } else {
                    Take::Yes
                }
            },
        };
        collect(&self.core, Seek::Index(range.start), &query)
    }

    /// Compares the entries in `range` that are in memory with their checksums. If one has changed
    /// there, it is dropped from memory, so that the next read takes it from disk.
    pub fn recheck_cached(&self, range: Range<u64>) {
        let core = &self.core;
        let cached: Vec<LogEntry> = {
            let state = core.state.lock();
            let in_range = range.filter_map(|index| state.cached(index));
            in_range.map(|cached| cached.entry.clone()).collect()
        };
        if let Some(changed) = cached.iter().rfind(|entry| !entry.is_intact()) {
            tracing::error!(
                replica = %core.key, entry = %changed,
                "a log entry has changed in memory: have this machine's memory tested"
            );
            core.evict(changed.index);
        }
    }

    /// Batches with records at or after offset `from` and below `end` (the high watermark), at least
    /// one if there is any, then up to `bytes_max` of payload. The first may begin below `from`.
    /// Empty if the record at `from` was purged: there is never a gap.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_offsets(
        &self,
        from: u64,
        end: u64,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, Error> {
        let query = Query {
            index_end: u64::MAX,
            bytes_max,
            take: &|entry| {
                if entry.base_offset >= end {
                    Take::Stop
                } else if entry.kind != EntryKind::Batch || entry.end_offset() <= from {
                    Take::Skip
                } else {
                    Take::Yes
                }
            },
        };
        let found = collect(&self.core, Seek::Offset(from), &query)?;
        // Batches have no gaps between them, so a first one behind `from` means that records in front of
        // it were purged. The caller would skip them without noticing.
        let has_gap = found.first().is_some_and(|first| first.base_offset > from);
        Ok(if has_gap { Vec::new() } else { found })
    }

    /// Whether a read from this offset on begins in memory: it then does not block.
    #[must_use]
    pub fn is_cached(&self, offset: u64) -> bool {
        let source = self
            .core
            .state
            .lock()
            .source(Seek::Offset(offset), u64::MAX);
        matches!(source, Source::Cache)
    }

    /// The first offset below `end` of a batch whose broker time is at or after `time_ms`.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn offset_at_time(&self, time_ms: u64, end: u64) -> Result<Option<u64>, Error> {
        let query = Query {
            index_end: u64::MAX,
            bytes_max: 1,
            take: &|entry| {
                if entry.base_offset >= end {
                    Take::Stop
                } else if entry.kind != EntryKind::Batch || entry.time_ms < time_ms {
                    Take::Skip
                } else {
                    Take::Yes
                }
            },
        };
        let found = collect(&self.core, Seek::TimeMs(time_ms), &query)?;
        Ok(found.first().map(|entry| entry.base_offset))
    }
}

/// Where the next entries are.
enum Source {
    End,
    Cache,
    File {
        segment: Arc<Segment>,
        index_end: u64,
        first_index: u64,
        truncations: u64,
    },
}

fn collect(core: &LogCore, mut seek: Seek, query: &Query<'_>) -> Result<Vec<LogEntry>, Error> {
    let mut found = FoundEntries {
        entries: Vec::new(),
        bytes: 0,
        is_done: false,
    };
    while !found.is_done {
        core.check()?;
        let source = {
            let state = core.state.lock();
            // Purged since the last file was read: what was found in front of the gap stands.
            if matches!(seek, Seek::Index(index) if index < state.first_index()) {
                break;
            }
            let source = state.source(seek, query.index_end);
            if matches!(source, Source::Cache) {
                state.collect_cached(seek, query, &mut found);
            }
            source
        };
        let (segment, index_end, first_index, truncations) = match source {
            Source::End | Source::Cache => break,
            Source::File {
                segment,
                index_end,
                first_index,
                truncations,
            } => (segment, index_end, first_index, truncations),
        };
        let shared = &core.shared;
        let walked = segment
            .seek(shared.fs.as_ref(), &shared.files, seek)
            .and_then(|from| {
                let end = from.end.index.min(index_end);
                let walked = walk(core, &segment, &from, end, first_index, query, &mut found);
                walked.map(|()| end)
            });
        match walked {
            // Nothing further is in the file: a truncation came in between.
            Ok(next) if matches!(seek, Seek::Index(index) if next <= index) => break,
            Ok(next) => seek = Seek::Index(next),
            // What was truncated or purged while it was read is not damage.
            Err(_) if core.state.lock().has_changed(truncations, &segment) => break,
            Err(error) => {
                core.read_failed(&segment, &error);
                return Err(error);
            }
        }
    }
    Ok(found.entries)
}

impl State {
    fn source(&self, seek: Seek, index_end: u64) -> Source {
        let end = self.next_index.min(index_end);
        let oldest = self.cache.front().map(|cached| &cached.entry);
        let (is_cached, segment) = match seek {
            Seek::Index(index) => {
                if index >= end {
                    return Source::End;
                }
                let is_cached = oldest.is_some_and(|oldest| oldest.index <= index);
                (is_cached, self.segment_of(index))
            }
            Seek::Offset(offset) => (
                oldest.is_some_and(|oldest| oldest.base_offset <= offset),
                self.last_segment(|segment| segment.header.base_offset <= offset),
            ),
            Seek::TimeMs(time_ms) => (
                oldest.is_some_and(|oldest| oldest.time_ms < time_ms),
                self.last_segment(|segment| segment.header.prev_time_ms < time_ms),
            ),
        };
        if is_cached {
            return Source::Cache;
        }
        let Some(segment) = segment.or_else(|| self.segments.front()) else {
            return Source::End;
        };
        Source::File {
            segment: Arc::clone(segment),
            index_end: end.min(oldest.map_or(u64::MAX, |oldest| oldest.index)),
            first_index: self.first_index(),
            truncations: self.truncations,
        }
    }

    fn last_segment(&self, is_at_or_before: impl Fn(&Segment) -> bool) -> Option<&Arc<Segment>> {
        let at = self
            .segments
            .partition_point(|segment| is_at_or_before(segment));
        self.segments.get(at.checked_sub(1)?)
    }

    fn collect_cached(&self, seek: Seek, query: &Query<'_>, found: &mut FoundEntries) {
        let from = match seek {
            Seek::Index(index) => self.cache.front().map_or(0, |oldest| {
                usize_of(index.saturating_sub(oldest.entry.index))
            }),
            Seek::Offset(offset) => self
                .cache
                .partition_point(|cached| cached.entry.end_offset() <= offset),
            Seek::TimeMs(time_ms) => self
                .cache
                .partition_point(|cached| cached.entry.time_ms < time_ms),
        };
        for Cached { entry, .. } in self.cache.iter().skip(from) {
            if entry.index >= query.index_end || found.is_done {
                return;
            }
            match (query.take)(entry) {
                Take::Skip => {}
                Take::Stop => return,
                Take::Yes => {
                    if !found.has_room(entry.payload.len(), query.bytes_max) {
                        return;
                    }
                    found.push(entry.clone(), query.bytes_max);
                }
            }
        }
    }

    /// Whether a truncation, reset or purge came in between.
    fn has_changed(&self, truncations: u64, segment: &Segment) -> bool {
        self.truncations != truncations
            || self
                .segments
                .front()
                .is_none_or(|first| first.base_index() > segment.base_index())
    }
}

/// A file read in chunks.
struct Chunks<'a> {
    from: &'a Readable,
    chunk: usize,
    bytes: Bytes,
    at: u32,
}

impl Chunks<'_> {
    /// `len` bytes at `pos`; fewer only at the segment's end.
    fn bytes(&mut self, pos: u32, len: usize) -> std::io::Result<Bytes> {
        let left = usize_of(u64::from(self.from.end.pos.saturating_sub(pos)));
        let len = len.min(left);
        let inside = pos
            .checked_sub(self.at)
            .map(|from| usize_of(u64::from(from)))
            .filter(|from| from + len <= self.bytes.len());
        if let Some(from) = inside {
            return Ok(self.bytes.slice(from..from + len));
        }
        let mut chunk = vec![0; len.max(self.chunk).min(left)];
        let read = match self.from.file.read_at(&mut chunk, u64::from(pos)) {
            // The unreadable page may lie behind what is needed: the rest of this walk does not read ahead.
            Err(error) if is_unreadable(&error) && chunk.len() > len => {
                self.chunk = 0;
                return self.bytes(pos, len);
            }
            read => read?,
        };
        chunk.truncate(read);
        self.bytes = Bytes::from(chunk);
        self.at = pos;
        Ok(self.bytes.slice(..len.min(read)))
    }
}

fn damaged(core: &LogCore, segment: &Segment, pos: u32, what: &str) -> Error {
    Error::Damaged {
        replica: core.key,
        reason: format!("{} at position {pos}: {what}", segment.path.display()),
    }
}

/// Goes through a segment from a position that the index gave.
fn walk(
    core: &LogCore,
    segment: &Segment,
    from: &Readable,
    index_end: u64,
    first_index: u64,
    query: &Query<'_>,
    found: &mut FoundEntries,
) -> Result<(), Error> {
    let mut chunks = Chunks {
        from,
        chunk: query
            .bytes_max
            .saturating_add(CHUNK_BYTES_MIN.get() / 4)
            .clamp(CHUNK_BYTES_MIN.get(), CHUNK_BYTES_MAX),
        bytes: Bytes::new(),
        at: 0,
    };
    let mut pos = from.pos;
    while pos < from.end.pos && !found.is_done {
        let bytes = chunks.bytes(pos, FRAME_HEADER).at("read", &segment.path)?;
        let header = FrameHeader::decode(&bytes)
            .filter(|header| header.is_placed(segment.header.nonce))
            .ok_or_else(|| damaged(core, segment, pos, "no whole frame"))?;
        if header.entry.index >= index_end {
            break;
        }
        let length = usize_of(u64::from(header.length));
        let decision = if header.entry.index < first_index {
            Take::Skip
        } else {
            (query.take)(&header.entry)
        };
        match decision {
            Take::Skip => {}
            Take::Stop => {
                found.is_done = true;
                break;
            }
            Take::Yes => {
                if !found.has_room(length, query.bytes_max) {
                    break;
                }
                let whole = chunks
                    .bytes(pos, FRAME_HEADER + length)
                    .at("read", &segment.path)?;
                let payload = whole.slice(FRAME_HEADER.min(whole.len())..);
                if payload.len() != length || !header.holds(&payload) {
                    return Err(damaged(
                        core,
                        segment,
                        pos,
                        "the content is not what was written",
                    ));
                }
                let entry = LogEntry {
                    payload,
                    ..header.entry
                };
                found.push(entry, query.bytes_max);
            }
        }
        pos = position_after(pos, header.stored_len());
    }
    Ok(())
}

/// Base of the segment, position there, and the end after it (without link and flush batch), of an
/// entry. `None` when no segment holds it.
pub(super) fn find_place(
    core: &LogCore,
    index: u64,
) -> Result<Option<(u64, u32, SegmentEnd)>, Error> {
    let end_after = |pos: u32, header: &FrameHeader| {
        SegmentEnd {
            index: header.entry.index,
            offset: 0,
            time_ms: 0,
            term: 0,
            flush_batch: 0,
            pos,
            link: 0,
        }
        .after(header)
    };
    let segment = {
        let state = core.state.lock();
        if let Some(cached) = state.cached(index) {
            let header = FrameHeader::new(&cached.entry, 0, 0, 0, 0);
            let end = end_after(cached.pos, &header);
            return Ok(Some((cached.segment_base, cached.pos, end)));
        }
        match state.segment_of(index) {
            Some(segment) => Arc::clone(segment),
            None => return Ok(None),
        }
    };
    let shared = &core.shared;
    let from = segment.seek(shared.fs.as_ref(), &shared.files, Seek::Index(index))?;
    let mut chunks = Chunks {
        from: &from,
        chunk: CHUNK_BYTES_MIN.get(),
        bytes: Bytes::new(),
        at: 0,
    };
    let mut pos = from.pos;
    while pos < from.end.pos {
        let bytes = chunks.bytes(pos, FRAME_HEADER).at("read", &segment.path)?;
        let header = FrameHeader::decode(&bytes)
            .filter(|header| header.is_placed(segment.header.nonce))
            .ok_or_else(|| damaged(core, &segment, pos, "no whole frame"))?;
        if header.entry.index == index {
            return Ok(Some((segment.base_index(), pos, end_after(pos, &header))));
        }
        pos = position_after(pos, header.stored_len());
    }
    Err(damaged(core, &segment, pos, "the frame is not there"))
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use qute_proto::ids::{PartitionId, ReplicaId, TopicId};

    use super::*;
    use crate::fs::SimFs;
    use crate::{LogConfig, LogPosition, ReplicaKey, Store, StoreConfig};

    #[test]
    fn read_that_a_purge_overtakes_ends_in_front_of_the_gap() {
        let fs = SimFs::new(1);
        let open = || {
            Store::open(StoreConfig {
                fs: Arc::new(fs.clone()),
                preallocate: false,
                ..StoreConfig::new("/data")
            })
            .unwrap()
        };
        let key = ReplicaKey {
            partition: PartitionId {
                topic: TopicId::random(),
                partition: 0,
            },
            replica: ReplicaId(1),
        };
        let config = LogConfig {
            segment_bytes: LogConfig::SEGMENT_BYTES_MIN,
            ..LogConfig::default()
        };
        let store = open();
        let log = store.create_log(key, config).unwrap();
        let entries = (0..40).map(|index| LogEntry {
            term: 1,
            index,
            ..LogEntry::batch(vec![0; 500].into(), 1, 0)
        });
        log.append(entries.collect(), |appended| appended.unwrap())
            .unwrap();
        block_on(log.sync()).unwrap();
        log.save_checkpoint(39, b"state").unwrap();
        drop(log);
        block_on(store.shutdown());

        // Opened again, so that nothing is in memory.
        let store = open();
        let log = store.open_log(key, config).unwrap();
        let bases = log.segment_bases();
        let upto = LogPosition {
            term: 1,
            index: bases[3],
        };
        let query = Query {
            index_end: 40,
            bytes_max: usize::MAX,
            take: &|entry| {
                if entry.index + 1 == bases[1] {
                    block_on(log.purge(upto)).unwrap();
                }
                Take::Yes
            },
        };
        let found = collect(&log.core, Seek::Index(0), &query).unwrap();
        let indexes: Vec<u64> = found.iter().map(|entry| entry.index).collect();
        assert_eq!(indexes, (0..bases[1]).collect::<Vec<_>>());
        drop(log);
        block_on(store.shutdown());
    }
}
