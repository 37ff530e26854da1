//! Asks leaders for the bounds of the partitions that the coordinator names.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use qute_proto::v1;

use crate::admin::{OffsetSpec, list_each_offset};
use crate::client::Shared;
use crate::env;

/// A partition that takes longer is left to the next poll.
const POLL_LIMIT: Duration = Duration::from_secs(2);

pub(super) async fn poll(
    shared: Arc<Shared>,
    polls: Vec<v1::PartitionEnd>,
) -> Vec<v1::PartitionEnd> {
    let (view, deadline, mut calls) =
        (shared.routing.view(), env::deadline(POLL_LIMIT), Vec::new());
    for polls in polls.chunk_by(|a, b| a.topic_id == b.topic_id) {
        let Some(topic) = view
            .topics
            .values()
            .find(|it| it.id.to_wire() == polls[0].topic_id)
        else {
            continue;
        };
        let (queries, shared) = (
            Vec::from_iter(polls.iter().map(|it| (it.partition, OffsetSpec::End))),
            &shared,
        );
        calls.push(async move {
            (
                polls,
                list_each_offset(shared, topic, &queries, deadline).await,
            )
        });
    }
    let answers = join_all(calls).await;
    let answers = answers
        .into_iter()
        .flat_map(|(polls, listed)| polls.iter().zip(listed));
    let ends = answers.filter_map(|(poll, listed)| {
        let listed = listed.ok()?;
        Some(v1::PartitionEnd {
            high_watermark: listed.high_watermark,
            leader_epoch: listed.leader_epoch,
            log_start: listed.log_start_offset.min(listed.high_watermark),
            ..poll.clone()
        })
    });
    ends.collect()
}
