//! The store of one broker: opens the data directory, starts the flusher, hands out logs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use qute_env::Threshold;
use qute_env::collections::HashMap;
use qute_env::random::random;
use qute_env::time::monotonic;
use qute_proto::ids::{BrokerId, PartitionId};
use tokio::sync::{mpsc as async_mpsc, watch};

use super::background::Background;
use super::ballast::Ballast;
use super::cache::TailBudget;
use super::data_dir::{DataDir, full_disk};
use super::error::{At as _, Error, Full};
use super::events::{Events, StorageEvent};
use super::files::FileCache;
use super::flusher::{ExclusiveOp, Flusher, LogOp, Queue, create_segment};
use super::format::header::SegmentHeader;
use super::journal::{Journal, Replay};
use super::log::Log;
use super::log_core::LogCore;
use super::meta_record::{MetaRecord, ReplicaMeta};
use super::openings::Openings;
use super::preallocation::Preallocation;
use super::recovery;
use super::replica_dir;
use super::shared::{OpenedLog, Shared};
use super::space::{DiskSpace, Reservation};
use super::startup::{OPENINGS, Startup};
use super::types::{LogConfig, ReplicaKey, VoteRecord};
use super::watchdog::Progress;
use super::workers::Workers;
use crate::fs::{Fs, RealFs};

/// How long opening a log again waits for others to drop its handle.
const DROP_DEADLINE: Duration = Duration::from_secs(1);
/// How long opening a log again waits for the threads that still write to its files.
const CLOSE_DEADLINE: Duration = Duration::from_secs(10);

const JOURNAL_SEGMENTS_MIN: Threshold<usize> =
    Threshold::new("log.journal_segments_min", 4, &[1, 2]);
const SCRUB_INTERVAL: Threshold<Duration> = Threshold::new(
    "log.scrub_interval",
    Duration::from_secs(7 * 24 * 3600),
    &[Duration::from_secs(5), Duration::from_secs(20)],
);

/// How to open a store.
#[derive(Clone)]
pub struct StoreConfig {
    /// The data directory; made when absent.
    pub dir: PathBuf,
    /// The file system.
    pub fs: Arc<dyn Fs>,
    /// Memory for the newest frames of all logs together. Default 64 MiB.
    pub tail_cache_bytes: u64,
    /// Sealed segment files kept open. Default 256.
    pub open_files_max: usize,
    /// Files synced at once. Default 4.
    pub sync_threads: usize,
    /// The disk reserve is this or 2% of the file system, whichever is smaller. Default 1 GiB.
    pub disk_reserve_bytes: u64,
    /// A pass of the flusher that has so many segments to sync, each with few bytes, syncs one journal instead. Default 4.
    pub journal_segments_min: usize,
    /// Whether blocks are written before frames need them. Default true.
    pub preallocate: bool,
    /// Every closed segment is read once in this time. Default one week.
    pub scrub_interval: Duration,
}

impl StoreConfig {
    /// The defaults on the real file system.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            fs: Arc::new(RealFs),
            tail_cache_bytes: 64 << 20,
            open_files_max: 256,
            sync_threads: 4,
            disk_reserve_bytes: 1 << 30,
            journal_segments_min: JOURNAL_SEGMENTS_MIN.get(),
            preallocate: true,
            scrub_interval: SCRUB_INTERVAL.get(),
        }
    }
}

/// Free space, for status and admission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FreeSpace {
    /// What the file system has left, without reservations.
    pub available_bytes: u64,
    /// The disk reserve, which records may not use.
    pub reserve_bytes: u64,
    /// Size of the file system.
    pub total_bytes: u64,
}

/// The storage of one broker. A clone is the same store.
#[derive(Clone)]
pub struct Store {
    handle: Arc<Handle>,
}

struct Handle {
    shared: Arc<Shared>,
    identity: BrokerId,
    openings: Openings,
    workers: Arc<Workers>,
    unknown: Vec<PathBuf>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Store({})", self.handle.shared.dir.display())
    }
}

impl Store {
    /// Opens the data directory: locks it, checks what it is, reads the meta log and counts the
    /// opening (S23). Blocks on files.
    ///
    /// # Errors
    /// One that says what to do: see [`Error`].
    pub fn open(config: StoreConfig) -> Result<Self, Error> {
        let data_dir = DataDir::open(&config.fs, &config.dir)?;
        let fs = Arc::clone(&config.fs);
        Self::open_in(config, data_dir).map_err(|(dir, error)| full_disk(fs.as_ref(), &dir, error))
    }

    fn open_in(config: StoreConfig, data_dir: DataDir) -> Result<Self, (PathBuf, Error)> {
        let dir = data_dir.path.clone();
        Self::start(config, data_dir).map_err(|error| (dir, error))
    }

