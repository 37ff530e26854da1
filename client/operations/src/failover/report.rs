//! What a failover has done, or would do. Scripts depend on the JSON shape of the rows.

use std::fmt;

use serde::Serialize;

/// The result of a failover.
#[derive(Debug)]
#[non_exhaustive]
pub struct Report {
    /// In the order of the groups.
    pub rows: Vec<Row>,
    /// So many groups cannot be set. A warning has said why.
    pub failed_groups: u64,
}

/// The position of one group in one partition.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Row {
    pub group: String,
    pub topic: String,
    pub partition: u32,
    /// The offset that the group had in this cluster.
    pub from: Option<u64>,
    pub to: u64,
    pub unfinished: u64,
    /// Finished records and repeats that lie above the offset, and are read again.
    pub repeated: u64,
    pub saved_at_ms: Option<u64>,
    pub action: Action,
}

/// What becomes of a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Action {
    Set,
    Keep,
    Fail,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Set => "set",
            Self::Keep => "keep",
            Self::Fail => "fail",
        })
    }
}
