//! What can be done with a log that does not open: repair it from another replica, or accept a loss.

use qute_proto::partition::TERMS_PER_RECOVERY;

use super::Store;
use super::stopped::StoppedLog;
use crate::error::Error;
use crate::format::meta_record::MetaRecord;
use crate::log::recovery::{damage, loss};
use crate::log::repair::Repair;
use crate::types::ReplicaKey;

impl Store {
    /// Begins to rebuild the first damaged segment of a log that is closed. `None`: entries of other replicas would not
    /// help. Blocks on files.
    ///
    /// # Errors
    /// What the file system reports.
    pub fn begin_repair(&self, key: ReplicaKey) -> Result<Option<Repair>, Error> {
        let disk = &self.handle.disk;
        let meta = self.replica_meta(key)?;
        if meta.is_incomplete {
            return Ok(None);
        }
        let dir = self.replica_dir(&key);
        let plan = damage::first(disk.fs.as_ref(), key, &dir, &meta)?;
        let is_void = |index, flush_batch| meta.is_void(index, flush_batch);
        plan.map(|plan| Repair::begin(disk, key, plan, &is_void))
            .transpose()
    }

    /// Reads a closed log that may have lost its end with the journal. `None`: it has not, or it has other damage, too. Blocks on
    /// files.
    ///
    /// # Errors
    /// What the file system reports.
    pub fn read_incomplete(&self, key: ReplicaKey) -> Result<Option<StoppedLog>, Error> {
        let (fs, dir) = (self.handle.disk.fs.as_ref(), self.replica_dir(&key));
        let meta = self.replica_meta(key)?;
        if !meta.is_incomplete || damage::first(fs, key, &dir, &meta)?.is_some() {
            return Ok(None);
        }
        StoppedLog::read(fs, key, &dir, &meta).map(Some)
    }

    /// Lets these logs be opened although they may have lost their ends with the journal. Nothing is truncated. Synced when this
    /// returns. Blocks.
    ///
    /// # Errors
    /// When the meta log cannot be written (S4: final).
    pub fn accept_log_ends(&self, replicas: &[ReplicaKey]) -> Result<(), Error> {
        self.meta(
            replicas
                .iter()
                .copied()
                .map(MetaRecord::EndAccepted)
                .collect(),
        )
    }

    /// Truncates the active segment of a closed log at its first damage, and accepts that as the end of the log. Returns the log
    /// end offset. It can be repeated. Blocks on files.
    ///
    /// # Errors
    /// [`Error::Damaged`] if the log would not open all the same (a header, a closed segment, no checkpoint left), and what the
    /// file system reports.
    pub fn truncate_at_damage(&self, key: ReplicaKey) -> Result<u64, Error> {
        let (fs, dir) = (self.handle.disk.fs.as_ref(), self.replica_dir(&key));
        self.wait_closed(&key)?;
        self.restore_from_journal(key)?;
        let meta = self.replica_meta(key)?;
        // S38: the terms of later entries show the loss.
        self.raise_terms(&[key], TERMS_PER_RECOVERY)?;
        loss::truncate_at_damage(fs, key, &dir, &meta, &|records| self.meta(records))
    }
}
