//! What the topic `NAME.snapshot` is to the table `NAME`, and what a change of `cleanup` has to do with it.

use std::ops::Range;
use std::time::Duration;

use qute_proto::features;
use qute_proto::topic::{SNAPSHOT_SUFFIX, history_ms, is_compacted, requires_keys};
use qute_proto::v1::offset_query::Position;

use super::Topic;
use crate::admin::LeaderQuery;
use crate::client::Client;
use crate::env;
use crate::error::Result;
use crate::table::policy::Policy;
use crate::table::{Conversion, convert};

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
            .admin()
            .metadata(vec![table.to_owned(), name.clone()], deadline)
            .await?;
        let find = |name: &str| answer.topics.iter().find(|it| it.name == name);
        let has_links = answer.feature_level >= features::AUTO_COMPACT;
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

impl Topic {
    /// Whether it is linked to a present or deleted table.
    #[must_use]
    pub fn holds_snapshots(&self) -> bool {
        self.known.is_linked
    }

    /// Whether it is a table, or has `require_keys`.
    #[must_use]
    pub fn requires_keys(&self) -> bool {
        requires_keys(&self.known.settings)
    }

    /// Deletes it, and has the brokers delete its linked snapshot topic.
    pub async fn delete_with_snapshots(&self, client: &Client) -> Result<()> {
        client
            .admin()
            .delete_incarnation(&self.known, true, self.deadline())
            .await
    }

    /// The `history_ms` of a table.
    #[must_use]
    pub fn history_ms(&self) -> Option<u64> {
        history_ms(&self.known.settings)
    }

    /// Whether a table's log, whose bounds were `log`, is small and young enough to be served in place of its snapshot.
    pub async fn is_served_whole(
        &self,
        partition: u32,
        log: Range<u64>,
        limit: Duration,
    ) -> Result<bool> {
        let policy = Policy::of(&self.known.settings);
        if log.start > 0 || !policy.is_small(log.end, 0) {
            return Ok(false);
        }
        let young = Position::TimeMs(env::unix_ms().saturating_sub(policy.whole_ms));
        let answer = LeaderQuery::new(&self.known, partition, young)?
            .ask(&self.shared.routing, env::deadline(limit))
            .await?;
        Ok(answer.offset == 0 && policy.is_small(log.end, answer.size_bytes.unwrap_or(0)))
    }

    /// Whether the log of a partition starts above 0.
    pub async fn has_deleted_records(&self) -> Result<bool> {
        for bounds in self.bounds().await {
            if bounds?.start > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Lets a topic that has just got `cleanup=compact` begin with what its log has. That needs a compactor's rights to the
    /// topics only if it has deleted records.
    pub async fn begin_table(&self, client: &Client) -> Result<()> {
        match self.has_deleted_records().await? {
            true => self.convert(client, Conversion::ToTable).await,
            false => Ok(()),
        }
    }

    /// Takes a step of a change of `cleanup`. It can be repeated.
    pub async fn convert(&self, client: &Client, conversion: Conversion) -> Result<()> {
        convert(client, &self.known, conversion).await
    }
}
