//! What all logs of a data directory share.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use qute_env::collections::HashMap;
use tokio::sync::watch;

use super::background::Background;
use super::ballast::Ballast;
use super::cache::TailBudget;
use super::error::Error;
use super::events::Events;
use super::files::FileCache;
use super::flusher::Queue;
use super::log::Log;
use super::log_core::LogCore;
use super::meta::MetaFile;
use super::meta_record::{MetaRecord, MetaState};
use super::space::DiskSpace;
use super::types::ReplicaKey;
use super::watchdog::Progress;
use crate::fs::Fs;

pub(super) struct Shared {
    pub fs: Arc<dyn Fs>,
    pub dir: PathBuf,
    pub queue: Arc<Queue>,
    pub background: Background,
    pub files: FileCache,
    pub budget: TailBudget,
    pub space: Arc<DiskSpace>,
    pub ballast: Ballast,
    /// The sum of the records in the meta log. Only the flusher changes it.
    pub meta: Mutex<MetaState>,
    pub events: Events,
    /// Bytes of all logs that wait for the disk.
    pub unsynced_bytes: Arc<AtomicU64>,
    pub progress: Progress,
    /// Segments that were rebuilt since the start.
    pub repaired_segments: AtomicU64,
    /// A log has stopped since the start because a write or sync failed (S4).
    pub has_failed_log: AtomicBool,
    /// Logs whose segments may lack what the journal has.
    pub unrestored: Mutex<BTreeSet<ReplicaKey>>,
    /// Held from an fsync of an active segment through a second handle until its failure is on record. In between, an fsync
    /// through a third one would succeed and free the journal.
    pub background_sync: Mutex<()>,
    pub logs: Mutex<HashMap<ReplicaKey, OpenedLog>>,
    /// Why the broker cannot go on with this data directory.
    pub fatal: watch::Sender<Option<String>>,
}

/// A log that was opened: what its threads share, and the handle.
#[derive(Default)]
pub(super) struct OpenedLog {
    pub core: Weak<LogCore>,
    pub handle: Weak<Log>,
}

impl Shared {
    pub(super) fn open_logs(&self) -> Vec<Arc<LogCore>> {
        let logs = self.logs.lock();
        logs.values().filter_map(|log| log.core.upgrade()).collect()
    }

    /// A write or sync of this log has failed: the journal stays, and its next opening replays it (S4).
    pub(super) fn keep_journal_for(&self, key: ReplicaKey) {
        self.has_failed_log.store(true, Ordering::Release);
        self.unrestored.lock().insert(key);
    }

    /// Writes and syncs records, for the flusher. If that is impossible, the broker cannot go on.
    ///
    /// # Errors
    /// As [`MetaFile::commit`].
    pub(super) fn write_meta(
        &self,
        meta: &mut MetaFile,
        records: &[MetaRecord],
    ) -> Result<(), Error> {
        let committed = self.ballast.spend_on(|| meta.commit(&self.meta, records));
        committed.inspect_err(|error| {
            if !error.can_wait() {
                self.stop_for(format!("the meta log cannot be written: {error}"));
            }
        })
    }

    /// Asks the broker to stop. The first reason counts.
    pub(super) fn stop_for(&self, reason: String) {
        self.fatal.send_if_modified(|fatal| {
            let is_first = fatal.is_none();
            if is_first {
                tracing::error!(reason, dir = %self.dir.display(), "the storage cannot go on");
                *fatal = Some(reason);
            }
            is_first
        });
    }
}
