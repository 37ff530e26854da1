//! Changes of `cleanup.policy` that turn a log into a table or back. They neither hide a key that should stay, nor leave a table
//! that readers refuse.

use std::collections::BTreeMap;

use qute_client::TopicChanges;
use qute_client::raw::{self, Code};
use qute_client::table::Conversion;
use qute_proto::topic::{
    CLEANUP, CLEANUP_COMPACT, SNAPSHOT_SUFFIX, is_compacted, log_retention_ms,
};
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

/// Refuses changes that would hide keys.
pub(super) async fn check(
    cx: &Context,
    topic: &raw::Topic,
    settings: &Settings,
    changes: &TopicChanges,
) -> Outcome<()> {
    let after = changed(settings, changes);
    if !is_compacted(settings) || is_compacted(&after) || !topic.has_deleted_records().await? {
        return Ok(());
    }
    let retention_ms = log_retention_ms(&after);
    match topic
        .convert(cx.client(), Conversion::CheckToLog { retention_ms })
        .await
    {
        Err(error) if raw::code(&error) == Code::InvalidArgument => refuse(
            ResponseError::InvalidConfig,
            format!(
                "cleanup.policy cannot change with this retention.ms: {error}. Set a shorter one, or keep compact"
            ),
        ),
        checked => Ok(checked?),
    }
}

/// Makes changes that have passed [`check`].
pub(super) async fn alter(
    cx: &Context,
    topic: &raw::Topic,
    settings: &Settings,
    changes: TopicChanges,
) -> Outcome<()> {
    let after = changed(settings, &changes);
    match (is_compacted(settings), is_compacted(&after)) {
        (false, true) => Box::pin(make_table(cx, topic, settings, changes)).await,
        (true, false) => Box::pin(make_log(cx, topic, log_retention_ms(&after), changes)).await,
        _ => apply(cx, topic, changes).await,
    }
}

async fn apply(cx: &Context, topic: &raw::Topic, changes: TopicChanges) -> Outcome<()> {
    let altered = cx.client().alter_topic(topic.name(), changes).await;
    altered.map_err(|error| Refusal::of(&error, ResponseError::InvalidConfig))?;
    Ok(())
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

/// The snapshots go first, so that a client's retry finishes the work.
async fn make_log(
    cx: &Context,
    topic: &raw::Topic,
    retention_ms: Option<u64>,
    changes: TopicChanges,
) -> Outcome<()> {
    // This changes nothing, and shows the caller's right before anything is erased.
    apply(cx, topic, TopicChanges::new().set(CLEANUP, CLEANUP_COMPACT)).await?;
    let conversion = Conversion::ToLog { retention_ms };
    if let Err(error) = topic.convert(cx.client(), conversion).await
        && (error.is_retriable() || raw::code(&error) == Code::InvalidArgument)
    {
        return Err(Refusal::of(&error, ResponseError::InvalidConfig));
    }
    apply(cx, topic, changes).await?;
    // A compactor can have written another snapshot meanwhile.
    if let Err(error) = topic.convert(cx.client(), conversion).await {
        warn!(topic = topic.name(), %error, "the snapshots of a former table are not erased, so their keys can return if it becomes compacted again");
    }
    Ok(())
}
