//! The background thread: preallocates blocks, seals closed segments, removes purged ones.
//!
//! Nobody waits for it, and safety needs none of its work: recovery does what is left undone at a
//! stop, or does without it. A failed fsync fails its log all the same (S4): it covers every
//! dirty page of the file, and a handle that is opened later does not report the error.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use qute_env::Threshold;
use qute_env::time::monotonic;

use super::error::{At as _, Error};
use super::flusher::remove_segments;
use super::format::codec::usize_of;
use super::journal::{self, JournaledSegments};
use super::log_core::LogCore;
use super::meta_record::MetaRecord;
use super::preallocation::PIECE_BYTES;
use super::segment::{Segment, index_path};
use super::shared::Shared;
use crate::fs::{File, remove_if_there};
use crate::worker::{Next, Wakeup, Worker};

/// Failed preallocations are logged at most this often, for all logs together.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// A segment that could not be sealed keeps its file handle and its index in memory until then.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// A log that fills its segments more slowly gains nothing from spare files.
const SPARE_LIFETIME: Threshold<Duration> = Threshold::new(
    "log.spare_lifetime",
    Duration::from_secs(60),
    &[Duration::from_secs(3)],
);
/// Of one log. Retention purges all that it can at once.
const SPARES_MAX: Threshold<usize> = Threshold::new("log.spares_max", 4, &[1]);

/// The jobs of the thread.
pub(super) struct Background {
    preallocates: bool,
    inner: Mutex<Inner>,
    pub wakeup: Arc<Wakeup>,
}

#[derive(Default)]
struct Inner {
    jobs: VecDeque<Job>,
    /// Segments that could not be sealed. They are tried again at `retry_at`.
    unsealed: Vec<(Weak<LogCore>, Arc<Segment>, u64)>,
    retry_at: Option<Instant>,
    /// Files of purged segments, the oldest first.
    spares: VecDeque<Spare>,
    is_closed: bool,
}

/// The file of a purged segment, which the next segment of the same log may use: its blocks exist, so that writing into it takes
/// half the time. It has a name that the next opening of the log removes.
struct Spare {
    log: u64,
    path: PathBuf,
    until: Instant,
}

enum Job {
    Preallocate(Weak<LogCore>),
    /// Holds the log, so that it is not opened again while this thread writes to its files.
    Seal {
        core: Arc<LogCore>,
        segment: Arc<Segment>,
        flush_batch: u64,
    },
    /// Holds the log, too.
    Remove {
        core: Arc<LogCore>,
        segments: Vec<Arc<Segment>>,
    },
    RemoveSpare(PathBuf),
    FillBallast,
    SyncSegments(Arc<Mutex<JournaledSegments>>),
}

impl Background {
    pub(super) fn new(preallocates: bool) -> Self {
        Self {
            preallocates,
            inner: Mutex::new(Inner::default()),
            wakeup: Arc::default(),
        }
    }

    fn push(&self, job: Job) {
        let mut inner = self.inner.lock();
        if inner.is_closed {
            return;
        }
        // The flusher runs into blocks that come late; the other jobs have time.
        match job {
            Job::Preallocate(_) => inner.jobs.push_front(job),
            _ => inner.jobs.push_back(job),
        }
        drop(inner);
        self.wakeup.notify();
    }

    pub(super) fn preallocate(&self, core: &Arc<LogCore>) {
        if self.preallocates {
            self.push(Job::Preallocate(Arc::downgrade(core)));
        }
    }

    /// `segment` is closed; frames from now on belong to `flush_batch` or later ones.
    pub(super) fn seal(&self, core: &Arc<LogCore>, segment: Arc<Segment>, flush_batch: u64) {
        self.push(Job::Seal {
            core: Arc::clone(core),
            segment,
            flush_batch,
        });
    }

    pub(super) fn remove(&self, core: &Arc<LogCore>, segments: Vec<Arc<Segment>>) {
        if !segments.is_empty() {
            let core = Arc::clone(core);
            self.push(Job::Remove { core, segments });
        }
    }

    /// Syncs segments whose last entries were synced only with the journal.
    pub(super) fn sync_segments(&self, segments: Arc<Mutex<JournaledSegments>>) {
        self.push(Job::SyncSegments(segments));
    }

    pub(super) fn fill_ballast(&self) {
        self.push(Job::FillBallast);
    }

    /// The file that the next segment of this log may use.
    pub(super) fn take_spare(&self, core: &LogCore) -> Option<PathBuf> {
        let mut inner = self.inner.lock();
        let at = inner.spares.iter().position(|it| it.log == core.slot)?;
        inner.spares.remove(at).map(|spare| spare.path)
    }

    /// How many more spare files a log may have.
    fn spares_missing(&self, core: &LogCore) -> usize {
        let inner = self.inner.lock();
        let spares = inner.spares.iter().filter(|it| it.log == core.slot);
        SPARES_MAX.get().saturating_sub(spares.count())
    }

