//! Changes of `cleanup.policy` that turn a log into a table or back. They neither hide a key that should stay, nor leave a table
//! that readers refuse.

use std::collections::BTreeMap;

use qute_client::TopicChanges;
use qute_client::raw::{self, Code};
use qute_client::table::Conversion;
use qute_proto::topic::{SNAPSHOT_SUFFIX, is_compacted, log_retention_ms};
use tracing::warn;

use super::outcome::{Outcome, Refusal, refuse};
use crate::context::Context;
use crate::error::ResponseError;

type Settings = BTreeMap<String, String>;

fn changed(settings: &Settings, changes: &TopicChanges) -> Settings {
    let mut after = settings.clone();
    after.retain(|key, _| !changes.unset.contains(key));
    after.extend(changes.set.clone());
    after
}

/// Whether these changes turn a log into a table, or back.
pub(super) fn converts(settings: &Settings, changes: &TopicChanges) -> bool {
    is_compacted(settings) != is_compacted(&changed(settings, changes))
}

/// Refuses changes that would hide keys, or bring deleted ones back.
pub(super) async fn check(
    cx: &Context,
    topic: &raw::Topic,
    settings: &Settings,
    changes: &TopicChanges,
) -> Outcome<()> {
    if !converts(settings, changes) || !topic.has_deleted_records().await? {
        return Ok(());
    }
    let (name, is_table) = (topic.name(), is_compacted(settings));
    // A key that a log has deleted must not return, however old it is.
    let retention_ms = log_retention_ms(&changed(settings, changes)).filter(|_| is_table);
    let conversion = Conversion::Check { retention_ms };
    let Err(error) = topic.convert(cx.client(), conversion).await else {
        return Ok(());
    };
    let text = match (raw::code(&error), is_table) {
        (Code::InvalidArgument, true) => format!(
            "cleanup.policy cannot change with this retention.ms: {error}. Set a shorter one, or keep compact"
        ),
        (Code::InvalidArgument, false) => format!(
            "cleanup.policy cannot become compact: an earlier snapshot has keys that the log has deleted. Drop them with `qute topic delete {name}{SNAPSHOT_SUFFIX}`, or keep them with `qute topic alter {name} --set cleanup=compact`"
        ),
        (_, true) => return Err(error.into()),
        (_, false) => return refuse_table(name, error),
    };
    refuse(ResponseError::InvalidConfig, text)
}

/// Makes changes that have passed [`check`]. A request that names the policy of a log also finishes an interrupted change to it.
pub(super) async fn alter(
    cx: &Context,
    topic: &raw::Topic,
    settings: &Settings,
    changes: TopicChanges,
    names_policy: bool,
) -> Outcome<()> {
    let was_table = is_compacted(settings);
    if !was_table && converts(settings, &changes) {
        return Box::pin(make_table(cx, topic, settings, changes)).await;
    }
    // S29: snapshots are erased only once the topic is a log.
    let after = apply(cx, topic, changes).await?;
    if !is_compacted(&after) && (was_table || (names_policy && has_snapshots(cx, topic).await?)) {
        erase_snapshots(cx, topic, log_retention_ms(&after)).await?;
    }
    Ok(())
}

/// Returns the new settings.
async fn apply(cx: &Context, topic: &raw::Topic, changes: TopicChanges) -> Outcome<Settings> {
    match Box::pin(cx.client().alter_topic(topic.name(), changes)).await {
        Ok(altered) => Ok(altered.config),
        Err(error) => Err(Refusal::of(&error, ResponseError::InvalidConfig)),
    }
}

/// The change comes first: it stops retention, and brokers link a snapshot topic only to a table.
async fn make_table(
    cx: &Context,
    topic: &raw::Topic,
    settings: &Settings,
    changes: TopicChanges,
) -> Outcome<()> {
    let mut back = TopicChanges::new();
    for key in changes.set.keys().chain(&changes.unset) {
        back = match settings.get(key) {
            Some(value) => back.set(key, value),
            None => back.unset(key),
        };
    }
    apply(cx, topic, changes).await?;
    let Err(error) = topic.begin_table(cx.client()).await else {
        return Ok(());
    };
    let name = topic.name();
    if apply(cx, topic, back).await.is_err() {
        warn!(topic = name, %error, "a topic became compacted without its first snapshot: if it had deleted records, readers refuse it until `qute topic compact {name} --accept-loss`");
    }
    refuse_table(name, error)
}

fn refuse_table(name: &str, error: qute_client::Error) -> Outcome<()> {
    if error.is_retriable() {
        return Err(error.into());
    }
    refuse(
        ResponseError::InvalidConfig,
        format!(
            "cleanup.policy cannot become compact: the topic has deleted records, which has to be noted in {name}{SNAPSHOT_SUFFIX}: {error}"
        ),
    )
}

async fn has_snapshots(cx: &Context, topic: &raw::Topic) -> Outcome<bool> {
    let snapshots = Box::pin(raw::Snapshots::of(cx.client(), topic.name())).await?;
    Ok(snapshots == raw::Snapshots::Linked)
}

/// Fails only if the client's retry can help.
async fn erase_snapshots(
    cx: &Context,
    topic: &raw::Topic,
    retention_ms: Option<u64>,
) -> Outcome<()> {
    let conversion = Conversion::ToLog { retention_ms };
    if let Err(error) = topic.convert(cx.client(), conversion).await {
        let name = topic.name();
        warn!(topic = name, %error, "the snapshots of a former table are not erased: `qute topic delete {name}{SNAPSHOT_SUFFIX}` does that");
        if error.is_retriable() {
            return Err(error.into());
        }
    }
    Ok(())
}
