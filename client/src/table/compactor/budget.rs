//! How the partitions of a compactor share its memory. A large partition takes minutes, so small ones do not wait for it.

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::error::{Error, Result};

const SMALL_AT_ONCE: usize = 4;
/// An entry of the key index has 31 bits for a position.
const WINDOW_RECORDS_MAX: usize = 1 << 30;

/// The memory of one partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct Budget {
    /// Entries of the key index.
    pub(super) keys: usize,
    /// Bits in each of two windows.
    pub(super) window_records: u64,
    /// The fetch buffer of each of three cursors.
    pub(super) buffer_bytes: usize,
}

impl Budget {
    fn of(bytes: usize) -> Self {
        Self {
            keys: (bytes / 4 * 3 / size_of::<u128>()).max(4),
            window_records: (bytes / 16 * 8).clamp(16, WINDOW_RECORDS_MAX) as u64,
            buffer_bytes: (bytes / 32).clamp(512 << 10, 8 << 20),
        }
    }
}

pub(super) struct Memory {
    bytes: usize,
    large: Semaphore,
    small: Semaphore,
}

impl Memory {
    pub(super) fn new(bytes: usize) -> Self {
        Self {
            bytes,
            large: Semaphore::new(1),
            small: Semaphore::new(SMALL_AT_ONCE),
        }
    }

    /// Waits for the turn of a partition whose records would take `table_bytes` in a table.
    pub(super) async fn reserve(&self, table_bytes: u64) -> Result<(Budget, SemaphorePermit<'_>)> {
        let (turns, bytes) = match table_bytes <= self.bytes as u64 / 4 {
            true => (&self.small, self.bytes / 8 / SMALL_AT_ONCE),
            false => (&self.large, self.bytes / 8 * 7),
        };
        let permit = turns
            .acquire()
            .await
            .map_err(|_| Error::closed("compactor"))?;
        Ok((Budget::of(bytes), permit))
    }
}
