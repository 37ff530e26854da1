//! The round of one table: prepares its snapshot topic, and runs the rounds of its partitions side by side.

use std::sync::Arc;

use futures::future::{BoxFuture, join_all};
use qute_proto::features;
use qute_proto::topic::{RESTORING_RETENTION_MS, history_ms};
use qute_proto::v1;
use tracing::debug;

use super::context::Context;
use super::survey::{LEADER_WAIT, Place, survey};
use super::{Compaction, round};
use crate::admin::{TopicChanges, TopicSpec};
use crate::error::{Code, Error, Result};
use crate::routing::{Destination, Topic, TopicsInUse};
use crate::table::source::Source;
use crate::trace;

/// A trim frees only closed segments. Large snapshots close them by their size, and small ones by their age.
const SEGMENT_BYTES: usize = 16 << 20;
const SEGMENT_MS: &str = "10000";
/// The snapshot topic is created with these settings of the compacted one.
const INHERITED: [&str; 4] = ["batch_bytes", "replicas", "segment_bytes", "segment_ms"];

/// Its log can still lack records, and the restore writes its first snapshots.
pub(super) fn is_being_restored(table: &Topic) -> bool {
    table.retention_ms == Some(RESTORING_RETENTION_MS)
}

/// A table that is skipped has no results.
pub(super) fn compact<'a>(
    context: &'a Context,
    name: &'a str,
) -> BoxFuture<'a, Result<Vec<Compaction>>> {
    Box::pin(async move {
        let shared = &context.client.shared;
        let source = Source::find(&context.client, name).await?;
        let Some(snapshots) = Box::pin(prepare(context, &source)).await? else {
            return Ok(Vec::new());
        };
        let _in_use = TopicsInUse::of(&shared.routing, &snapshots.name);
        let places = Place::all_of(&source.topic, Some(&snapshots));
        let statuses = survey(shared, &places, LEADER_WAIT).await?;
        let mut rounds = Vec::new();
        for (number, status) in (0..).zip(statuses) {
            rounds.push(round::run(
                context,
                &source,
                &snapshots,
                number,
                status.ok(),
            ));
        }
        let results = join_all(rounds).await;
        results.into_iter().collect()
    })
}

/// Returns the snapshot topic, which it creates if necessary, or `None` to skip the table.
pub(super) async fn prepare(context: &Context, source: &Source) -> Result<Option<Arc<Topic>>> {
    let is_automatic = context.settings.is_automatic;
    if is_being_restored(&source.topic) {
        let problem = "its restore is unfinished: let `qute cluster restore` finish first";
        return match is_automatic {
            true => Ok(None),
            false => Err(Error::new(Code::NotReady, problem).with_topic(&source.topic.name)),
        };
    }
    let mut is_created = false;
    if source.snapshot_topic().await?.is_none() {
        // The replicas of a snapshot topic count towards the limits of the cluster.
        if is_automatic && is_unused(source).await? {
            return Ok(None);
        }
        let _permit = context.creations.acquire().await;
        is_created = create(source).await?;
    }
    let snapshots = check(source, is_automatic).await?;
    let routing = &source.client.shared.routing;
    // The snapshot topic was found by its name, so it can be that of a later table.
    let Some(table) = routing.confirm(&source.topic).await? else {
        return Ok(Some(snapshots));
    };
    let Some(error) = table.error(&source.topic) else {
        return Ok(Some(snapshots));
    };
    // Below feature level 5, it can have been created after the deletion. A later table may have snapshots in it already.
    if is_created && error.exact() == Code::UnknownTopic {
        let request = v1::DeleteTopicRequest {
            name: snapshots.name.to_string(),
            topic_id: snapshots.id.to_wire(),
            with_snapshots: false,
        };
        routing
            .ask(&Destination::Controller, source.deadline(), request)
            .await?;
    }
    Err(error)
}

