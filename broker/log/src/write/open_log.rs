//! One open log, as the flusher sees it.
//!
//! ```text
//!  ops --take_next--> next --write--> written --sync--> answered
//!      |              '---------journal-------------> answered
//!      '-----------------------> marks --sync, meta log--> answered
//!
//!  exclusive op:  [sync] --> mark --> [change the files] --> mark --> answered        [..]: while the log is lent
//! ```
//!
//! Every step can be repeated: whatever it was to do stays where it is until the step has succeeded.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use qute_env::Threshold;

use super::journal::writer::{JOURNALED_BYTES_MAX, Journal};
use super::pause::Pause;
use super::queue::{Done, ExclusiveOp, LogOp, MetaWrite};
use super::write_buffers::WriteBuffers;
use super::writer::{JournaledBatch, PendingFrame, Writer};
use crate::entry::EntryKind;
use crate::error::Error;
use crate::format::meta_record::{MetaRecord, TruncationMark};
use crate::log::checkpoint;
use crate::log::core::LogCore;
use crate::log::state::Plan;

/// Payload bytes that one log writes before the others have their turn.
const WRITE_BYTES_MAX: Threshold<usize> =
    Threshold::new("log.flush_batch_bytes_max", 8 << 20, &[4 << 10]);
/// Journaled frames are written into their segment once they are so many bytes.
const UNWRITTEN_BYTES_MAX: Threshold<u64> =
    Threshold::new("log.unwritten_bytes_max", 256 << 10, &[1, 4 << 10]);

pub(super) struct OpenLog {
    pub core: Arc<LogCore>,
    pub writer: Writer,
    ops: VecDeque<LogOp>,
    /// How far the first of them is, if it is exclusive.
    stage: Stage,
    next: NextFrames,
    /// Appends whose frames are written.
    written: Vec<Done>,
    /// Bytes of frames that are written and not synced.
    written_bytes: u64,
    /// They follow `next`, and nothing behind them begins before they are in the meta log.
    marks: Vec<MetaWrite>,
    pause: Option<Pause>,
    /// The last handle is gone. What cannot be written now is given up.
    is_closing: bool,
    pub is_closed: bool,
    /// Looked up once.
    counted_bytes: metrics::Counter,
}

/// The stages of an exclusive operation. Those that it does not need are skipped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    New,
    /// Its first mark is in the meta log, or waits for it.
    Marked,
    FilesChanged,
    /// As `Marked`, for its last mark.
    Confirmed,
}

/// What a log needs before its next frames can be written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Needs {
    Nothing,
    /// [`OpenLog::run_lent_step`].
    LentStep,
}

/// Frames for the active segment, or for the one that they start.
#[derive(Default)]
struct NextFrames {
    starts: Option<Plan>,
    frames: Vec<PendingFrame>,
    /// Appends that end with these frames.
    done: Vec<Done>,
    /// A record of the journal may have them, even if it has failed.
    is_in_journal: bool,
}

impl NextFrames {
    fn bytes(&self) -> u64 {
        self.frames.iter().map(PendingFrame::stored_len).sum()
    }

    fn has_records(&self) -> bool {
        self.frames
            .iter()
            .any(|it| it.entry.kind == EntryKind::Batch)
    }
}

impl OpenLog {
    pub fn new(core: Arc<LogCore>, writer: Writer) -> Self {
        Self {
            core,
            writer,
            ops: VecDeque::new(),
            stage: Stage::New,
            next: NextFrames::default(),
            written: Vec::new(),
            written_bytes: 0,
            marks: Vec::new(),
            pause: None,
            is_closing: false,
            is_closed: false,
            counted_bytes: qute_metrics::broker::STORAGE_WRITTEN_BYTES.with([]),
        }
    }

    pub fn push(&mut self, op: LogOp) {
        if matches!(op, LogOp::Close) {
            self.begin_close();
        }
        self.ops.push_back(op);
    }

    /// From now on, what cannot be written is given up instead of repeated.
    pub fn begin_close(&mut self) {
        self.is_closing = true;
        self.pause = None;
    }

