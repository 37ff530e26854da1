//! Operations that fail, and syncs that hang.

#![expect(
    clippy::disallowed_types,
    reason = "only tests with threads hold syncs"
)]

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

/// Which operation a [`Fault`] hits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultOp {
    /// Reading file content.
    Read,
    /// Writing file content.
    Write,
    /// `sync_data`.
    Sync,
    /// `sync_dir`.
    SyncDir,
    /// Creating a file or directory.
    Create,
    /// Renaming.
    Rename,
    /// Removing.
    Remove,
}

/// Makes operations fail.
#[derive(Debug, Clone)]
pub struct Fault {
    /// The operation that fails.
    pub op: FaultOp,
    /// Only on paths that contain this text.
    pub path_contains: String,
    /// How many matching operations succeed first.
    pub skip: u64,
    /// How many fail then.
    pub times: u64,
    /// The error number, for example 5 for EIO.
    pub errno: i32,
}

impl Fault {
    /// Counts an operation, and fails it if its turn has come.
    pub(super) fn check(&mut self, op: FaultOp, path: &Path) -> io::Result<()> {
        if self.op != op || self.times == 0 || !path.to_string_lossy().contains(&self.path_contains)
        {
            return Ok(());
        }
        if self.skip > 0 {
            self.skip -= 1;
            return Ok(());
        }
        self.times -= 1;
        Err(io::Error::from_raw_os_error(self.errno))
    }
}

/// Where syncs wait while they are held.
#[derive(Default)]
pub(super) struct Gate {
    is_closed: Mutex<bool>,
    opened: Condvar,
}

impl Gate {
    pub fn close(self: &Arc<Self>) -> HeldSyncs {
        *self.is_closed.lock() = true;
        HeldSyncs(Arc::clone(self))
    }

    pub fn pass(&self) {
        self.opened
            .wait_while(&mut self.is_closed.lock(), |is_closed| *is_closed);
    }
}

/// Syncs of files do not end until this is dropped.
#[must_use]
pub struct HeldSyncs(Arc<Gate>);

impl Drop for HeldSyncs {
    fn drop(&mut self) {
        *self.0.is_closed.lock() = false;
        self.0.opened.notify_all();
    }
}
