//! What can go wrong in storage, typed by what the caller does about it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::io::Errno;

use super::types::ReplicaKey;

/// An error of the storage. Cheap to clone, because one failed sync answers many appends.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The operating system reported an error. S4 says what follows from one of a write.
    #[error("{op} {path}: {source}", path = path.display())]
    Io {
        /// What was being done.
        op: &'static str,
        /// To which file.
        path: PathBuf,
        /// What the system said.
        source: Arc<io::Error>,
    },

    /// Another process uses the data directory.
    #[error(
        "data directory {path} is in use by another process: stop that broker, \
         or give this one its own --data-dir", path = path.display()
    )]
    Locked {
        /// The data directory.
        path: PathBuf,
    },

    /// A later release wrote the data directory.
    #[error(
        "data directory {path} has format version {found}, this release reads up to {supported}: \
         run the newer release that wrote it", path = path.display()
    )]
    NewerVersion {
        /// The data directory.
        path: PathBuf,
        /// Its version.
        found: u64,
        /// What this release reads.
        supported: u64,
    },

    /// The directory is not a data directory, and not empty either.
    #[error(
        "{path} is not a Qute data directory (it holds '{found}' and has no VERSION file): \
         choose an empty or a new directory", path = path.display()
    )]
    NotADataDir {
        /// The directory.
        path: PathBuf,
        /// Something that is in it.
        found: String,
    },

    /// A file that describes the whole data directory is damaged or missing.
    #[error(
        "data directory {path} is damaged: {reason}. Nothing was changed. Check that its disk is \
         mounted and whole. Keep the directory and do not empty it: its records may be intact, and \
         a new broker gets no copies of existing partitions", path = path.display()
    )]
    DataDirDamaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },

    /// The file system has no room to start.
    #[error(
        "the file system of {path} is full ({available_bytes} bytes left, {needed_bytes} needed \
         to start): free some space, then start again", path = path.display()
    )]
    DiskFull {
        /// The data directory.
        path: PathBuf,
        /// What is left.
        available_bytes: u64,
        /// What is needed at least.
        needed_bytes: u64,
    },

    /// There is no space for a batch. The caller refuses its request; a retry can succeed (S4).
    #[error(transparent)]
    Full(#[from] Full),

    /// A write or sync has failed. The log has to be closed and opened again (S4).
    #[error("replica {replica} has stopped: {reason}")]
    Failed {
        /// The replica.
        replica: ReplicaKey,
        /// The first failure.
        reason: String,
    },

    /// The replica was here, and was removed. Its id is not used again (S9).
    #[error("replica {0} was removed from this broker, and its id is not used again")]
    Removed(ReplicaKey),

    /// What is on the disk is not what was written. A log that is found so when it is opened is
    /// neither served nor changed (S7).
    #[error("replica {replica} is damaged: {reason}")]
    Damaged {
        /// The replica.
        replica: ReplicaKey,
        /// What was found, and where.
        reason: String,
    },

    /// Something that cannot be otherwise is otherwise. The replica has failed: going on could
    /// spread the mistake.
    #[error("replica {replica}: a broken invariant: {reason}")]
    Invariant {
        /// The replica.
        replica: ReplicaKey,
        /// What was found.
        reason: String,
    },

    /// An append that does not continue the log.
    #[error("replica {replica}: index {found} does not follow, {expected} is next")]
    NotContiguous {
        /// The replica.
        replica: ReplicaKey,
        /// The next index.
        expected: u64,
        /// The index given.
        found: u64,
    },

    /// A frame beyond what the format holds.
    #[error("replica {replica}: a payload of {bytes} bytes, at most {bytes_max}")]
    TooLarge {
        /// The replica.
        replica: ReplicaKey,
        /// Its payload.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },

    /// A mark or checkpoint that would run ahead of the synced log (S1).
    #[error("replica {replica}: index {index} is refused: {reason}")]
    OutOfOrder {
        /// The replica.
        replica: ReplicaKey,
        /// The index of the mark.
        index: u64,
        /// Why not.
        reason: String,
    },

    /// The meta log does not list it.
    #[error("replica {replica} is not on this broker")]
    UnknownReplica {
        /// The replica.
        replica: ReplicaKey,
    },

    /// It exists, is open, or was removed: a replica id is never used again (S9).
    #[error("replica {replica}: {reason}")]
    Conflict {
        /// The replica.
        replica: ReplicaKey,
        /// What stands in the way.
        reason: &'static str,
    },

    /// A setting that cannot work.
    #[error("{0}")]
    Config(String),

    /// The store was shut down.
    #[error("storage is shut down")]
    Closed,
}

/// No space is left, apart from the disk reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "storage full: {wanted_bytes} bytes wanted, {available_bytes} free, {reserve_bytes} of them in reserve"
)]
pub struct Full {
    /// What was asked for.
    pub wanted_bytes: u64,
    /// What the file system has left, without reservations.
    pub available_bytes: u64,
    /// What has to stay free.
    pub reserve_bytes: u64,
}