    /// Whether nothing waits.
    pub fn is_idle(&self) -> bool {
        self.ops.is_empty()
            && self.next.frames.is_empty()
            && self.written.is_empty()
            && self.marks.is_empty()
    }

    /// When the next step may be tried; `None`: at once.
    pub fn paused_until(&self) -> Option<Instant> {
        self.pause.map(|pause| pause.until)
    }

    /// Does what comes before the next frames and takes no fsync, and takes these frames.
    pub fn prepare(&mut self) -> Result<Needs, Error> {
        self.core.check()?;
        if self.next.frames.is_empty() {
            if !self.marks.is_empty() {
                return Ok(Needs::Nothing);
            }
            if self.advance_exclusive() == Needs::LentStep {
                let write_back = || self.writer.force_write_back(&self.core);
                self.core.disk.ballast.spend_on(write_back)?;
                return Ok(Needs::LentStep);
            }
            self.take_next();
        } else if self.pause.is_none() && !self.next.is_in_journal {
            // They have had to wait for other logs. A step that has failed is repeated as it was.
            self.take_next();
        }
        if self.next.starts.is_none() {
            return Ok(Needs::Nothing);
        }
        self.with_ballast(|log| log.writer.force_write_back(&log.core))?;
        Ok(Needs::LentStep)
    }

    /// Makes the segment of the next frames, or does the next stage of an exclusive operation. It answers nobody. Blocks on files.
    pub fn run_lent_step(&mut self) -> Result<(), Error> {
        self.core.check()?;
        if let Some(plan) = self.next.starts {
            self.with_ballast(|log| log.writer.roll(&log.core, &plan))?;
            self.next.starts = None;
            return Ok(());
        }
        let (core, writer) = (&self.core, &mut self.writer);
        writer.sync(core)?;
        match self.ops.front() {
            Some(LogOp::Exclusive(op, _)) if self.stage == Stage::Marked => {
                let change = || change_files(core, writer, op);
                core.disk.ballast.spend_on(change)?;
            }
            Some(LogOp::Close) => writer.trim(core),
            _ => return Ok(()),
        }
        self.stage = Stage::FilesChanged;
        Ok(())
    }

