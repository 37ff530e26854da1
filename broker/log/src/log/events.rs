//! Reports of the storage about single replicas.
//!
//! A condition is reported where it occurs, by the flusher or by a reader, and only when it changes.
//! Whoever receives the reports decides what follows: whether a replica should lead, or be opened
//! again.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::types::ReplicaKey;

/// A change in the condition of one replica's storage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StorageEvent {
    /// The replica.
    pub replica: ReplicaKey,
    /// Its condition from now on.
    pub condition: Condition,
}

/// The condition of one replica's storage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// Entries cannot be read back. The others can, and writing goes on.
    Damaged(String),
    /// Nothing can be written at present. The entries wait in memory, and the step is repeated.
    Paused(String),
    /// The oldest entry that is not synced has waited this long.
    Slow(Duration),
    /// The replica is neither paused nor slow any more.
    Recovered,
    /// The log has stopped. It has to be closed and opened again (S4).
    Failed(String),
}

/// The sending side, and the receiver until somebody takes it.
///
/// The channel is not bounded, because the flusher must not wait. It stays short: a log reports
/// changes only, and none more often than about once a second.
pub(crate) struct Events {
    sender: mpsc::UnboundedSender<StorageEvent>,
    receiver: Mutex<Option<mpsc::UnboundedReceiver<StorageEvent>>>,
}

impl Events {
    pub(crate) fn new() -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        Self {
            sender,
            receiver: Mutex::new(Some(receiver)),
        }
    }

    pub(crate) fn send(&self, replica: ReplicaKey, condition: Condition) {
        // Without a receiver nobody is interested.
        let _ = self.sender.send(StorageEvent { replica, condition });
    }

    pub(crate) fn take_receiver(&self) -> Option<mpsc::UnboundedReceiver<StorageEvent>> {
        self.receiver.lock().take()
    }
}