    fn keep_spares(&self, core: &LogCore, paths: Vec<PathBuf>) {
        let until = monotonic() + SPARE_LIFETIME.get();
        let spares = paths.into_iter().map(|path| Spare {
            log: core.slot,
            path,
            until,
        });
        self.inner.lock().spares.extend(spares);
    }

    /// The thread ends after the jobs that are queued.
    pub(super) fn close(&self) {
        self.inner.lock().is_closed = true;
        self.wakeup.notify();
    }

    /// Meanwhile, the log may be closed: its next opening does without the index.
    fn seal_later(&self, core: &Arc<LogCore>, segment: Arc<Segment>, flush_batch: u64) {
        let mut inner = self.inner.lock();
        inner
            .unsealed
            .push((Arc::downgrade(core), segment, flush_batch));
        inner
            .retry_at
            .get_or_insert_with(|| monotonic() + RETRY_AFTER);
    }

    /// The next job, or else when to look again.
    fn next(&self) -> Result<Job, Next> {
        let mut inner = self.inner.lock();
        let now = monotonic();
        if !inner.is_closed && inner.retry_at.take_if(|at| *at <= now).is_some() {
            for (core, segment, flush_batch) in std::mem::take(&mut inner.unsealed) {
                inner.jobs.extend(core.upgrade().map(|core| Job::Seal {
                    core,
                    segment,
                    flush_batch,
                }));
            }
        }
        if let Some(job) = inner.jobs.pop_front() {
            return Ok(job);
        }
        if inner.is_closed {
            return Err(Next::Done);
        }
        if let Some(spare) = inner.spares.pop_front_if(|spare| spare.until <= now) {
            return Ok(Job::RemoveSpare(spare.path));
        }
        let spare_until = inner.spares.front().map(|spare| spare.until);
        Err(Next::Idle(
            inner.retry_at.into_iter().chain(spare_until).min(),
        ))
    }
}

/// Does one job in each step, until the jobs are closed.
pub(super) struct BackgroundWorker {
    shared: Arc<Shared>,
    job: Option<Job>,
    zeros: Vec<u8>,
    warnings: WarningLimit,
}

impl Worker for BackgroundWorker {
    fn step(&mut self) -> Next {
        if let Some(job) = self.job.take() {
            self.run(job);
        }
        match self.shared.background.next() {
            Ok(job) => {
                self.job = Some(job);
                Next::Io
            }
            Err(Next::Done) => {
                // The flusher has ended. What is free is kept for the next start.
                self.shared.ballast.fill();
                Next::Done
            }
            Err(idle) => idle,
        }
    }
}

impl Drop for BackgroundWorker {
    fn drop(&mut self) {
        // Jobs hold their logs.
        self.shared.background.close();
        while self.shared.background.next().is_ok() {}
    }
}

impl BackgroundWorker {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            job: None,
            zeros: vec![0; usize_of(PIECE_BYTES)],
            warnings: WarningLimit::default(),
        }
    }

    fn run(&mut self, job: Job) {
        let shared = &self.shared;
        match job {
            Job::Preallocate(core) => {
                if let Some(core) = core.upgrade()
                    && let Err(error) = preallocate(shared, &core, &self.zeros)
                {
                    metrics::counter!("qute_storage_preallocation_failures_total").increment(1);
                    if let Some(suppressed) = self.warnings.check(monotonic()) {
                        tracing::warn!(
                            replica = %core.key, %error, suppressed,
                            "no blocks are preallocated: syncs are slower until this works again"
                        );
                    }
                }
            }
            Job::Seal {
                core,
                segment,
                flush_batch,
            } => match segment.seal(shared.fs.as_ref()) {
                // Its old frames are gone, and with them those that truncation marks void (S3).
                Ok(true) => shared.forget_marks(&core, flush_batch),
                Ok(false) => {}
                Err(error) if error.is_failed_sync() => core.fail(error.to_string()),
                Err(error) => {
                    tracing::warn!(%error, "a closed segment was not sealed; it will be tried again");
                    shared.background.seal_later(&core, segment, flush_batch);
                }
            },
            Job::Remove { core, segments } => match remove_purged(shared, &core, segments) {
                Ok(()) => {}
                Err(error) if error.is_failed_sync() => core.fail(error.to_string()),
                Err(error) => tracing::warn!(
                    %error,
                    "purged segments were not removed: the next start removes them"
                ),
            },
            Job::SyncSegments(segments) => {
                journal::sync_segments(shared, &segments);
            }
            Job::FillBallast => {
                // It must not take back what a step has just been given.
                let free = shared.space.free();
                if free.available_bytes > shared.ballast.missing_bytes() + free.reserve_bytes / 2 {
                    shared.ballast.fill();
                }
            }
            Job::RemoveSpare(path) => {
                if let Err(error) = remove_if_there(shared.fs.as_ref(), &path) {
                    tracing::warn!(%error, path = %path.display(), "a spare file was not removed");
                }
            }
        }
    }
}

