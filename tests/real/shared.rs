//! Clusters that tests use in turns, if they neither change nor measure the brokers.
//!
//! A test hands its cluster to a test that waits for it, and stops it if none waits. The cluster of a test that fails is
//! dropped, which prints its logs. Only one test uses a cluster at a time, so none disturbs the readiness or the timing that
//! another one checks. Topics stay, so each test needs names of its own.

use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::Result;
use qute_e2e::cluster::Cluster;

use crate::bins;

pub(crate) static ONE_BROKER: Shared = Shared::new(1);
pub(crate) static THREE_BROKERS: Shared = Shared::new(3);

pub(crate) struct Shared {
    brokers: usize,
    /// The number of tests that wait for `slot`.
    waiting: AtomicUsize,
    /// Locked for a whole turn. It holds the cluster only between two turns.
    slot: Mutex<Option<Cluster>>,
}

impl Shared {
    const fn new(brokers: usize) -> Self {
        Self {
            brokers,
            waiting: AtomicUsize::new(0),
            slot: Mutex::new(None),
        }
    }

    /// Waits for the cluster of another test, or starts one.
    pub(crate) fn acquire(&'static self) -> Result<Turn> {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let mut slot = self.slot.lock().unwrap_or_else(PoisonError::into_inner);
        self.waiting.fetch_sub(1, Ordering::SeqCst);
        let cluster = match slot.take() {
            Some(cluster) => cluster,
            None => Cluster::start(&bins(), self.brokers)?,
        };
        Ok(Turn {
            cluster,
            slot,
            waiting: &self.waiting,
        })
    }
}

/// The exclusive use of a shared cluster.
pub(crate) struct Turn {
    cluster: Cluster,
    slot: MutexGuard<'static, Option<Cluster>>,
    waiting: &'static AtomicUsize,
}

impl Turn {
    /// Ends a test that has passed. The last user checks that the brokers stop cleanly.
    pub(crate) fn release(mut self) -> Result<()> {
        if self.waiting.load(Ordering::SeqCst) == 0 {
            drop(self.slot);
            return self.cluster.stop();
        }
        *self.slot = Some(self.cluster);
        Ok(())
    }
}

impl Deref for Turn {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}
