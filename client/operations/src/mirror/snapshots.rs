//! Recognizes the snapshot topics of the source.

use std::ops::ControlFlow;

use qute_client::raw::SnapshotMarker;
use qute_client::{ConsumedRecord, TopicDescription};
use qute_proto::topic::SNAPSHOT_SUFFIX;

use super::Mirroring;
use super::options::is_snapshot;
use super::state::map::read_range;
use crate::error::Error;

pub(super) fn marker_of(record: &ConsumedRecord) -> qute_client::Result<Option<SnapshotMarker>> {
    let value = record.value.as_deref().filter(|_| record.key.is_none());
    SnapshotMarker::decode(value.unwrap_or_default())
}

/// Snapshots outlast the deletion of their table, and would spoil those that are made of its copy.
pub(super) async fn holds_snapshots(
    mirroring: &Mirroring<'_>,
    topic: &TopicDescription,
    all: &[TopicDescription],
) -> Result<bool, Error> {
    if !topic.name.ends_with(SNAPSHOT_SUFFIX) {
        return Ok(false);
    }
    if is_snapshot(&topic.name, all) {
        mirroring
            .snapshot_topics
            .borrow_mut()
            .insert(topic.id, true);
    }
    let mut verdict = mirroring.snapshot_topics.borrow().get(&topic.id).copied();
    if verdict.is_none()
        && let Ok(described) = mirroring.source.describe_topic(&topic.name).await
        && let Some(filled) = described
            .partitions
            .iter()
            .find(|it| it.log_start_offset < it.high_watermark)
    {
        let first = filled.log_start_offset.unwrap_or(0);
        let place = (topic.name.as_str(), filled.partition);
        let read = Box::pin(read_range(
            &mirroring.source,
            place,
            first..first + 1,
            |record| {
                verdict = Some(!matches!(marker_of(record), Ok(None)));
                ControlFlow::Break(())
            },
        ))
        .await;
        if let Some(error) = read.err().filter(Error::is_retriable) {
            return Err(error.at("source"));
        }
        mirroring
            .snapshot_topics
            .borrow_mut()
            .extend(verdict.map(|it| (topic.id, it)));
    }
    Ok(verdict == Some(true))
}
