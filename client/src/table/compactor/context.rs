//! What all partitions of a compactor or a pool share.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Semaphore;

use super::budget::Memory;
use crate::client::Client;
use crate::producer::conditional::SpareStamps;

const CREATIONS_AT_ONCE: usize = 8;

/// How tables are compacted.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// The memory of all partitions together. It has no minimum here.
    pub bytes_max: usize,
    /// Any change makes a snapshot due.
    pub is_forced: bool,
    /// A log need not continue its snapshot.
    pub accepts_loss: bool,
    /// Nobody has named the table. So it is skipped while it has never had a record, or is being restored.
    pub is_automatic: bool,
}

impl Settings {
    /// With less, a large table would take too many passes.
    pub const BYTES_MIN: usize = 16 << 20;
    /// Enough for eleven million new records in one pass.
    pub const BYTES_DEFAULT: usize = 256 << 20;
}

pub(super) struct Context {
    pub(super) client: Client,
    pub(super) settings: Settings,
    pub(super) memory: Memory,
    /// Limits how many snapshot topics are being created.
    pub(super) creations: Semaphore,
    /// A new producer id for each snapshot would fill the brokers' producer tables.
    pub(super) stamps: SpareStamps,
    records_read: AtomicU64,
}

impl Context {
    pub(super) fn new(client: &Client, settings: Settings) -> Self {
        Self {
            client: client.clone(),
            settings,
            memory: Memory::new(settings.bytes_max),
            creations: Semaphore::new(CREATIONS_AT_ONCE),
            stamps: SpareStamps::default(),
            records_read: AtomicU64::new(0),
        }
    }

    pub(super) fn note_progress(&self) {
        self.records_read.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn records_read(&self) -> u64 {
        self.records_read.load(Ordering::Relaxed)
    }
}