    fn start(config: StoreConfig, data_dir: DataDir) -> Result<Self, Error> {
        let fs = config.fs;
        let DataDir {
            path: dir,
            identity,
            lock,
        } = data_dir;
        let space = DiskSpace::open(Arc::clone(&fs), dir.clone(), config.disk_reserve_bytes)?;
        let progress = Progress::default();
        let watchdog = Arc::clone(&progress.watchdog);
        let ballast = Ballast::open(Arc::clone(&fs), &dir, space.free(), watchdog);
        let Startup {
            meta,
            meta_file,
            openings,
            replay,
            unknown,
        } = Startup::run(&fs, &dir, identity, &ballast)?;
        space.measure();
        let shared = Arc::new(Shared {
            fs,
            dir: dir.clone(),
            queue: Arc::new(Queue::default()),
            background: Background::new(config.preallocate),
            files: FileCache::new(config.open_files_max),
            budget: TailBudget::new(config.tail_cache_bytes),
            space,
            ballast,
            meta,
            events: Events::new(),
            unsynced_bytes: Arc::default(),
            progress,
            repaired_segments: AtomicU64::new(0),
            has_failed_log: AtomicBool::new(false),
            unrestored: Mutex::new(replay.unrestored.into_keys().collect()),
            background_sync: Mutex::new(()),
            logs: Mutex::new(HashMap::default()),
            fatal: watch::Sender::new(None),
        });
        let journal = Journal::new(
            Arc::clone(&shared),
            config.journal_segments_min,
            replay.has_journal,
        );
        let flusher = Flusher::new(Arc::clone(&shared), meta_file, journal, config.sync_threads);
        let workers = Workers::start(&shared, flusher, config.scrub_interval, lock)?;
        Ok(Self {
            handle: Arc::new(Handle {
                shared,
                identity,
                openings,
                workers,
                unknown,
            }),
        })
    }

    /// The broker id, made with the data directory (S9).
    #[must_use]
    pub fn identity(&self) -> BrokerId {
        self.handle.identity
    }

    /// How often the data directory has been opened, this time included (S23). From 1.
    #[must_use]
    pub fn boot(&self) -> u64 {
        self.handle.openings.count
    }

    /// Random, drawn at this opening and synced: tells it from another with the same count (S23).
    #[must_use]
    pub fn process(&self) -> u64 {
        self.handle.openings.processes.first().copied().unwrap_or(1)
    }

    /// The ids of the openings before, the newest first.
    #[must_use]
    pub fn earlier_processes(&self) -> &[u64] {
        self.handle.openings.processes.get(1..).unwrap_or_default()
    }

