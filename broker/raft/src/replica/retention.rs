//! Purges a log of records up to the snapshot at its log start (S17).
//!
//! openraft postpones a purge while a follower still gets the entries. The network ends that by refusing to send them
//! (`NeededFrom`), and openraft then sends the snapshot.
//!
//! Invariant: only entries that openraft has been told to purge are refused. It would offer any other entry again and again,
//! and the follower would never catch up.

use openraft::async_runtime::WatchReceiver;

use super::handle::RaftReplica;
use super::refused::Refused;
use crate::storage::LogUse;

impl RaftReplica {
    /// Starts to purge the log below the state machine's log start. The newest checkpoint at or below it becomes the Raft
    /// snapshot (S17). Call it again while old segments stay. A log of commands is purged by itself, and not by this.
    ///
    /// # Errors
    /// [`Refused::Stopped`].
    pub async fn purge_log(&self) -> Result<(), Refused> {
        if self.inner.log_use == LogUse::Commands {
            return Ok(());
        }
        let trigger = self.raft().trigger();
        trigger.snapshot().await.map_err(|_| Refused::Stopped)?;
        let snapshot = self.raft().metrics().borrow_watched().snapshot;
        let end = snapshot.map_or(0, |last| last.index + 1);
        if end > self.log().first_index() {
            // By itself, openraft purges only when the snapshot gets newer: not for the one that it has loaded at the start.
            // It lowers this index to that of the snapshot, and also tries a postponed purge again.
            let purged = trigger.purge_log(u64::MAX).await;
            purged.map_err(|_| Refused::Stopped)?;
        }
        self.inner.needed_from.note_purge(end);
        Ok(())
    }

    /// Has the followers that lack entries in front of `index` get the snapshot, so that they do not hold up the purge any
    /// longer. Any index is safe: what [`purge_log`](Self::purge_log) does not purge is still sent.
    pub fn stop_sending_before(&self, index: u64) {
        self.inner.needed_from.request(index);
    }
}
