//! Copies the logs of topics into an archive.
//!
//! ```text
//! a round:  take the backup -> read the ends -> describe -> upload and commit up to the ends -> describe -> store the backup
//! ```
//!
//! - The log is the buffer: batches are read only for an upload that follows at once.
//! - The archive alone says where to go on. The group only holds retention back, so it commits after the upload.
//! - A backup is older than the ends that are archived before it is stored, so none of its positions is beyond them.
//!
//! `round.rs` schedules the work, `topic.rs` checks and describes a topic, and `partition.rs` creates the objects.

mod partition;
mod round;
mod topic;

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use qute_client::Client;
use tokio::sync::Semaphore;

use crate::error::Result;
use crate::store::Archive;

/// The group that an archiver commits as, unless it is given another.
pub const GROUP: &str = "qute-archive";
const OBJECT_BYTES_MAX: u64 = 16 << 20;
const EVERY_MIN: Duration = Duration::from_millis(10);
const EVERY_MAX: Duration = Duration::from_secs(365 * 86_400);

type OfText<T> = Box<dyn Fn(&str) -> T + Send + Sync>;
type TakeBackup = Box<dyn Fn() -> BoxFuture<'static, Result<Vec<u8>, String>> + Send + Sync>;

/// What an [`Archiver`] has done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The records that it has uploaded. Those of another archiver do not count, nor does an upload whose answer was lost.
    pub records: u64,
    /// Their size as batches.
    pub bytes: u64,
    /// The objects that hold them.
    pub objects: u64,
    /// The records that were not archived when it last looked at the logs.
    pub pending_records: u64,
    /// The records that it has left out by [`Archiver::allow_gaps`].
    pub lost_records: u64,
    /// Failed attempts.
    pub failures: u64,
    /// All records that were stored before this time are archived. In Unix milliseconds.
    pub complete_ms: Option<u64>,
    /// The time of the last backup that it has stored.
    pub backup_ms: Option<u64>,
}

/// Archives topics. Any number of archivers can work on the same topics and archive.
pub struct Archiver {
    client: Client,
    archive: Archive,
    topics: BTreeSet<String>,
    matches: Option<OfText<bool>>,
    group: String,
    every: Duration,
    allow_gaps: bool,
    object_bytes: u64,
    backup: Option<TakeBackup>,
    warn: OfText<()>,
    warned: Mutex<BTreeSet<String>>,
    status: Mutex<Status>,
    /// One partition is read at a time. Concurrent reads end together, and the store would be idle until then.
    reading: Semaphore,
}

impl Archiver {
    /// An archiver of these topics.
    pub fn new(
        client: &Client,
        archive: Archive,
        topics: impl IntoIterator<Item: Into<String>>,
    ) -> Self {
        Self {
            client: client.clone(),
            archive,
            topics: topics.into_iter().map(Into::into).collect(),
            matches: None,
            group: GROUP.to_owned(),
            every: Duration::from_secs(300),
            allow_gaps: false,
            object_bytes: OBJECT_BYTES_MAX,
            backup: None,
            warn: Box::new(|warning| tracing::warn!("{warning}")),
            warned: Mutex::default(),
            status: Mutex::default(),
            reading: Semaphore::new(1),
        }
    }

    /// Also archives the present and future topics whose names match, except the snapshots of tables and the state of mirrors.
    #[must_use]
    pub fn matching(mut self, matches: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        self.matches = Some(Box::new(matches));
        self
    }

    /// The group that retention waits for. Each archive of a topic needs its own.
    #[must_use]
    pub fn group(mut self, group: impl Into<String>) -> Self {
        self.group = group.into();
        self
    }

    /// How often new records are archived: between 10 ms and a year. Default: 5 minutes.
    #[must_use]
    pub fn every(mut self, interval: Duration) -> Self {
        self.every = interval.clamp(EVERY_MIN, EVERY_MAX);
        self
    }

    /// Accepts topics whose retention does not wait, and goes on with a warning if records are deleted before they are archived.
    #[must_use]
    pub fn allow_gaps(mut self, allowed: bool) -> Self {
        self.allow_gaps = allowed;
        self
    }

    /// An object ends with the batch that reaches this size. Default and maximum: 16 MiB.
    #[must_use]
    pub fn object_bytes(mut self, bytes: u64) -> Self {
        self.object_bytes = bytes.clamp(1, OBJECT_BYTES_MAX);
        self
    }

    /// Gets the warnings, which otherwise go to `tracing`.
    #[must_use]
    pub fn on_warning(mut self, warn: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.warn = Box::new(warn);
        self
    }

    /// Stores the result of `take` with each round.
    #[doc(hidden)]
    #[must_use]
    pub fn backup<F>(mut self, take: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Vec<u8>, String>> + Send + 'static,
    {
        self.backup = Some(Box::new(move || Box::pin(take())));
        self
    }

    /// What it has done so far. It can be called while the archiver runs.
    #[must_use]
    pub fn status(&self) -> Status {
        *self.status.lock()
    }

    /// Archives until it is dropped. Once it has reached the store, it waits out every outage of the store or the cluster.
    ///
    /// # Errors
    /// The store fails at the start; a right or a topic is missing; an object is damaged;
    /// [`Refused`](crate::ErrorKind::Refused) if retention does not wait, or a log lacks records or differs from the archive.
    ///
    /// # Cancel safety
    /// Safe: the next run goes on at the end of the archive.
    pub async fn run(&self) -> Result<()> {
        round::run(self, false).await
    }

    /// As [`Archiver::run`], but returns once the records are archived that the topics have now.
    ///
    /// # Errors
    /// As [`Archiver::run`].
    pub async fn run_to_end(&self) -> Result<()> {
        round::run(self, true).await
    }

    fn warn_once(&self, warning: String) {
        if self.warned.lock().insert(warning.clone()) {
            (self.warn)(&warning);
        }
    }
}

impl fmt::Debug for Archiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Archiver");
        fields
            .field("archive", &self.archive)
            .field("topics", &self.topics)
            .finish_non_exhaustive()
    }
}
