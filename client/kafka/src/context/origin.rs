//! The connection that a batch has come from, and how it keeps its order when a stalled lane returns a batch.
//!
//! The client may have sent later batches already, and nothing tells them from a retry. So that lane takes no further batch of the
//! connection, and the connection ends. On the next one, the client begins with its oldest open batch.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use qute_env::collections::HashSet;
use qute_proto::ids::{ProducerId, TopicId};
use tokio::sync::Notify;
use tokio::time::sleep;

/// The connection still serves its other partitions for so long.
const GRACE: Duration = Duration::from_secs(1);

pub(crate) type LaneKey = (TopicId, u32, Option<ProducerId>);

#[derive(Default)]
pub(crate) struct Origin {
    barred: Mutex<HashSet<LaneKey>>,
    ending: Notify,
    is_abandoned: AtomicBool,
}

impl Origin {
    /// Notes that the client has closed the connection. It will send its unanswered batches again, perhaps with other sequences.
    pub(crate) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::Relaxed)
    }

    pub(crate) fn bar(&self, lane: LaneKey) {
        self.barred.lock().insert(lane);
        self.ending.notify_one();
    }

    pub(crate) fn is_barred(&self, lane: &LaneKey) -> bool {
        self.barred.lock().contains(lane)
    }

    /// Returns when the connection has to stop reading. It is not cancel-safe.
    pub(crate) async fn ended(&self) {
        self.ending.notified().await;
        sleep(GRACE).await;
    }
}
