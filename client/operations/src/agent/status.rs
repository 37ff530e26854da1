//! What an agent shows as metrics. Only a standby, which sees that another agent owns a task, has no series of that task.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::archive::Archiving;

/// The present state of an agent.
#[derive(Default)]
#[non_exhaustive]
pub struct Status {
    /// The text of the last round, while it owns the lag task.
    pub lag: Option<String>,
    /// The cluster has last answered that another agent owns the lag task.
    pub is_lag_standby: bool,
    /// The archives that it owns, by name.
    pub archives: BTreeMap<String, Arc<Archiving>>,
    /// The names of the archives that another agent owns, by the cluster's last answer.
    pub standby_archives: BTreeSet<String>,
}