    /// Without its blank entries and commands, a partition serves no reads and deletes nothing.
    fn with_ballast(
        &mut self,
        mut step: impl FnMut(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        match step(self) {
            Err(error) if error.is_no_space() && error.can_wait() && !self.next.has_records() => {
                // The records in front of them use the journal's ballast first.
                match self.writer.force_write_back(&self.core) {
                    Err(error) if !error.can_wait() => return Err(error),
                    _ => {}
                }
                let disk = Arc::clone(&self.core.disk);
                disk.ballast.spend_on(|| step(self))
            }
            done => done,
        }
    }

    /// Takes the exclusive operations at the front as far as they go without an fsync.
    fn advance_exclusive(&mut self) -> Needs {
        let key = self.core.key;
        loop {
            let op = match self.ops.front() {
                Some(LogOp::Exclusive(op, _)) => Some(op),
                Some(LogOp::Close) => None,
                _ => return Needs::Nothing,
            };
            // S2: what is written belongs to one flush batch, and later frames to later ones.
            if !self.writer.is_synced() {
                return Needs::LentStep;
            }
            let (record, stage) = match (op, self.stage) {
                (_, Stage::Marked) => return Needs::LentStep,
                (None, Stage::New) if self.core.preallocation.has_unused_blocks() => {
                    return Needs::LentStep;
                }
                // S3: what is truncated is void before it is written over.
                (Some(ExclusiveOp::Truncate(to)), Stage::New) => {
                    let mark = TruncationMark {
                        from_index: to.from_index,
                        flush_batch: self.writer.flush_batch,
                    };
                    self.writer.flush_batch += 1;
                    (MetaRecord::Truncated(key, mark), Stage::Marked)
                }
                // S1: the interrupted install is on record before the checkpoint exists.
                (Some(ExclusiveOp::Reset { mark, .. }), Stage::New) => {
                    (MetaRecord::ResetBegun(key, *mark), Stage::Marked)
                }
                (Some(ExclusiveOp::Reset { .. }), Stage::FilesChanged) => {
                    (MetaRecord::ResetDone(key), Stage::Confirmed)
                }
                _ => {
                    self.end_exclusive();
                    continue;
                }
            };
            self.stage = stage;
            self.marks.push(MetaWrite {
                records: vec![record],
                done: Box::new(|_| {}),
            });
            return Needs::Nothing;
        }
    }

    fn end_exclusive(&mut self) {
        self.stage = Stage::New;
        synced_to(&self.core, self.writer.end.index);
        match self.ops.pop_front() {
            Some(LogOp::Exclusive(_, done)) => done(Ok(())),
            _ => self.is_closed = true,
        }
    }

    /// Takes frames that go into one segment, and the marks behind them.
    fn take_next(&mut self) {
        let frames = self.next.frames.iter();
        let mut bytes: usize = frames.map(|it| it.entry.payload.len()).sum();
        loop {
            match self.ops.front_mut() {
                Some(LogOp::Append { frames, .. }) if self.marks.is_empty() => {
                    while let Some(first) = frames.front() {
                        if bytes >= WRITE_BYTES_MAX.get() {
                            return;
                        }
                        if let Some(starts) = first.starts {
                            if !self.next.frames.is_empty() {
                                return;
                            }
                            self.next.starts = Some(starts);
                        }
                        bytes += first.entry.payload.len();
                        self.next.frames.extend(frames.pop_front());
                    }
                    if let Some(LogOp::Append { done, .. }) = self.ops.pop_front() {
                        self.next.done.push(done);
                    }
                }
                Some(LogOp::Mark(_)) => {
                    if let Some(LogOp::Mark(mark)) = self.ops.pop_front() {
                        self.marks.push(mark);
                    }
                }
                _ => return,
            }
        }
    }

    /// The bytes of the next frames.
    pub fn next_bytes(&self) -> u64 {
        self.next.bytes()
    }

    /// Whether the next frames may be synced with the journal.
    pub fn fits_journal(&self) -> bool {
        // A log that loses its end with the journal has to know whether there are other members.
        let is_membership = |it: &PendingFrame| it.entry.kind == EntryKind::Membership;
        self.next.bytes() <= u64::from(JOURNALED_BYTES_MAX.get())
            && !self.next.frames.iter().any(is_membership)
    }

    /// Writes the next frames into the segment.
    pub fn write_next(&mut self, buffers: &mut WriteBuffers) -> Result<(), Error> {
        self.core.check()?;
        self.with_ballast(|log| log.writer.write(&log.core, &log.next.frames, buffers))?;
        self.end_next();
        Ok(())
    }

    /// Adds the next frames to the journal's next record. They stay the next ones until [`Self::journaled`].
    pub fn add_to(&mut self, journal: &mut Journal) -> Result<(), Error> {
        self.next.is_in_journal = true;
        journal.add(&self.core, &self.writer, &self.next.frames)
    }

    /// The journal has the next frames, synced.
    pub fn journaled(&mut self, batch: JournaledBatch) {
        self.writer.journaled(&self.next.frames, batch);
        self.end_next();
        synced_to(&self.core, self.writer.end.index);
    }

    fn end_next(&mut self) {
        let bytes = self.next.bytes();
        self.counted_bytes.increment(bytes);
        self.written_bytes += bytes;
        self.next.frames.clear();
        self.next.is_in_journal = false;
        self.written.append(&mut self.next.done);
    }

    pub fn has_much_unwritten(&self) -> bool {
        self.writer.unwritten_bytes() >= UNWRITTEN_BYTES_MAX.get()
    }

    /// Writes what only the journal has. Returns false if this has to be tried again.
    pub fn write_back(&mut self, buffers: &mut WriteBuffers) -> bool {
        // S4: the journal stays for a log that has failed.
        if self.core.check().is_err() {
            return true;
        }
        let written = match self.is_closing {
            true => self.writer.force_write_back(&self.core),
            // Readers find the frames in memory, and the program that fills the disk could take what the ballast frees.
            false => self.writer.write(&self.core, &[], buffers),
        };
        match written {
            Ok(()) => true,
            Err(error) if error.can_wait() && !self.is_closing => false,
            Err(error) => {
                self.core.fail(error.to_string());
                true
            }
        }
    }

    pub fn needs_sync(&self) -> bool {
        self.writer.has_unsynced && self.core.check().is_ok()
    }

    /// Everything written is synced: answers these appends.
    pub fn synced(&mut self) {
        self.writer.synced();
        synced_to(&self.core, self.writer.end.index);
        self.answer_written();
        let Writer {
            segment, file, end, ..
        } = &self.writer;
        segment.pages.synced(file.as_ref(), end.pos);
    }

    /// Answers the appends that are synced.
    pub fn answer_written(&mut self) {
        self.core
            .unsynced
            .remove(std::mem::take(&mut self.written_bytes));
        for done in self.written.drain(..) {
            done(Ok(()));
        }
    }

    /// Marks that can be written, because everything before them is synced (S5).
    pub fn due_marks(&self) -> &[MetaWrite] {
        if self.next.frames.is_empty() && !self.writer.has_unsynced {
            &self.marks
        } else {
            &[]
        }
    }

    /// The due marks are in the meta log.
    pub fn answer_marks(&mut self) {
        for mark in self.marks.drain(..) {
            (mark.done)(Ok(()));
        }
    }

    /// A step has failed. It is repeated if nothing is in doubt; otherwise the log has failed (S4).
    pub fn step_failed(&mut self, error: &Error) {
        // S6: the journal stays only for a failed log, and only that gets its frames back when it is opened again.
        let lacks_journaled = self.writer.is_journaled || self.next.is_in_journal;
        if !error.can_wait() || self.is_closing && lacks_journaled {
            self.core.fail(error.to_string());
        } else if !self.is_closing {
            if self.pause.is_none() {
                qute_env::reached("log.paused");
                self.core.set_paused(Some(error.to_string()));
            }
            self.pause = Some(Pause::after(self.pause));
            return;
        }
        self.give_up();
    }

    /// The last step has succeeded, or there was none.
    pub fn resume(&mut self) {
        if self.pause.take().is_some() {
            self.core.set_paused(None);
        }
    }

    /// Answers everything with the failure of the log, or as closed.
    pub fn give_up(&mut self) {
        let outcome = Err(self.core.failure().unwrap_or(Error::Closed));
        (self.stage, self.next.starts) = (Stage::New, None);
        let mut bytes: u64 = self.next.frames.drain(..).map(|it| it.stored_len()).sum();
        let mut done: Vec<Done> = std::mem::take(&mut self.written);
        done.append(&mut self.next.done);
        done.extend(self.marks.drain(..).map(|mark| mark.done));
        for op in self.ops.drain(..) {
            match op {
                LogOp::Append { frames, done: last } => {
                    bytes += frames.iter().map(PendingFrame::stored_len).sum::<u64>();
                    done.push(last);
                }
                LogOp::Mark(MetaWrite { done: last, .. }) | LogOp::Exclusive(_, last) => {
                    done.push(last)
                }
                LogOp::Close => self.is_closed = true,
            }
        }
        // These frames are never written: the space reserved for them is free again.
        let unwritten = self.writer.give_up_unwritten();
        self.core.disk.space.written(bytes + unwritten, 0);
        let written = std::mem::take(&mut self.written_bytes);
        self.core.unsynced.remove(bytes + written);
        for done in done {
            done(outcome.clone());
        }
    }
}

fn synced_to(core: &LogCore, end_index: u64) {
    core.synced_end.store(end_index, Ordering::Release);
}

/// The mark of the operation is synced.
fn change_files(core: &Arc<LogCore>, writer: &mut Writer, op: &ExclusiveOp) -> Result<(), Error> {
    match op {
        ExclusiveOp::Sync => Ok(()),
        ExclusiveOp::Truncate(to) => {
            qute_env::reached("log.truncation");
            writer.truncate(core, to)
        }
        ExclusiveOp::Reset {
            mark,
            plan,
            checkpoint,
        } => {
            // S1: the checkpoint exists before the log is emptied.
            let fs = core.disk.fs.as_ref();
            checkpoint::write(fs, &core.dir, mark.position.index, checkpoint)?;
            qute_env::reached("log.reset");
            writer.restart(core, plan)
        }
    }
}
