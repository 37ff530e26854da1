//! The flusher: the one thread that writes segments and the meta log, for all logs of a data
//! directory. It owns their writers.
//!
//! ```text
//!  take what is queued -> each log: write its next frames -> meta log: votes of logs whose data are synced
//!     -> sync the files, several at once, or the journal -> answer appends -> meta log: the other votes and marks
//! ```
//!
//! | file | holds |
//! | --- | --- |
//! | `queue` | the operations that other threads submit |
//! | `open_log` | what waits for one log |
//! | `writer`, `write_buffers` | writing into the active segment, and starting the next one |
//! | `sync_pool` | threads that sync several files at once |
//!
//! Invariants:
//! - Operations of a log complete in the order in which they were submitted.
//! - A vote or mark is written after the log's data before it is synced (S5, S1).
//! - A flush batch is written after the one before it is synced (S2).
//! - **A step that fails is repeated only if nothing is in doubt**: no file handle or no space was
//!   left, and nothing of the step was synced or answered. After any other failure the log answers
//!   everything with an error until it is opened again (S4).

mod open_log;
mod queue;
mod sync_pool;
mod write_buffers;
mod writer;

use std::collections::{BTreeSet, HashMap};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use open_log::{OpenLog, Pause};
use queue::Op;
use sync_pool::SyncPool;
use write_buffers::WriteBuffers;

use super::error::Error;
use super::journal::{JOURNALED_BYTES_MAX, Journal};
use super::meta::MetaFile;
use super::shared::Shared;

pub(super) use queue::{Done, ExclusiveOp, LogOp, MetaWrite, Queue};
pub(super) use writer::{PendingFrame, Truncation, Writer, create_segment, remove_segments};

/// Logs of memory durability are synced, and commit marks written, this often.
const BACKGROUND_SYNC_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Flusher {
    shared: Arc<Shared>,
    meta: MetaFile,
    /// Records of no log that are not written yet.
    records: Vec<MetaWrite>,
    /// `records` wait until then.
    records_pause: Option<Pause>,
    logs: HashMap<u64, OpenLog>,
    /// Logs with something to do.
    busy: BTreeSet<u64>,
    /// Logs of memory durability with written frames that are not synced.
    unsynced: BTreeSet<u64>,
    last_background_sync: Instant,
    sync_pool: SyncPool,
    journal: Journal,
    buffers: WriteBuffers,
}

/// The flusher's thread. If it ends early, nothing is answered any more: the broker has to stop.
pub(super) fn run(flusher: Flusher) {
    let shared = Arc::clone(&flusher.shared);
    if catch_unwind(AssertUnwindSafe(|| flusher.run())).is_err() {
        shared.stop_for("the thread that writes the data directory has ended".into());
        shared.queue.close();
        // Whoever waits for one of these gets an error as soon as it is dropped.
        drop(shared.queue.take(|_| Some(Instant::now())));
    }
}

impl Flusher {
    pub(super) fn new(
        shared: Arc<Shared>,
        meta: MetaFile,
        journal: Journal,
        sync_threads: usize,
    ) -> Self {
        Self {
            shared,
            meta,
            records: Vec::new(),
            records_pause: None,
            logs: HashMap::new(),
            busy: BTreeSet::new(),
            unsynced: BTreeSet::new(),
            last_background_sync: Instant::now(),
            sync_pool: SyncPool::new(sync_threads),
            journal,
            buffers: WriteBuffers::default(),
        }
    }

    /// Runs until the queue is closed and empty.
    fn run(mut self) {
        let queue = Arc::clone(&self.shared.queue);
        loop {
            let (ops, is_closed) = queue.take(|has_commits| self.next_pass(has_commits));
            let is_last = is_closed && ops.is_empty() && self.busy.is_empty();
            for op in ops {
                self.accept(op);
            }
            if is_closed {
                // From now on, what cannot be written is given up instead of repeated.
                self.logs.values_mut().for_each(OpenLog::begin_close);
                self.records_pause = None;
            }
            let is_due = is_last || self.last_background_sync.elapsed() >= BACKGROUND_SYNC_INTERVAL;
            if is_due {
                self.last_background_sync = Instant::now();
            }
            self.shared.progress.begin();
            let has_synced = self.pass(is_due, is_closed);
            self.shared.progress.end(has_synced);
            if is_last {
                self.journal.close();
                return;
            }
        }
    }

