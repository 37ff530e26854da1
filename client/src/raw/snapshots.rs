//! Whether the brokers have linked the topic `NAME.snapshot` to the table `NAME`.

use qute_proto::topic::{SNAPSHOT_SUFFIX, is_compacted};

use super::metadata::AGENTS_LEVEL;
use crate::client::Client;
use crate::env;
use crate::error::Result;

/// What the topic `NAME.snapshot` is to `NAME`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Snapshots {
    /// The caller may not describe one of the two.
    Unknown,
    /// It does not exist, and would not be linked.
    Absent,
    /// It does not exist, and will be linked when a compactor creates it.
    Expected,
    /// It belongs to the table, whose readers may read it.
    Linked,
    /// Its table is deleted. The brokers delete it within minutes, or when `NAME` is created again.
    Orphaned,
    /// It has its own rights, and stays until somebody deletes it.
    Unlinked,
}

impl Snapshots {
    /// Asks any broker that is not behind this client. A missing right leaves no denial in the audit log.
    pub async fn of(client: &Client, table: &str) -> Result<Self> {
        let name = format!("{table}{SNAPSHOT_SUFFIX}");
        let deadline = env::deadline(client.shared.config.call_timeout);
        let answer = client
            .metadata(vec![table.to_owned(), name.clone()], deadline)
            .await?;
        let find = |name: &str| answer.topics.iter().find(|it| it.name == name);
        let has_links = answer.feature_level >= AGENTS_LEVEL;
        Ok(match (find(table), find(&name)) {
            _ if !answer.denied.is_empty() => Self::Unknown,
            (Some(table), None) if has_links && is_compacted(&table.config) => Self::Expected,
            (_, None) => Self::Absent,
            (_, Some(snapshots)) if snapshots.table_id.is_empty() => Self::Unlinked,
            (Some(_), Some(_)) => Self::Linked,
            (None, Some(_)) => Self::Orphaned,
        })
    }
}