/// There is no room for a batch at present. A retry can succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoRoom {
    /// The file system is nearly full.
    #[error(transparent)]
    Full(#[from] Full),
    /// The disk is slower than the writers.
    #[error("{unsynced_bytes} bytes wait for the disk, at most {bytes_max} may")]
    Unsynced {
        /// What waits already.
        unsynced_bytes: u64,
        /// The limit.
        bytes_max: u64,
    },
}

impl Error {
    pub(super) fn io(op: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io {
            op,
            path: path.to_path_buf(),
            source: Arc::new(source),
        }
    }

    /// Positions and lengths in a segment have 32 bits.
    pub(super) fn frame_too_far(replica: ReplicaKey, index: u64) -> Self {
        let reason = format!("the frame of index {index} ends behind the last possible position");
        Self::Invariant { replica, reason }
    }

    /// Whether a step that failed may be repeated: there was no file handle or no space, and nothing
    /// is in doubt. A failed sync is different (S4), whatever its reason: the kernel may have
    /// forgotten what it was to write.
    #[must_use]
    pub fn can_wait(&self) -> bool {
        let Self::Io { op, source, .. } = self else {
            return false;
        };
        match source.raw_os_error().map(Errno::from_raw_os_error) {
            Some(Errno::MFILE | Errno::NFILE) => true,
            Some(Errno::NOSPC | Errno::DQUOT) => *op != "sync",
            _ => false,
        }
    }

    /// Whether a read met content that cannot be had from this disk.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Damaged { .. } => true,
            Self::Io { source, .. } => crate::fs::is_unreadable(source),
            _ => false,
        }
    }

    /// Whether an fsync has failed, so that the kernel may have dropped what it was to write (S4).
    pub(super) fn is_failed_sync(&self) -> bool {
        matches!(self, Self::Io { op: "sync", .. }) && !self.can_wait()
    }

    /// Turns an unreadable page into damage of this replica, which others can repair (S7).
    pub(super) fn of_replica(self, replica: ReplicaKey) -> Self {
        match self {
            Self::Io { op: "read", .. } if self.is_damage() => Self::Damaged {
                replica,
                reason: self.to_string(),
            },
            _ => self,
        }
    }

    pub(super) fn is_no_space(&self) -> bool {
        let kinds = [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded];
        matches!(self, Self::Io { source, .. } if kinds.contains(&source.kind()))
    }
}

/// Names the file in an I/O error.
pub(super) trait At<T> {
    fn at(self, op: &'static str, path: &Path) -> Result<T, Error>;
}

impl<T> At<T> for io::Result<T> {
    fn at(self, op: &'static str, path: &Path) -> Result<T, Error> {
        self.map_err(|source| Error::io(op, path, source))
    }
}
