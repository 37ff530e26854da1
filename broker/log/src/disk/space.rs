//! The space of the file system: reserved for batches before they are accepted (S4).
//!
//! ```text
//!  |<-- used -->|<-- reserved for batches -->|<-- free -->|<-- disk reserve -->|
//! ```
//!
//! Records may not use the disk reserve. Entries that nobody asks for (blanks, memberships, commands),
//! meta records, checkpoints and indexes can, so that a full broker still elects and frees space.
//! Batches that a leader has accepted may use half of it on a follower. Otherwise the last batches
//! would have no quorum, and no later leader could commit anything behind them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use qute_env::time::monotonic;

use crate::error::{At as _, Error, Full};
use crate::fs::{Fs, Space};

/// The file system is asked again after this time, or after this many bytes.
const ASK_INTERVAL: Duration = Duration::from_millis(250);
const ASK_AFTER_BYTES: u64 = 16 << 20;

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

/// The free space, and what is reserved of it.
pub(crate) struct DiskSpace {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    disk_reserve_max: u64,
    inner: Mutex<Inner>,
}

struct Inner {
    /// The last answer of the file system, and when it came.
    space: Space,
    asked: Instant,
    /// Written into new blocks since then.
    used_bytes: u64,
    reserved_bytes: u64,
}

/// Space that is reserved until this is dropped.
#[must_use]
pub struct Reservation {
    space: Arc<DiskSpace>,
    bytes: u64,
}

impl Reservation {
    /// How much is reserved.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl std::fmt::Debug for Reservation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Reservation({})", self.bytes)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut inner = self.space.inner.lock();
        inner.reserved_bytes = inner.reserved_bytes.saturating_sub(self.bytes);
    }
}

impl DiskSpace {
    pub(crate) fn open(
        fs: Arc<dyn Fs>,
        dir: PathBuf,
        disk_reserve_max: u64,
    ) -> Result<Arc<Self>, Error> {
        let space = fs.space(&dir).at("measure the space of", &dir)?;
        Ok(Arc::new(Self {
            fs,
            dir,
            disk_reserve_max,
            inner: Mutex::new(Inner {
                space,
                asked: monotonic(),
                used_bytes: 0,
                reserved_bytes: 0,
            }),
        }))
    }

    /// The setting (1 GiB) or 2% of the file system, whichever is smaller.
    fn disk_reserve(&self, space: &Space) -> u64 {
        self.disk_reserve_max.min(space.total_bytes / 50)
    }

    /// Asks the file system at once.
    pub(crate) fn measure(&self) {
        self.ask(&mut self.inner.lock());
    }

    fn ask(&self, inner: &mut Inner) {
        // If the file system does not answer, the last figure stays. A write will find out.
        if let Ok(space) = self.fs.space(&self.dir) {
            inner.space = space;
            inner.used_bytes = 0;
        }
        inner.asked = monotonic();
    }

    /// What is neither used nor reserved, the disk reserve included.
    fn left(&self, inner: &mut Inner) -> u64 {
        // Near the disk reserve, other programs and the overhead of the file system matter.
        let available = inner.space.available_bytes;
        let room = available.saturating_sub(self.disk_reserve(&inner.space));
        if monotonic() - inner.asked > ASK_INTERVAL
            || inner.used_bytes > ASK_AFTER_BYTES
            || inner.used_bytes > room / 8
        {
            self.ask(inner);
        }
        inner
            .space
            .available_bytes
            .saturating_sub(inner.used_bytes)
            .saturating_sub(inner.reserved_bytes)
    }

    /// S4: reserves `bytes` for a batch that no leader has accepted yet.
    pub(crate) fn reserve(self: &Arc<Self>, bytes: u64) -> Result<Reservation, Full> {
        self.reserve_above(bytes, |disk_reserve| disk_reserve)
    }

    /// S4: reserves `bytes` for batches that their leader has accepted.
    pub(crate) fn reserve_admitted(self: &Arc<Self>, bytes: u64) -> Result<Reservation, Full> {
        self.reserve_above(bytes, |disk_reserve| disk_reserve / 2)
    }

    fn reserve_above(
        self: &Arc<Self>,
        bytes: u64,
        kept_free: impl Fn(u64) -> u64,
    ) -> Result<Reservation, Full> {
        let mut inner = self.inner.lock();
        let mut left = self.left(&mut inner);
        let reserve_bytes = kept_free(self.disk_reserve(&inner.space));
        if left < reserve_bytes.saturating_add(bytes) {
            // Something may have been deleted since the last answer.
            self.ask(&mut inner);
            left = self.left(&mut inner);
        }
        if left < reserve_bytes.saturating_add(bytes) {
            qute_metrics::broker::STORAGE_FULL_REFUSALS.increment(1);
            return Err(Full {
                wanted_bytes: bytes,
                available_bytes: left,
                reserve_bytes,
            });
        }
        inner.reserved_bytes += bytes;
        Ok(Reservation {
            space: Arc::clone(self),
            bytes,
        })
    }

    /// Whether there is plenty of space, so that `bytes` may be preallocated.
    pub(crate) fn is_ample(&self, bytes: u64) -> bool {
        let mut inner = self.inner.lock();
        let left = self.left(&mut inner);
        let disk_reserve = self.disk_reserve(&inner.space);
        left > disk_reserve.saturating_mul(2).saturating_add(bytes)
    }

    /// An append was accepted: its bytes are reserved until they are written.
    pub(crate) fn queued(&self, bytes: u64) {
        self.inner.lock().reserved_bytes += bytes;
    }

    /// Queued bytes were written, `fresh` of them into new blocks, or never will be (0).
    pub(crate) fn written(&self, queued: u64, fresh: u64) {
        let mut inner = self.inner.lock();
        inner.reserved_bytes = inner.reserved_bytes.saturating_sub(queued);
        inner.used_bytes += fresh;
    }

    #[cfg(test)]
    pub(crate) fn reserved(&self) -> u64 {
        self.inner.lock().reserved_bytes
    }

    pub(crate) fn free(&self) -> FreeSpace {
        let mut inner = self.inner.lock();
        FreeSpace {
            available_bytes: self.left(&mut inner),
            reserve_bytes: self.disk_reserve(&inner.space),
            total_bytes: inner.space.total_bytes,
        }
    }
}
