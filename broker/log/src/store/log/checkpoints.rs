//! Saves, reads and removes the checkpoints of a log.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::Log;
use crate::error::{At as _, Error};
use crate::format::checkpoint::{HEADER, encode};
use crate::fs::{read_exact_at, write_atomically};
use crate::log::checkpoint::{self, STATE_BYTES_MAX};

impl Log {
    /// Saves the state as of `index`, synced when this returns. Blocks on files.
    ///
    /// # Errors
    /// When `index` is not synced here (S1), and what the file system reports.
    pub fn save_checkpoint(&self, index: u64, state: &[u8]) -> Result<(), Error> {
        let core = &self.core;
        core.check()?;
        let synced_end = core.synced_end.load(Ordering::Acquire);
        if index >= synced_end {
            return Err(Error::OutOfOrder {
                replica: core.key,
                index,
                reason: format!("the log is synced up to {synced_end}"),
            });
        }
        if state.len() > STATE_BYTES_MAX {
            return Err(Error::TooLarge {
                replica: core.key,
                bytes: state.len(),
                bytes_max: STATE_BYTES_MAX,
            });
        }
        let fs = core.disk.fs.as_ref();
        let ballast = &core.disk.ballast;
        ballast.spend_on(|| checkpoint::write(fs, &core.dir, index, state))?;
        let surplus = {
            let mut checkpoints = self.checkpoints.lock();
            checkpoints.indexes.insert(index);
            checkpoints.take_surplus()
        };
        checkpoint::remove(fs, &core.dir, &surplus);
        Ok(())
    }

    /// The checkpoint as of `index`; `None` if it is damaged, cannot be read, or was removed. The log fails if it loses
    /// the [snapshot](Self::keep_checkpoint) so. Blocks on files.
    #[must_use]
    pub fn checkpoint(&self, index: u64) -> Option<Bytes> {
        let core = &self.core;
        let read = || checkpoint::read(core.disk.fs.as_ref(), &core.dir, index);
        let found = read().or_else(|error| {
            if !error.can_wait() {
                return Err(error);
            }
            // There was no file handle for it.
            core.files.close_all();
            read()
        });
        let reason = match found {
            Ok(Some(state)) => return Some(state),
            Ok(None) => "its content is not what was written".to_owned(),
            Err(error) if error.can_wait() => return None,
            Err(error) => error.to_string(),
        };
        // Unless it was removed while it was read. It counts as one no more: a purge must not rely
        // on it (S1).
        let (was_listed, snapshot) = {
            let mut checkpoints = self.checkpoints.lock();
            (checkpoints.indexes.remove(&index), checkpoints.snapshot)
        };
        if was_listed && snapshot == Some(index) {
            // Raft purges up to its snapshot and sends it to followers. It takes an older one only when it is opened.
            core.fail(format!(
                "its snapshot at index {index} cannot be read: {reason}"
            ));
        } else if was_listed {
            tracing::error!(
                replica = %core.key, index, reason,
                "a checkpoint is damaged: an older one is used"
            );
        }
        None
    }

    /// The first `length` bytes of a checkpoint, not checked: enough to decide whether to read it.
    #[must_use]
    pub fn peek_checkpoint(&self, index: u64, length: usize) -> Option<Vec<u8>> {
        let core = &self.core;
        let file = core
            .disk
            .fs
            .open(&core.dir.join(checkpoint::name(index)))
            .ok()?;
        let mut bytes = vec![0; length];
        read_exact_at(file.as_ref(), &mut bytes, HEADER as u64).ok()?;
        Some(bytes)
    }

    /// Keeps this checkpoint as the Raft snapshot, until a newer one is kept or the log is purged
    /// beyond it. Raft ignores an older one.
    pub fn keep_checkpoint(&self, index: u64) {
        self.checkpoints.lock().keep(index);
    }

    /// Writes a second copy of a checkpoint, synced when this returns. A log that was purged up to it cannot be opened without
    /// it. Blocks on files.
    ///
    /// # Errors
    /// What the file system reports.
    pub fn copy_checkpoint(&self, index: u64) -> Result<(), Error> {
        let core = &self.core;
        let fs = core.disk.fs.as_ref();
        if let Some(state) = self.checkpoint(index) {
            let path = core.dir.join(checkpoint::copy_name(index));
            write_atomically(fs, &path, &encode(index, &state)).at("write", &path)?;
        }
        Ok(())
    }

    /// Indexes of the checkpoints, in rising order.
    #[must_use]
    pub fn checkpoint_indexes(&self) -> Vec<u64> {
        self.checkpoints.lock().indexes.iter().copied().collect()
    }

    /// Removes checkpoints below `index`; the newest always stays. Blocks on files.
    pub fn drop_checkpoints_below(&self, index: u64) {
        let removed = self.checkpoints.lock().take_below(index);
        checkpoint::remove(self.core.disk.fs.as_ref(), &self.core.dir, &removed);
    }
}