    /// When there is something to do, if nothing is submitted before.
    fn next_pass(&self, has_commits: bool) -> Option<Instant> {
        let has_background_work = has_commits || !self.unsynced.is_empty();
        let records = match self.records_pause {
            Some(pause) => Some(pause.until),
            None => (!self.records.is_empty()).then(Instant::now),
        };
        let logs = self.busy.iter().filter_map(|slot| self.logs.get(slot));
        logs.map(|log| log.paused_until().unwrap_or_else(Instant::now))
            .chain(records)
            .chain(
                has_background_work.then(|| self.last_background_sync + BACKGROUND_SYNC_INTERVAL),
            )
            .min()
    }

    fn accept(&mut self, op: Op) {
        match op {
            Op::Open(core, writer) => {
                self.logs.insert(core.slot, OpenLog::new(core, *writer));
            }
            Op::Log(slot, op) => match self.logs.get_mut(&slot) {
                Some(log) => {
                    log.push(op);
                    self.busy.insert(slot);
                }
                None => op.refuse(&Error::Closed),
            },
            Op::Meta(records) => self.records.push(records),
        }
    }

    /// Lets every log do what it can, with one sync for all of them.
    /// Returns whether it has synced segments.
    fn pass(&mut self, is_due: bool, is_closed: bool) -> bool {
        self.journal.begin_pass();
        let now = Instant::now();
        let is_ready = |log: &OpenLog| log.paused_until().is_none_or(|until| until <= now);
        let mut ready: Vec<u64> = self.busy.iter().copied().collect();
        ready.retain(|slot| self.logs.get(slot).is_some_and(is_ready));

        let mut syncing = BTreeSet::new();
        for slot in &ready {
            if self.advance(*slot) {
                syncing.insert(*slot);
            }
            self.shared.progress.step();
        }
        // A vote waits for the data of its own log only. After the loss of a broker, many logs vote while others write.
        self.write_records(&ready, false, is_closed);
        let has_synced = self.sync(&ready, syncing, is_due);
        for slot in &ready {
            if let Some(log) = self.logs.get_mut(slot) {
                match log.core.check() {
                    Ok(()) => log.answer_written(),
                    Err(_) => log.give_up(),
                }
            }
        }
        self.write_records(&ready, is_due, is_closed);

        for slot in ready {
            let Some(log) = self.logs.get_mut(&slot) else {
                continue;
            };
            if log.paused_until().is_some_and(|until| until <= now) {
                log.resume();
            }
            if log.is_idle() {
                self.busy.remove(&slot);
            }
            if log.is_closed {
                self.unsynced.remove(&slot);
                self.logs.remove(&slot);
            }
        }
        has_synced
    }

    /// Lets a log write. What is too much for the journal is synced while others write: returns whether that has begun.
    fn advance(&mut self, slot: u64) -> bool {
        let Some(log) = self.logs.get_mut(&slot) else {
            return false;
        };
        if let Err(error) = log.advance(&mut self.meta, &mut self.buffers) {
            log.step_failed(&error);
        }
        let (_, bytes) = log.writer.unsynced();
        // A log that loses its end with the journal has to know whether there are other members.
        let skips_journal = bytes > JOURNALED_BYTES_MAX || log.writer.has_membership;
        let begins = skips_journal && log.needs_sync() && log.core.check().is_ok();
        if begins {
            let file = Arc::clone(&log.writer.file);
            self.sync_pool.start(slot, file, true);
        }
        begins
    }

