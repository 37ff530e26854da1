//! Writes the frames of one log into its segments.
//!
//! The frames between two syncs are a flush batch and carry its number. The next flush batch begins
//! only after the sync (S2). A new segment and a truncation end the flush batch, too.
//!
//! Every step here can be repeated after an error that [can wait](Error::can_wait): it changes what
//! the writer knows only when all of it has succeeded.

use std::sync::Arc;

use qute_env::random::random;

use super::jobs::Jobs;
use super::write_buffers::WriteBuffers;
use crate::entry::{EntryKind, LogEntry};
use crate::error::{At as _, Error};
use crate::format::frame::{FRAME_HEADER, FrameHeader, stored_len};
use crate::format::header::SegmentHeader;
use crate::format::index::SegmentEnd;
use crate::fs::{File, read_exact_at, remove_if_there};
use crate::log::core::LogCore;
use crate::log::state::{Plan, Truncation};
use crate::segment::file::{Segment, index_path};
use crate::segment::lifecycle::{ActiveSegment, create_segment, remove_segments};

/// A frame on its way to disk.
pub(crate) struct PendingFrame {
    pub entry: LogEntry,
    /// It is the first frame of this segment.
    pub starts: Option<Plan>,
}

impl PendingFrame {
    /// Bytes that it takes in a segment.
    pub fn stored_len(&self) -> u64 {
        stored_len(self.entry.payload.len() as u64)
    }
}

/// Belongs to the flusher's thread.
pub(crate) struct Writer {
    /// The active segment.
    pub segment: Arc<Segment>,
    pub file: Arc<dyn File>,
    /// After the last frame that was written.
    pub end: SegmentEnd,
    /// The number of the present flush batch.
    pub flush_batch: u64,
    /// Where its first frame begins.
    flush_batch_start: u32,
    /// Whether it has frames. They are not synced.
    pub has_unsynced: bool,
    /// Whether one of them is a membership.
    pub has_membership: bool,
    /// The journal has frames that the segment was not synced with.
    pub is_journaled: bool,
    /// Behind the end are bytes of a purged segment.
    fills_pages: bool,
    /// They no longer belong to the log, and their files have to go.
    removed: Vec<Arc<Segment>>,
    jobs: Arc<Jobs>,
}

impl Writer {
    pub(crate) fn new(active: ActiveSegment, flush_batch: u64, jobs: Arc<Jobs>) -> Self {
        let ActiveSegment {
            segment, file, end, ..
        } = active;
        Self {
            segment,
            file,
            end,
            flush_batch,
            flush_batch_start: end.pos,
            has_unsynced: false,
            has_membership: false,
            is_journaled: false,
            fills_pages: false,
            removed: Vec::new(),
            jobs,
        }
    }

    /// Writes frames that all belong into the active segment. Returns the bytes written.
    pub(super) fn write(
        &mut self,
        core: &Arc<LogCore>,
        frames: &[PendingFrame],
        buffers: &mut WriteBuffers,
    ) -> Result<u64, Error> {
        let start = self.end.pos;
        if !self.has_unsynced {
            self.flush_batch_start = start;
        }
        let mut end = self.end;
        buffers.clear();
        for pending in frames {
            let entry = &pending.entry;
            if (entry.index, entry.base_offset) != (end.index, end.offset) {
                return Err(Error::Invariant {
                    replica: core.key,
                    reason: format!("{entry:?} is written behind {end:?}"),
                });
            }
            let header = FrameHeader::new(
                entry,
                end.link,
                self.flush_batch,
                self.flush_batch_start,
                self.segment.header.nonce,
            );
            let too_far = || Error::frame_too_far(core.key, entry.index);
            let (pos, header) = (end.pos, header.ok_or_else(too_far)?);
            end = end.after(&header).ok_or_else(too_far)?;
            buffers.push(pos, header, &entry.payload);
        }
        let bytes = u64::from(end.pos - start);
        let (fresh, wants_more) = core.preallocation.claim(u64::from(end.pos));
        if wants_more {
            self.jobs.preallocate(core);
        }
        let written = buffers.write_to(self.file.as_ref(), u64::from(start), self.fills_pages);
        if written.is_err() {
            // How many blocks there are is not known. The next attempt begins here again.
            self.moved(core, u64::from(start));
        }
        written.at("write", &self.segment.path)?;
        core.disk.space.written(bytes, fresh);
        self.has_unsynced = true;
        self.has_membership |= frames
            .iter()
            .any(|it| it.entry.kind == EntryKind::Membership);
        self.end = end;
        self.segment.note(&buffers.headers, end);
        Ok(bytes)
    }

    /// Tells the preallocation where the next frame goes, and up to where blocks exist.
    fn moved(&self, core: &LogCore, blocks_end: u64) {
        let (id, path) = (self.segment.id, self.segment.path.clone());
        core.preallocation
            .moved(id, path, u64::from(self.end.pos), blocks_end);
    }

    /// Position and length of the frames that are not synced.
    pub(crate) fn unsynced(&self) -> (u32, u32) {
        match self.has_unsynced {
            true => (
                self.flush_batch_start,
                self.end.pos - self.flush_batch_start,
            ),
            false => (self.end.pos, 0),
        }
    }

    /// Everything written is synced: the next frames belong to a later flush batch.
    pub(super) fn synced(&mut self) {
        self.is_journaled = false;
        self.end_flush_batch();
    }

    /// The journal has everything written, synced.
    pub(super) fn journaled(&mut self) {
        self.is_journaled = true;
        self.end_flush_batch();
    }

