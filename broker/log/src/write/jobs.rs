//! The work that the write path leaves to the background thread, and the spare files that it gets back.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use qute_env::Threshold;
use qute_env::time::monotonic;

use super::journaled_segments::JournaledSegments;
use crate::log::core::LogCore;
use crate::segment::file::Segment;
use crate::worker::{Next, Wakeup};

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

pub(crate) struct Jobs {
    pub(super) preallocates: bool,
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

pub(crate) enum Job {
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

impl Jobs {
    pub(crate) fn new(preallocates: bool) -> Self {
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

    pub(crate) fn preallocate(&self, core: &Arc<LogCore>) {
        if self.preallocates {
            self.push(Job::Preallocate(Arc::downgrade(core)));
        }
    }

    /// `segment` is closed; frames from now on belong to `flush_batch` or later ones.
    pub(crate) fn seal(&self, core: &Arc<LogCore>, segment: Arc<Segment>, flush_batch: u64) {
        self.push(Job::Seal {
            core: Arc::clone(core),
            segment,
            flush_batch,
        });
    }

    pub(crate) fn remove(&self, core: &Arc<LogCore>, segments: Vec<Arc<Segment>>) {
        if !segments.is_empty() {
            let core = Arc::clone(core);
            self.push(Job::Remove { core, segments });
        }
    }

    /// Syncs segments whose last entries were synced only with the journal.
    pub(crate) fn sync_segments(&self, segments: Arc<Mutex<JournaledSegments>>) {
        self.push(Job::SyncSegments(segments));
    }

    pub(crate) fn fill_ballast(&self) {
        self.push(Job::FillBallast);
    }

    /// The file that the next segment of this log may use.
    pub(crate) fn take_spare(&self, core: &LogCore) -> Option<PathBuf> {
        let mut inner = self.inner.lock();
        let at = inner.spares.iter().position(|it| it.log == core.slot)?;
        inner.spares.remove(at).map(|spare| spare.path)
    }

    /// How many more spare files a log may have.
    pub(crate) fn spares_missing(&self, core: &LogCore) -> usize {
        let inner = self.inner.lock();
        let spares = inner.spares.iter().filter(|it| it.log == core.slot);
        SPARES_MAX.get().saturating_sub(spares.count())
    }

    pub(crate) fn keep_spares(&self, core: &LogCore, paths: Vec<PathBuf>) {
        let until = monotonic() + SPARE_LIFETIME.get();
        let spares = paths.into_iter().map(|path| Spare {
            log: core.slot,
            path,
            until,
        });
        self.inner.lock().spares.extend(spares);
    }

    /// The thread ends after the jobs that are queued.
    pub(crate) fn close(&self) {
        self.inner.lock().is_closed = true;
        self.wakeup.notify();
    }

    /// Meanwhile, the log may be closed: its next opening does without the index.
    pub(crate) fn seal_later(&self, core: &Arc<LogCore>, segment: Arc<Segment>, flush_batch: u64) {
        let mut inner = self.inner.lock();
        inner
            .unsealed
            .push((Arc::downgrade(core), segment, flush_batch));
        inner
            .retry_at
            .get_or_insert_with(|| monotonic() + RETRY_AFTER);
    }

    /// The next job, or else when to look again.
    pub(crate) fn next(&self) -> Result<Job, Next> {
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