    /// The data directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.handle.shared.dir
    }

    /// The replicas that the meta log lists.
    #[must_use]
    pub fn replicas(&self) -> Vec<ReplicaKey> {
        self.handle
            .shared
            .meta
            .lock()
            .replicas
            .keys()
            .copied()
            .collect()
    }

    /// Whether the directory of this replica is known not to exist. Blocks on files.
    #[must_use]
    pub fn is_dir_missing(&self, key: &ReplicaKey) -> bool {
        matches!(self.shared().fs.exists(&self.replica_dir(key)), Ok(false))
    }

    /// Directories found at the start that belong to no listed replica: kept (S22).
    #[must_use]
    pub fn unknown_dirs(&self) -> &[PathBuf] {
        &self.handle.unknown
    }

    /// The reports about single replicas, from the start on. There is one receiver: the first call
    /// returns it.
    #[must_use]
    pub fn events(&self) -> Option<async_mpsc::UnboundedReceiver<StorageEvent>> {
        self.handle.shared.events.take_receiver()
    }

    /// Becomes `Some` when the broker cannot go on with this data directory: the flusher hangs or
    /// has ended, or the meta log cannot be written.
    #[must_use]
    pub fn watch_fatal(&self) -> watch::Receiver<Option<String>> {
        self.handle.shared.fatal.subscribe()
    }

    /// Free space.
    #[must_use]
    pub fn free_space(&self) -> FreeSpace {
        self.handle.shared.space.free()
    }

    /// Damaged segments that were rebuilt with entries of other replicas since the start.
    #[must_use]
    pub fn repaired_segments(&self) -> u64 {
        self.handle.shared.repaired_segments.load(Ordering::Relaxed)
    }

    /// Memory that cached frames take.
    #[must_use]
    pub fn cached_bytes(&self) -> u64 {
        self.handle.shared.budget.used()
    }

    /// S4: reserves space, or refuses.
    ///
    /// # Errors
    /// [`Full`] when the disk reserve would be used.
    pub fn reserve(&self, bytes: u64) -> Result<Reservation, Full> {
        self.handle.shared.space.reserve(bytes)
    }

    /// Saves a small named value, synced when this returns. Blocks.
    ///
    /// # Errors
    /// When the meta log cannot be written (S4: final).
    pub fn put_blob(&self, name: &str, bytes: Bytes) -> Result<(), Error> {
        if name == OPENINGS {
            return Err(Error::Config(format!("the name {name} is taken")));
        }
        self.meta(vec![MetaRecord::Blob(name.to_owned(), bytes)])
    }

    /// A value saved before.
    #[must_use]
    pub fn get_blob(&self, name: &str) -> Option<Bytes> {
        self.handle.shared.meta.lock().blobs.get(name).cloned()
    }

    /// Raises the terms of replicas that are not open, as if they had stood for election since. Synced when this returns.
    /// Blocks.
    ///
    /// # Errors
    /// When the meta log cannot be written (S4: final).
    pub fn raise_terms(&self, replicas: &[ReplicaKey], by: u64) -> Result<(), Error> {
        let raised = |key: &ReplicaKey| {
            let meta = self.handle.shared.meta.lock();
            let known = meta.replicas.get(key).and_then(|it| it.vote);
            let vote = VoteRecord {
                term: known.map_or(0, |vote| vote.term).saturating_add(by),
                voted_for: Some(key.replica.0),
                committed: false,
            };
            MetaRecord::Vote(*key, vote)
        };
        self.meta(replicas.iter().map(raised).collect())
    }

    pub(super) fn replica_meta(&self, key: ReplicaKey) -> Result<ReplicaMeta, Error> {
        let meta = self.handle.shared.meta.lock().replicas.get(&key).cloned();
        meta.ok_or(Error::UnknownReplica { replica: key })
    }

    pub(super) fn meta(&self, records: Vec<MetaRecord>) -> Result<(), Error> {
        if records.is_empty() {
            // The flusher answers only after a write.
            return Ok(());
        }
        let submit = |done| self.shared().queue.meta(records, done);
        self.handle.workers.wait_done(submit)
    }

    pub(super) fn shared(&self) -> &Arc<Shared> {
        &self.handle.shared
    }

    pub(super) fn replica_dir(&self, key: &ReplicaKey) -> PathBuf {
        replica_dir::path(&DataDir::topics(&self.handle.shared.dir), key)
    }

    /// Makes a new, empty log and opens it. Blocks on files.
    ///
    /// # Errors
    /// When the replica exists or once existed here (S9), and what the file system reports.
    pub fn create_log(&self, key: ReplicaKey, config: LogConfig) -> Result<Arc<Log>, Error> {
        check_config(&config)?;
        let shared = &self.handle.shared;
        {
            let meta = shared.meta.lock();
            if meta.replicas.contains_key(&key) {
                return Err(Error::Conflict {
                    replica: key,
                    reason: "it exists",
                });
            }
            if meta.removed.contains(&key) {
                return Err(Error::Removed(key));
            }
        }
        let fs = shared.fs.as_ref();
        let topics = DataDir::topics(&shared.dir);
        let topic = topics.join(key.partition.topic.to_string());
        let dir = self.replica_dir(&key);
        replica_dir::make_dir(fs, &topic)?;
        replica_dir::make_dir(fs, &dir)?;
        replica_dir::clear_unlisted(fs, &dir, key)?;
        create_segment(
            fs,
            &dir,
            SegmentHeader {
                replica: key.replica.0,
                base_index: 0,
                base_offset: 0,
                nonce: random(),
                flush_batch_min: 1,
                prev_term: 0,
                prev_time_ms: 0,
                prev_link: 0,
            },
            None,
        )?;
        fs.sync_dir(&topic).at("sync", &topic)?;
        fs.sync_dir(&topics).at("sync", &topics)?;
        // S6: listed only once its directory is there for good.
        self.meta(vec![MetaRecord::ReplicaAdded(key)])?;
        self.open_log(key, config)
    }

    /// Opens a listed log: recovery included, so it may read up to a segment. Blocks on files.
    ///
    /// A log that has failed can be opened again once its handle is dropped (S4): the last flush
    /// batch is read back, written again and synced before anything of it counts.
    ///
    /// # Errors
    /// [`Error::Damaged`] when files are damaged or missing (S1, S2, S6, S7), and what the file
    /// system reports.
    pub fn open_log(&self, key: ReplicaKey, config: LogConfig) -> Result<Arc<Log>, Error> {
        check_config(&config)?;
        let shared = &self.handle.shared;
        self.wait_closed(&key)?;
        self.restore_from_journal(key)?;
        let meta = self.replica_meta(key)?;
        let dir = self.replica_dir(&key);
        let note = |record| self.meta(vec![record]);
        let is_unclear = shared.has_failed_log.load(Ordering::Acquire);
        let recovered = recovery::recover(shared.fs.as_ref(), key, &dir, &meta, is_unclear, &note)
            .map_err(|error| error.of_replica(key))
            .inspect_err(|error| {
                if matches!(error, Error::Damaged { .. }) {
                    metrics::counter!("qute_storage_damaged_at_opening_total").increment(1);
                }
            })?;
        let preallocation = Preallocation::new(
            recovered.writer.segment.id,
            recovered.writer.segment.path.clone(),
            u64::from(recovered.writer.end.pos),
            recovered.active_len,
        );
        let core = Arc::new(LogCore::new(
            key,
            dir,
            Arc::clone(shared),
            config,
            recovered.state,
            preallocation,
        ));
        let log = Log::new(Arc::clone(&core), recovered.checkpoints);
        let mut logs = self.handle.shared.logs.lock();
        let open = logs.entry(key).or_default();
        if open.core.strong_count() > 0 {
            return Err(Error::Conflict {
                replica: key,
                reason: "it is open",
            });
        }
        shared.queue.open(Arc::clone(&core), recovered.writer)?;
        *open = OpenedLog {
            core: Arc::downgrade(&core),
            handle: Arc::downgrade(&log),
        };
        Ok(log)
    }

    /// Gives a closed log what only the journal has synced, if it may lack that (S4).
    pub(super) fn restore_from_journal(&self, key: ReplicaKey) -> Result<(), Error> {
        let shared = &self.handle.shared;
        if !shared.unrestored.lock().contains(&key) {
            return Ok(());
        }
        let meta = shared.meta.lock().clone();
        let restore = || {
            let mut replay = Replay::run(shared.fs.as_ref(), &shared.dir, &meta, Some(key))?;
            replay.marks.extend(replay.progress(&meta));
            replay.unrestored.remove(&key).map_or(Ok(replay.marks), Err)
        };
        // Records wait for space. Without the cluster's own log, no topic could be deleted to make it.
        self.meta(match key.partition == PartitionId::CLUSTER {
            true => shared.ballast.spend_on(restore)?,
            false => restore()?,
        })?;
        shared.unrestored.lock().remove(&key);
        Ok(())
    }

    /// The flusher and the background thread may still write to the files of a log whose handle was
    /// dropped. Waits until they have let it go.
    pub(super) fn wait_closed(&self, key: &ReplicaKey) -> Result<(), Error> {
        let since = monotonic();
        let mut can_wait = true;
        loop {
            let (core, deadline) = match self.handle.shared.logs.lock().get(key) {
                Some(open) if open.handle.strong_count() > 0 => {
                    (open.core.upgrade(), DROP_DEADLINE)
                }
                Some(open) => (open.core.upgrade(), CLOSE_DEADLINE),
                None => (None, CLOSE_DEADLINE),
            };
            let Some(core) = core else {
                return Ok(());
            };
            if !can_wait || monotonic() - since > deadline {
                return Err(Error::Conflict {
                    replica: *key,
                    reason: "it is open",
                });
            }
            drop(core);
            can_wait = self.handle.workers.wait_briefly();
        }
    }

    /// Removes a log for good: its id is spent (S9). Blocks on files. An open handle of it fails
    /// from now on. Files that are not ours stay (S22).
    ///
    /// # Errors
    /// When it is not listed, and what the file system reports; the removal is then finished at the
    /// next start.
    pub fn delete_log(&self, key: ReplicaKey) -> Result<(), Error> {
        let shared = &self.handle.shared;
        if !shared.meta.lock().replicas.contains_key(&key) {
            return Err(Error::UnknownReplica { replica: key });
        }
        let open = self.handle.shared.logs.lock().remove(&key);
        if let Some(core) = open.and_then(|open| open.core.upgrade()) {
            core.retire();
            // The answer is that the log has stopped. Afterwards, the flusher does not write to it.
            let _ = self.handle.workers.wait_done(|done| {
                shared
                    .queue
                    .log(&core, LogOp::Exclusive(ExclusiveOp::Sync, done))
            });
        }
        self.meta(vec![MetaRecord::ReplicaRemoved(key)])?;
        replica_dir::remove(shared.fs.as_ref(), &self.replica_dir(&key))
    }

    /// Syncs everything, stops the threads and unlocks the directory. Later calls fail with
    /// [`Error::Closed`].
    ///
    /// # Cancel safety
    /// A dropped future does not stop the shutdown.
    pub async fn shutdown(&self) {
        self.handle.workers.shutdown().await;
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.workers.stop();
    }
}

fn check_config(config: &LogConfig) -> Result<(), Error> {
    let allowed = LogConfig::SEGMENT_BYTES_MIN..=LogConfig::SEGMENT_BYTES_MAX;
    if allowed.contains(&config.segment_bytes) {
        return Ok(());
    }
    Err(Error::Config(format!(
        "segment_bytes is {}, allowed are {} to {}",
        config.segment_bytes,
        allowed.start(),
        allowed.end()
    )))
}
