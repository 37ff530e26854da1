//! The ballast: a file without content that keeps space from other programs.
//!
//! The disk reserve protects against records only. If another program fills the file system, the broker still has to write in
//! order to start, elect and delete. Such a step shrinks the ballast by what it needs, so that the rest is there for the next
//! time. Records, indexes, repairs and new replicas never get any of it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use qute_env::Threshold;

use super::space::FreeSpace;
use crate::error::Error;
use crate::fs::{File, Fs};
use crate::worker::Wakeup;

/// Enough for both copies of the meta log of thousands of replicas, and for the largest producer table.
const BYTES_MAX: Threshold<u64> = Threshold::new("log.ballast_bytes", 8 << 20, &[256 << 10]);
/// A block of the file system.
const STEP_BYTES_MIN: u64 = 4096;

pub(crate) struct Ballast {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    target_bytes: u64,
    /// Readable without the lock, which is held across file access.
    bytes: AtomicU64,
    resizing: Mutex<()>,
    /// Notified when it has shrunk.
    shrunk: Arc<Wakeup>,
}

impl Ballast {
    pub(crate) fn open(fs: Arc<dyn Fs>, dir: &Path, space: FreeSpace, shrunk: Arc<Wakeup>) -> Self {
        let path = dir.join("BALLAST");
        let bytes = fs.open(&path).and_then(|file| file.len()).unwrap_or(0);
        Self {
            fs,
            path,
            target_bytes: BYTES_MAX.get().min(space.reserve_bytes) / STEP_BYTES_MIN
                * STEP_BYTES_MIN,
            bytes: AtomicU64::new(bytes),
            resizing: Mutex::new(()),
            shrunk,
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn missing_bytes(&self) -> u64 {
        self.target_bytes.saturating_sub(self.bytes())
    }

    /// Runs a step that can be repeated. While it finds no space, it gets more and more of the ballast.
    pub(crate) fn spend_on<T>(
        &self,
        mut step: impl FnMut() -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut bytes = STEP_BYTES_MIN;
        loop {
            match step() {
                Err(error) if error.is_no_space() && error.can_wait() && self.shrink(bytes) => {
                    qute_env::reached("log.ballast_spent");
                    bytes *= 2
                }
                outcome => return outcome,
            }
        }
    }

    /// Returns whether it has freed something.
    fn shrink(&self, by: u64) -> bool {
        let shrink = |file: &dyn File| {
            file.set_len(file.len()?.saturating_sub(by))?;
            // Some file systems reuse blocks only once their release is durable.
            file.sync_data()
        };
        let has_freed = self.bytes() > 0 && self.resize(shrink);
        self.shrunk.notify();
        has_freed
    }

    /// Takes what is missing, or as much of it as the file system has.
    pub(crate) fn fill(&self) {
        if self.missing_bytes() == 0 {
            return;
        }
        self.resize(|file| {
            let mut step = self.target_bytes.next_power_of_two();
            while step >= STEP_BYTES_MIN && file.len()? < self.target_bytes {
                if file
                    .allocate(self.target_bytes.min(file.len()? + step))
                    .is_err()
                {
                    step /= 2;
                }
            }
            file.sync_data()?;
            self.path
                .parent()
                .map_or(Ok(()), |dir| self.fs.sync_dir(dir))
        });
    }

    /// Returns whether it has succeeded. No data depend on the file, so a failure is only logged.
    fn resize(&self, change: impl FnOnce(&dyn File) -> io::Result<()>) -> bool {
        let _resizing = self.resizing.lock();
        let file = self
            .fs
            .open(&self.path)
            .or_else(|_| self.fs.create_new(&self.path));
        let resized = file.and_then(|file| {
            let changed = change(file.as_ref());
            self.bytes.store(file.len()?, Ordering::Relaxed);
            changed
        });
        if let Err(error) = &resized {
            tracing::warn!(path = %self.path.display(), %error, "the ballast cannot be resized");
        }
        resized.is_ok()
    }
}
