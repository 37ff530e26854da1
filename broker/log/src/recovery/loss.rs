//! Lets a closed log go on without entries that no other replica can give back.
//!
//! The log then votes as though it had never acknowledged them. The caller has to know that nobody else has them, or an operator
//! has to accept the loss.

use super::{damage, damaged, drop_ended, list, read_headers, scan, sealed};
use crate::checkpoint;
use crate::error::{At as _, Error};
use crate::meta_record::{MetaRecord, TruncationMark};
use crate::stopped::StoppedLog;
use crate::store::Store;
use crate::types::ReplicaKey;

impl Store {
    /// Reads a closed log that may have lost its end with the journal. `None`: it has not, or it has other damage, too. Blocks on
    /// files.
    ///
    /// # Errors
    /// What the file system reports.
    pub fn read_incomplete(&self, key: ReplicaKey) -> Result<Option<StoppedLog>, Error> {
        let (fs, dir) = (self.shared().fs.as_ref(), self.replica_dir(&key));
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
        let (fs, dir) = (self.shared().fs.as_ref(), self.replica_dir(&key));
        self.wait_closed(&key)?;
        self.restore_from_journal(key)?;
        let meta = self.replica_meta(key)?;
        if meta.reset.is_some() {
            return Err(damaged(key, "a snapshot install is not finished"));
        }
        let mut listing = list(fs, &dir)?;
        let mut found = read_headers(fs, key, &dir, &listing)?;
        drop_ended(fs, &dir, &meta, &mut found)?;
        let active = found
            .back()
            .ok_or_else(|| damaged(key, "it has no segment"))?;
        for (segment, successor) in found.iter().zip(found.iter().skip(1)) {
            sealed(fs, key, segment, &successor.header)?;
        }
        let file = fs.open(&active.path).at("open", &active.path)?;
        let is_void = |index, flush_batch| meta.is_void(index, flush_batch);
        let scanned = scan::scan(file.as_ref(), &active.header, active.crc, None, &is_void)
            .at("read", &active.path)?;
        let beyond = listing.checkpoints.split_off(&scanned.end.index);
        if meta.purged.map(|purged| purged.index) > listing.checkpoints.last().copied() {
            return Err(damaged(key, "it has no checkpoint in front of the damage"));
        }
        checkpoint::remove(fs, &dir, &beyond);
        fs.sync_dir(&dir).at("sync", &dir)?;
        let mark = TruncationMark {
            from_index: scanned.end.index,
            flush_batch: scanned.flush_batch_max,
        };
        self.meta(vec![
            MetaRecord::Truncated(key, mark),
            MetaRecord::EndAccepted(key),
        ])?;
        // The mark voids frames, but unreadable pages have to go.
        file.set_len(u64::from(scanned.end.pos))
            .at("truncate", &active.path)?;
        file.sync_data().at("sync", &active.path)?;
        Ok(scanned.end.offset)
    }
}
