//! Takes deleted topics out of their groups, and keeps them out.
//!
//! S22: a topic that this broker does not know may be too new. Only topics whose deletion the directory knows of are removed.
//! S27: a leader with stale metadata still serves a deleted topic. A claim without its offset would read it again from the start.

use std::collections::BTreeSet;
use std::time::Duration;

use qute_env::Threshold;
use qute_proto::ids::TopicId;
use qute_proto::internal::ForgetTopics;
use qute_proto::internal::groups_command::Command;
use qute_proto::v1::{self, ErrorCode};

use super::partition::Coordinator;
use crate::cluster::metadata::features;

/// Topics in one command.
const TOPICS_MAX: Threshold<usize> = Threshold::new("groups.cleanup_topics_max", 1000, &[1]);
/// Less than a member has for publishing its assignment.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(800);

/// Removes the claims, offsets and subscriptions of deleted topics.
pub(super) async fn remove(coordinator: &Coordinator) {
    let known = &coordinator.context.directory.topics;
    let topics: BTreeSet<TopicId> = coordinator.read(|groups| {
        let groups = groups.iter_after("");
        groups.flat_map(|(_, group)| group.topics()).collect()
    });
    let mut deleted = topics
        .into_iter()
        .filter(|topic| known.is_deleted(*topic))
        .peekable();
    while deleted.peek().is_some() {
        let topic_ids: Vec<_> = deleted.by_ref().take(TOPICS_MAX.get()).collect();
        tracing::info!(topics = ?topic_ids, "removing deleted topics from their groups");
        let topic_ids = topic_ids.into_iter().map(TopicId::to_wire).collect();
        qute_env::reached("groups.deleted_topic_forgotten");
        let level = coordinator.context.metadata.view().feature_level;
        let command = Command::ForgetTopics(ForgetTopics {
            topic_ids,
            keeps_tombstones: level >= features::TOPIC_TOMBSTONES,
        });
        if let Err(refused) = coordinator.command(command).await {
            // The next run finds them again.
            tracing::debug!(error = refused.message, "deleted topics were not removed");
            return;
        }
    }
}

/// Drops deleted topics from an assignment. A removal between this call and the assignment's entry raises the generation,
/// which voids the assignment.
///
/// # Errors
/// `NOT_READY` if only `__cluster` can tell, and does not answer. The assignment is then requested again.
pub(super) async fn unassign(
    coordinator: &Coordinator,
    assignment: &mut [v1::MemberAssignment],
) -> Result<(), v1::Error> {
    let known = &coordinator.context.directory.topics;
    let topic_of = |share: &v1::TopicPartitions| TopicId::from_wire(&share.topic_id);
    let shares = assignment.iter().flat_map(|it| &it.partitions);
    let mut deleted: BTreeSet<_> = shares.filter_map(topic_of).collect();
    deleted.retain(|&topic| {
        known.is_deleted(topic) || coordinator.read(|groups| groups.has_tombstone(topic))
    });
    // Either this broker's metadata is stale, or a recovery of `__cluster` has lost the deletion.
    if deleted
        .iter()
        .any(|&topic| known.exists(topic) || !known.is_deleted(topic))
    {
        qute_env::reached("groups.deletion_in_doubt");
        let confirmed = coordinator.context.metadata.confirmed_view();
        let confirmed = tokio::time::timeout(CONFIRM_TIMEOUT, confirmed)
            .await
            .ok()
            .and_then(Result::ok);
        let Some(view) = confirmed.as_ref().and_then(|it| it.current()) else {
            let text = "a member subscribes to a deleted topic, and `__cluster` does not confirm the deletion yet";
            return Err(v1::Error::new(ErrorCode::NotReady, text));
        };
        deleted.retain(|topic| !view.topics_by_id.contains_key(topic));
    }
    for member in assignment {
        member
            .partitions
            .retain(|it| topic_of(it).is_none_or(|topic| !deleted.contains(&topic)));
    }
    Ok(())
}
