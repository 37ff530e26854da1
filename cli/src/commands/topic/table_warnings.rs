//! What changes of a compacted topic, or of its snapshots, mean for its table. No look-up here fails a command.

use std::time::Duration;

use qute_client::raw::{Consent, Snapshots};
use qute_client::{Client, TopicDescription};
use qute_proto::topic::{
    COMPACT_GROUP, HISTORY_MS, SNAPSHOT_SUFFIX, auto_compact, history_ms, is_compacted,
    log_retention_ms,
};
use tokio::time::timeout;

use crate::output::say;

/// The change is made, so its warnings wait no longer.
const PATIENCE: Duration = Duration::from_secs(3);

async fn look_up<T>(call: impl Future<Output = qute_client::Result<T>>) -> Option<T> {
    timeout(PATIENCE, Box::pin(call)).await.ok()?.ok()
}

/// Asking by name would put a denial into the audit log where the caller has no right to that name.
async fn visible_topics(client: &Client) -> Vec<TopicDescription> {
    look_up(client.list_topics()).await.unwrap_or_default()
}

fn has_compacted(topics: &[TopicDescription], name: &str) -> bool {
    topics
        .iter()
        .any(|it| it.name == name && is_compacted(&it.config))
}

fn lost_snapshots(topics: &[TopicDescription], name: &str) -> Option<String> {
    let table = name.strip_suffix(SNAPSHOT_SUFFIX)?;
    has_compacted(topics, table).then(|| {
        format!("these are the snapshots of topic {table}; without them, its table loses the keys that have left its log")
    })
}

fn warn_of_lost_snapshots(topics: &[TopicDescription], name: &str) {
    if let Some(warning) = lost_snapshots(topics, name) {
        say(format_args!("warning: {warning}"));
    }
}

/// The warning for a topic that holds the snapshots of a table.
pub(super) async fn before_delete(client: &Client, name: &str) -> Option<String> {
    lost_snapshots(&visible_topics(client).await, name)
}

/// Says who compacts a table.
pub(super) async fn tell_compaction(client: &Client, topic: &TopicDescription) {
    if !is_compacted(&topic.config) {
        return;
    }
    let name = &topic.name;
    let until = match look_up(Consent::of(client)).await {
        Some(consent) if consent.covers(&topic.config) => {
            "`qute agent` has them in a snapshot (auto_compact is true); plain consumers then see only those within retention_ms".to_owned()
        }
        Some(consent) if consent.can_be_given() => format!(
            "`qute topic compact {name}` has them in a snapshot (auto_compact is false); with auto_compact=true, `qute agent` does that"
        ),
        Some(_) => format!("`qute topic compact {name}` has them in a snapshot"),
        None => "a compactor has them in a snapshot".to_owned(),
    };
    say(format_args!(
        "note: cleanup=compact keeps all records, whatever retention_bytes says, until {until}"
    ));
}

pub(super) async fn after_create(client: &Client, topic: &TopicDescription) {
    after_settings(client, topic).await;
    if is_compacted(&topic.config) {
        warn_of_foreign_snapshots(client, topic).await;
    } else if let Some(table) = topic.name.strip_suffix(SNAPSHOT_SUFFIX)
        && look_up(Snapshots::of(client, table)).await == Some(Snapshots::Linked)
    {
        say(format_args!(
            "warning: this topic is for the snapshots of table {table}: the table's readers may read it, and it can be deleted with the table"
        ));
    }
}

pub(super) async fn after_settings(client: &Client, topic: &TopicDescription) {
    if !is_compacted(&topic.config) {
        if auto_compact(&topic.config) == Some(true) {
            say("note: auto_compact has no effect without cleanup=compact");
        }
        if topic.config.get(HISTORY_MS).is_some_and(|it| it != "off") {
            say("note: history_ms has no effect without cleanup=compact");
        }
        return;
    }
    let name = &topic.name;
    tell_compaction(client, topic).await;
    let partitions = look_up(client.describe_topic(name))
        .await
        .map_or_else(Vec::new, |it| it.partitions);
    let starts = Vec::from_iter(
        partitions
            .iter()
            .filter_map(|it| Some((it.partition, it.log_start_offset?))),
    );
    warn_of_gap(client, name, &starts).await;
}