    /// Syncs what somebody waits for; everything, if it is time. The files of `syncing` are being synced already.
    fn sync(&mut self, ready: &[u64], syncing: BTreeSet<u64>, is_due: bool) -> bool {
        let mut slots = BTreeSet::new();
        for slot in ready {
            if let Some(log) = self.logs.get(slot) {
                if log.needs_sync() {
                    slots.insert(*slot);
                } else if log.writer.has_unsynced {
                    self.unsynced.insert(*slot);
                }
            }
        }
        if is_due {
            slots.append(&mut self.unsynced);
        }
        slots.retain(|slot| {
            let log = self.logs.get(slot);
            !syncing.contains(slot)
                && log.is_some_and(|log| log.writer.has_unsynced && log.core.check().is_ok())
        });
        let started = Instant::now();
        let mut syncs = syncing.len();
        if !slots.is_empty() && !self.sync_journal(&slots) {
            syncs += slots.len();
            for slot in &slots {
                if let Some(log) = self.logs.get(slot) {
                    let file = Arc::clone(&log.writer.file);
                    self.sync_pool.start(*slot, file, false);
                }
            }
        }
        let (logs, progress, journal) = (&mut self.logs, &self.shared.progress, &self.journal);
        self.sync_pool.finish(|slot, result| {
            progress.step();
            let Some(log) = logs.get_mut(&slot) else {
                return;
            };
            match result {
                Ok(()) => {
                    journal.segment_synced(log.writer.segment.id);
                    log.synced();
                    log.answer_written();
                }
                // S4: never repeated, because the kernel has forgotten the pages.
                Err(error) => log
                    .core
                    .fail(format!("sync of the active segment: {error}")),
            }
        });
        if syncs == 0 && slots.is_empty() {
            return false;
        }
        metrics::histogram!("qute_storage_sync_seconds").record(started.elapsed().as_secs_f64());
        metrics::counter!("qute_storage_syncs_total").increment(syncs as u64);
        true
    }

    /// Syncs the journal in place of the segments of these logs, if that is quicker. Returns whether it did.
    fn sync_journal(&mut self, slots: &BTreeSet<u64>) -> bool {
        let logs = || slots.iter().filter_map(|slot| self.logs.get(slot));
        let bytes = logs().map(|log| u64::from(log.writer.unsynced().1)).sum();
        if !self.journal.is_useful(slots.len(), bytes) {
            return false;
        }
        let added = logs().try_for_each(|log| self.journal.add(&log.core, &log.writer));
        match added.and_then(|()| self.journal.commit()) {
            Ok(true) => {}
            Ok(false) => return false,
            Err(error) => {
                self.journal.abandon();
                tracing::warn!(%error, "the journal cannot be written: every segment is synced until the next start");
                return false;
            }
        }
        for slot in slots {
            if let Some(log) = self.logs.get_mut(slot) {
                log.journaled();
                log.answer_written();
            }
        }
        true
    }

    /// Writes and syncs votes and other marks of logs whose data are synced, then answers them.
    fn write_records(&mut self, ready: &[u64], is_due: bool, is_closed: bool) {
        let mut waiting: Vec<u64> = Vec::new();
        let mut records = Vec::new();
        for slot in ready {
            let marks = self.logs.get(slot).map_or(&[][..], OpenLog::due_marks);
            if !marks.is_empty() {
                waiting.push(*slot);
                records.extend(marks.iter().flat_map(|mark| mark.records.iter().cloned()));
            }
        }
        let is_ready = self
            .records_pause
            .is_none_or(|pause| pause.until <= Instant::now());
        if is_ready {
            let of_no_log = self
                .records
                .iter()
                .flat_map(|it| it.records.iter().cloned());
            records.extend(of_no_log);
        }
        if records.is_empty() {
            if is_ready {
                // The log whose records had to wait may have been closed.
                self.records_pause = None;
            }
            if is_due {
                let commits = self.shared.queue.take_commits();
                if !commits.is_empty() {
                    self.meta.note(&self.shared.meta, &commits);
                }
            }
            return;
        }
        let mut all = self.shared.queue.take_commits();
        all.append(&mut records);
        let outcome = self.shared.write_meta(&mut self.meta, &all);
        for slot in waiting {
            if let Some(log) = self.logs.get_mut(&slot) {
                match &outcome {
                    Ok(()) => log.answer_marks(),
                    Err(error) => log.step_failed(error),
                }
            }
        }
        match &outcome {
            Err(error) if is_ready && error.can_wait() && !is_closed => {
                self.records_pause = Some(Pause::after(self.records_pause));
            }
            _ if is_ready => {
                self.records_pause = None;
                for waiting in self.records.drain(..) {
                    (waiting.done)(outcome.clone());
                }
            }
            _ => {}
        }
    }
}