/// Whether the table has never had a record. It waits for all leaders only if no other partition has one.
async fn is_unused(source: &Source) -> Result<bool> {
    let places = Place::all_of(&source.topic, None);
    let statuses = survey(&source.client.shared, &places, LEADER_WAIT).await?;
    if statuses.iter().flatten().any(|it| it.log.offsets.end > 0) {
        return Ok(false);
    }
    let ends = source.ends().await?;
    Ok(ends.iter().all(|end| *end == 0))
}

/// Returns false if somebody else was faster.
async fn create(source: &Source) -> Result<bool> {
    let mut spec = TopicSpec::new(&*source.snapshots_name)
        .partitions(source.topic.partitions())
        .config("retention_ms", "-1")
        .config("segment_bytes", SEGMENT_BYTES.to_string())
        .config("segment_ms", SEGMENT_MS);
    let mut settings = source
        .client
        .describe_topic(&source.topic.name)
        .await?
        .config;
    // With a history, old values are to leave the disk on time, and a trimmed snapshot stays until its segment closes.
    if history_ms(&settings).is_some() {
        settings.remove("segment_ms");
    }
    spec.config.extend(
        settings
            .into_iter()
            .filter(|(key, _)| INHERITED.contains(&key.as_str())),
    );
    match source
        .client
        .admin()
        .create_snapshot_topic(spec, source.topic.id)
        .await
    {
        Err(error) if error.exact() == Code::TopicExists => Ok(false),
        created => created.map(|_| true),
    }
}

/// Refuses a topic that could lose snapshots.
async fn check(source: &Source, is_automatic: bool) -> Result<Arc<Topic>> {
    let (client, name) = (&source.client, &source.snapshots_name);
    let partitions = source.topic.partitions();
    let settings = client.describe_topic(name).await?.config;
    let topic = client.shared.routing.topic(name, source.deadline()).await?;
    let has_limit = topic.retention_ms.is_some()
        || settings.get("retention_bytes").is_some_and(|it| it != "-1");
    if has_limit || topic.partitions() < partitions {
        let problem = format!(
            "to hold snapshots, it needs retention_ms=-1, retention_bytes=-1 and {partitions} partitions"
        );
        return Err(Error::new(Code::InvalidSnapshot, problem).with_topic(name));
    }
    if is_automatic && is_unlinked(source).await? {
        check_adopted(source, &topic).await?;
        return Ok(topic);
    }
    // Restores and earlier releases create it without this setting.
    if !settings.contains_key("segment_ms") {
        let changes = TopicChanges::new().set("segment_ms", SEGMENT_MS);
        if let Err(error) = client.alter_topic(name, changes).await {
            debug!(target: trace::TABLE, %error, "trimmed snapshots stay on the disk until their segment is full");
        }
    }
    Ok(topic)
}

/// Whether the brokers say that the snapshot topic was not created for a table.
async fn is_unlinked(source: &Source) -> Result<bool> {
    let names = vec![source.snapshots_name.to_string()];
    let answer = source
        .client
        .admin()
        .metadata(names, source.deadline())
        .await?;
    Ok(answer.feature_level >= features::AUTO_COMPACT
        && answer.topics.iter().any(|it| it.table_id.is_empty()))
}

/// An unlinked topic can be somebody else's, whose later records a trim would delete. So only a compactor that was asked for
/// writes its first snapshots. A partition that has records and no snapshot is refused by its round.
async fn check_adopted(source: &Source, snapshots: &Arc<Topic>) -> Result<()> {
    for partition in 0..source.topic.partitions() {
        if source.bounds(snapshots, partition).await?.is_empty() {
            let table = &source.topic.name;
            let problem = format!(
                "it was not created for the table {table}: delete it if it is unused, or run `qute topic compact {table}` once to keep the snapshots in it"
            );
            return Err(Error::new(Code::InvalidSnapshot, problem).with_topic(&snapshots.name));
        }
    }
    Ok(())
}