/// Says so if `history_ms` decides how long the log is kept.
pub(super) fn tell_history(topic: &TopicDescription) {
    if let Some(ms) = history_ms(&topic.config)
        && log_retention_ms(&topic.config) == Some(ms)
    {
        say(format_args!(
            "note: history_ms keeps every record for {ms} ms, however short retention_ms is"
        ));
    }
}

/// For a topic that may have been a table until now.
pub(super) async fn warn_of_hidden_keys(client: &Client, name: &str) {
    if matches!(
        look_up(Snapshots::of(client, name)).await,
        Some(Snapshots::Linked | Snapshots::Unlinked)
    ) {
        say(format_args!(
            "warning: readers no longer get the keys that are only in {name}{SNAPSHOT_SUFFIX}; cleanup=compact brings them back, until retention passes the last snapshot"
        ));
    }
}

/// Until the topic became a table, writing to its snapshot topic needed no right to it.
pub(super) async fn warn_of_foreign_snapshots(client: &Client, topic: &TopicDescription) {
    let snapshots = format!("{}{SNAPSHOT_SUFFIX}", topic.name);
    let topics = visible_topics(client).await;
    // An agent can have created it by now.
    if topics.iter().all(|it| it.name != snapshots)
        || look_up(Snapshots::of(client, &topic.name)).await == Some(Snapshots::Linked)
    {
        return;
    }
    let cuts = look_up(client.groups().offsets(COMPACT_GROUP))
        .await
        .unwrap_or_default();
    if cuts.iter().all(|it| it.partition.topic_id != topic.id) {
        say(format_args!(
            "warning: topic {snapshots} exists already, and no compactor is known to have written it; tables load what it holds"
        ));
    }
}

pub(super) async fn after_delete(client: &Client, name: &str) {
    let (topics, snapshots) = (
        visible_topics(client).await,
        format!("{name}{SNAPSHOT_SUFFIX}"),
    );
    warn_of_lost_snapshots(&topics, name);
    if topics.iter().all(|it| it.name != snapshots) {
        return;
    }
    if look_up(Snapshots::of(client, name)).await == Some(Snapshots::Orphaned) {
        say(format_args!(
            "note: the brokers delete topic {snapshots} within ten minutes, or when {name} is created again"
        ));
    } else {
        say(format_args!(
            "note: topic {snapshots} still has its snapshots; `qute topic delete {snapshots}` deletes them"
        ));
    }
}

/// `starts`: the partitions that lose records, each with its new log start.
pub(super) async fn after_trim(client: &Client, name: &str, starts: &[(u32, u64)]) {
    if starts.is_empty() {
        return;
    }
    let topics = visible_topics(client).await;
    warn_of_lost_snapshots(&topics, name);
    if has_compacted(&topics, name) {
        warn_of_gap(client, name, starts).await;
    }
}

async fn warn_of_gap(client: &Client, name: &str, starts: &[(u32, u64)]) {
    if starts.iter().all(|(_, start)| *start == 0) {
        return;
    }
    let mut cuts = look_up(client.groups().offsets(COMPACT_GROUP))
        .await
        .unwrap_or_default();
    cuts.retain(|it| it.partition.topic.as_deref() == Some(name));
    let cut_of = |partition| {
        cuts.iter()
            .find(|it| it.partition.partition == partition)
            .map_or(0, |it| it.offset)
    };
    if starts
        .iter()
        .any(|&(partition, start)| start > cut_of(partition))
    {
        say(format_args!(
            "warning: no snapshot is known to have the records below this log start; without one, tables fail until `qute topic compact {name} --accept-loss`"
        ));
    }
}