    fn end_flush_batch(&mut self) {
        if self.has_unsynced {
            self.has_unsynced = false;
            self.has_membership = false;
            self.flush_batch += 1;
        }
    }

    pub(super) fn sync(&mut self) -> Result<(), Error> {
        if self.has_unsynced || self.is_journaled {
            self.file.sync_data().at("sync", &self.segment.path)?;
            self.synced();
        }
        Ok(())
    }

    /// Makes the next segment, and closes the active one.
    pub(super) fn roll(&mut self, core: &Arc<LogCore>, plan: &Plan) -> Result<(), Error> {
        // S2: a sealed segment is synced to its end before its successor exists.
        self.sync()?;
        let made = self.create(core, plan, self.end.link)?;
        let closed = Arc::clone(&self.segment);
        closed.close();
        self.begin(core, plan, made);
        self.jobs.seal(core, closed, self.flush_batch);
        qute_metrics::broker::STORAGE_SEGMENTS_CREATED.increment(1);
        Ok(())
    }

    fn create(&self, core: &LogCore, plan: &Plan, prev_link: u32) -> Result<ActiveSegment, Error> {
        let header = SegmentHeader {
            replica: core.key.replica.0,
            base_index: plan.base_index,
            base_offset: plan.base_offset,
            nonce: random(),
            flush_batch_min: self.flush_batch,
            prev_term: plan.prev_term,
            prev_time_ms: plan.prev_time_ms,
            prev_link,
        };
        let fs = core.disk.fs.as_ref();
        let spare = self.jobs.take_spare(core);
        match create_segment(fs, &core.dir, header, spare.as_deref()) {
            Err(error) if error.can_wait() => {
                // Perhaps there is no file handle: writing comes before reading.
                core.files.close_all();
                create_segment(fs, &core.dir, header, spare.as_deref())
            }
            made => made,
        }
    }

    /// Goes on in a segment that was just made.
    fn begin(&mut self, core: &LogCore, plan: &Plan, made: ActiveSegment) {
        self.segment = Arc::clone(&made.segment);
        self.file = made.file;
        self.end = made.end;
        self.fills_pages = made.blocks_end > u64::from(made.end.pos);
        self.moved(core, made.blocks_end);
        let mut state = core.state.lock();
        state.planned.retain(|planned| planned.id != plan.id);
        state.segments.push_back(made.segment);
    }

    /// Truncates the log (S3). The mark is synced already.
    pub(super) fn truncate(&mut self, core: &Arc<LogCore>, to: &Truncation) -> Result<(), Error> {
        let fs = core.disk.fs.as_ref();
        let keep = {
            let mut state = core.state.lock();
            let after_keep = state
                .segments
                .partition_point(|segment| segment.base_index() <= to.keep_base);
            self.removed.extend(state.segments.drain(after_keep..));
            state.segments.back().cloned()
        };
        let keep = keep
            .filter(|keep| keep.base_index() == to.keep_base)
            .ok_or_else(|| Error::Damaged {
                replica: core.key,
                reason: format!("segment {} is not there to be truncated", to.keep_base),
            })?;
        let end = self.end_of(core, &keep, to)?;
        let file = keep.reopen(fs, &core.files, end)?;
        let is_other = keep.id != self.segment.id;
        if is_other {
            // The index of a sealed segment reaches beyond the new end.
            let index = index_path(&keep.path);
            remove_if_there(fs, &index).at("remove", &index)?;
        }
        self.remove_files(core, is_other)?;
        let len = file.len().at("measure", &keep.path)?;
        self.file = file;
        self.segment = keep;
        self.end = end;
        self.moved(core, len);
        Ok(())
    }

    fn remove_files(&mut self, core: &LogCore, sync_anyway: bool) -> Result<(), Error> {
        remove_segments(core.disk.fs.as_ref(), &core.dir, &self.removed, sync_anyway)?;
        for segment in self.removed.drain(..) {
            core.files.forget(segment.id);
        }
        Ok(())
    }

    /// The end of `segment` after the last frame that stays.
    fn end_of(
        &self,
        core: &LogCore,
        segment: &Segment,
        to: &Truncation,
    ) -> Result<SegmentEnd, Error> {
        let Some((pos, mut end)) = to.last else {
            return Ok(SegmentEnd::empty(&segment.header, segment.header_crc));
        };
        // The link was not known when the frame was appended.
        let mut bytes = [0; FRAME_HEADER];
        let file = self.reader(core, segment)?;
        read_exact_at(file.as_ref(), &mut bytes, u64::from(pos)).at("read", &segment.path)?;
        let header = FrameHeader::decode(&bytes)
            .filter(|header| {
                header.is_placed(segment.header.nonce) && header.entry.index + 1 == to.from_index
            })
            .ok_or_else(|| Error::Damaged {
                replica: core.key,
                reason: format!("no frame at {pos} of {}", segment.path.display()),
            })?;
        end.link = header.local_crc;
        end.flush_batch = header.flush_batch;
        Ok(end)
    }

    fn reader(&self, core: &LogCore, segment: &Segment) -> Result<Arc<dyn File>, Error> {
        if segment.id == self.segment.id {
            return Ok(Arc::clone(&self.file));
        }
        core.disk.fs.open(&segment.path).at("open", &segment.path)
    }

    /// Empties the log: it begins anew with the segment of `plan`.
    pub(super) fn restart(&mut self, core: &Arc<LogCore>, plan: &Plan) -> Result<(), Error> {
        self.removed.extend(core.state.lock().segments.drain(..));
        self.remove_files(core, false)?;
        self.flush_batch += 1;
        let made = self.create(core, plan, 0)?;
        self.begin(core, plan, made);
        Ok(())
    }
}