/// Removes purged segments, and keeps some of their files for the next ones.
fn remove_purged(
    shared: &Shared,
    core: &LogCore,
    segments: Vec<Arc<Segment>>,
) -> Result<(), Error> {
    let fs = shared.fs.as_ref();
    let missing = shared.background.spares_missing(core);
    let mut spares = Vec::new();
    let mut removed = Vec::new();
    for segment in segments.into_iter().rev() {
        shared.files.forget(segment.id);
        segment.retire();
        let bytes = u64::from(segment.end().pos);
        let is_useful = spares.len() < missing
            && bytes >= core.segment_bytes() / 2
            && shared.space.is_ample(bytes);
        // Whoever reads a segment holds it. The next segment must not appear in its place.
        let unread = match is_useful {
            true => Arc::try_unwrap(segment),
            false => Err(segment),
        };
        match unread {
            Ok(segment) => spares.push(segment.path),
            Err(segment) => removed.push(segment),
        }
    }
    removed.reverse();
    remove_segments(fs, &core.dir, &removed, false)?;
    for path in &mut spares {
        let index = index_path(path);
        remove_if_there(fs, &index).at("remove", &index)?;
        let spare = path.with_extension("tmp");
        fs.rename(path, &spare).at("rename", path)?;
        *path = spare;
    }
    if !spares.is_empty() {
        fs.sync_dir(&core.dir).at("sync", &core.dir)?;
    }
    shared.background.keep_spares(core, spares);
    Ok(())
}

/// Limits a warning that can occur in hundreds of logs at once.
#[derive(Default)]
struct WarningLimit {
    last: Option<Instant>,
    suppressed: u64,
}

impl WarningLimit {
    /// How many warnings were suppressed since the last one; `None` if this one is, too.
    fn check(&mut self, now: Instant) -> Option<u64> {
        if self.last.is_some_and(|last| now < last + WARNING_INTERVAL) {
            self.suppressed += 1;
            return None;
        }
        self.last = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

fn preallocate(shared: &Shared, core: &LogCore, zeros: &[u8]) -> Result<(), Error> {
    let mut open: Option<(u64, Arc<dyn File>)> = None;
    while let Some((segment, path, piece)) = core.preallocation.next_piece(core.segment_bytes()) {
        let len = piece.end - piece.start;
        // S4: the disk reserve is not for zeros.
        if core.failure().is_some() || !shared.space.is_ample(len) {
            core.preallocation.piece_done(false);
            return Ok(());
        }
        let written = (|| -> Result<(), Error> {
            // A file of its own: an error of its sync must not be taken from the flusher's (S4).
            let file = match &open {
                Some((id, file)) if *id == segment => Arc::clone(file),
                _ => shared.fs.open(&path).at("open", &path)?,
            };
            let zeros = zeros.get(..usize_of(len)).unwrap_or_default();
            file.write_all_at(&mut [IoSlice::new(zeros)], piece.start)
                .at("write", &path)?;
            let _syncing = shared.background_sync.lock();
            let synced = file.sync_data().at("sync", &path);
            synced.inspect_err(|error| core.fail(error.to_string()))?;
            open = Some((segment, file));
            Ok(())
        })();
        core.preallocation.piece_done(written.is_ok());
        written?;
        shared.space.written(0, len);
        metrics::counter!("qute_storage_preallocated_bytes_total").increment(len);
    }
    Ok(())
}

impl Shared {
    /// Truncation marks of earlier flush batches are useless once no file has such frames.
    fn forget_marks(&self, core: &LogCore, flush_batch: u64) {
        let has_old_marks = self
            .meta
            .lock()
            .replicas
            .get(&core.key)
            .is_some_and(|meta| meta.marks.iter().any(|mark| mark.flush_batch < flush_batch));
        if has_old_marks {
            // Nobody waits; a closed queue means that the mark stays, harmlessly.
            let floor = vec![MetaRecord::FlushBatchMin(core.key, flush_batch)];
            let _ = self.queue.meta(floor, Box::new(|_| {}));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_limited_and_counted_in_between() {
        let mut warnings = WarningLimit::default();
        let start = monotonic();
        assert_eq!(warnings.check(start), Some(0));
        assert_eq!(warnings.check(start), None);
        assert_eq!(warnings.check(start + WARNING_INTERVAL / 2), None);
        assert_eq!(warnings.check(start + WARNING_INTERVAL), Some(2));
        assert_eq!(warnings.check(start + WARNING_INTERVAL), None);
    }
}
