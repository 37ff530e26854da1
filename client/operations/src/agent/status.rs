//! What an agent shows as metrics. A standby has no series of a task.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::archive::{self, Archiving};

/// The present state of an agent.
#[derive(Default)]
#[non_exhaustive]
pub struct Status {
    /// A broker of its cluster has answered the last check.
    pub has_contact: bool,
    /// The text of the last round, while it owns the lag task.
    pub lag: Option<String>,
    /// The archives that it owns, by name.
    pub archives: BTreeMap<String, (archive::Options, Arc<Archiving>)>,
}
