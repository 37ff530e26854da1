//! The open logs of a store. A log is open until its handle and all workers have let go of it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::core::LogCore;
use crate::error::Error;
use crate::types::ReplicaKey;

#[derive(Default)]
pub(crate) struct OpenLogs(Mutex<BTreeMap<ReplicaKey, Weak<LogCore>>>);

impl OpenLogs {
    /// Adds a log once `start` has succeeded, unless its replica is open already.
    pub(crate) fn insert(
        &self,
        core: &Arc<LogCore>,
        start: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut logs = self.0.lock();
        let open = logs.entry(core.key).or_default();
        if open.strong_count() > 0 {
            return Err(Error::Conflict {
                replica: core.key,
                reason: "it is open",
            });
        }
        start()?;
        *open = Arc::downgrade(core);
        Ok(())
    }

    pub(crate) fn get(&self, key: &ReplicaKey) -> Option<Arc<LogCore>> {
        self.0.lock().get(key)?.upgrade()
    }

    pub(crate) fn remove(&self, key: &ReplicaKey) -> Option<Arc<LogCore>> {
        self.0.lock().remove(key)?.upgrade()
    }

    pub(crate) fn all(&self) -> Vec<Arc<LogCore>> {
        self.0.lock().values().filter_map(Weak::upgrade).collect()
    }
}
