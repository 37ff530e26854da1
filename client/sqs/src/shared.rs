//! What all parts of one gateway share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::Config;
use crate::metrics::Metrics;

const WARNING_INTERVAL: Duration = Duration::from_secs(10);
const KIB: usize = 1024;

pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) metrics: Metrics,
    /// For the bodies of large requests, until they are answered.
    pub(crate) requests: Budget,
    /// For received messages, until their answers are written.
    pub(crate) answers: Budget,
    /// Cancelled when the gateway begins to stop. Requests that have begun are still answered.
    pub(crate) stopping: CancellationToken,
    /// A stop waits a few seconds for these tasks, so that they can leave their queues.
    pub(crate) members: TaskTracker,
    warned_at: Mutex<BTreeMap<&'static str, Instant>>,
}

impl Shared {
    pub(crate) fn new(config: Config) -> Arc<Self> {
        Arc::new(Self {
            requests: Budget::new(config.memory_bytes / 2),
            answers: Budget::new(config.memory_bytes / 2),
            config,
            metrics: Metrics::default(),
            stopping: CancellationToken::new(),
            members: TaskTracker::new(),
            warned_at: Mutex::default(),
        })
    }

    /// Whether a warning about this subject is due. Clients can cause most of them at any rate.
    pub(crate) fn may_warn(&self, subject: &'static str) -> bool {
        let mut warned_at = self.warned_at.lock();
        let is_due = (warned_at.get(subject)).is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            warned_at.insert(subject, Instant::now());
        }
        is_due
    }
}

/// Memory that is handed out in the order of the calls.
pub(crate) struct Budget {
    kibibytes: Arc<Semaphore>,
    capacity: u32,
}

/// Dropping it frees the memory.
#[derive(Default)]
pub(crate) struct Reserved {
    permit: Option<OwnedSemaphorePermit>,
}

impl Reserved {
    /// Frees what exceeds so many bytes.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        if let Some(permit) = &mut self.permit {
            drop(permit.split(permit.num_permits().saturating_sub(bytes.div_ceil(KIB))));
        }
    }
}

impl Budget {
    fn new(bytes: usize) -> Self {
        let capacity = u32::try_from(bytes / KIB).unwrap_or(u32::MAX >> 3);
        Self {
            kibibytes: Arc::new(Semaphore::new(capacity as usize)),
            capacity,
        }
    }

    /// More than all counts as all.
    pub(crate) async fn reserve(&self, bytes: usize) -> Reserved {
        let wanted = u32::try_from(bytes.div_ceil(KIB)).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.kibibytes).acquire_many_owned(wanted.min(self.capacity));
        Reserved {
            permit: permit.await.ok(),
        }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        (self.capacity as usize - self.kibibytes.available_permits()) * KIB
    }
}
