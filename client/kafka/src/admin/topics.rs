//! Grows, trims and deletes topics. An answer waits until the change can be used, whatever the request's timeout.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::delete_records_request::DeleteRecordsPartition;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, TopicName,
};
use qute_client::{ErrorKind, raw};
use qute_proto::ids::TopicId;
use qute_proto::partition::PARTITIONS_MAX;
use qute_proto::topic::SNAPSHOT_SUFFIX;
use tracing::warn;

use super::outcome::{Outcome, Refusal, code, refuse, run_each, text};
use crate::context::Context;
use crate::error::ResponseError;

/// Hides a snapshot topic, whose table would lose keys by a trim or a retention. DeleteTopics still finds it, because programs
/// for earlier releases delete it with its table.
pub(super) fn visible(topic: raw::Topic) -> Outcome<raw::Topic> {
    match topic.holds_snapshots() {
        true => refuse(
            ResponseError::UnknownTopicOrPartition,
            "the name is reserved for the snapshots of a compacted topic",
        ),
        false => Ok(topic),
    }
}

pub(super) fn partition_count(count: i32) -> Outcome<u32> {
    match u32::try_from(count) {
        Ok(count @ 1..=PARTITIONS_MAX) => Ok(count),
        _ => refuse(
            ResponseError::InvalidPartitions,
            format!("a topic has 1 to {PARTITIONS_MAX} partitions"),
        ),
    }
}

pub(crate) async fn create_partitions(
    cx: &Context,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let outcomes = run_each(
        &request.topics,
        |it| &it.name,
        |it| grow(cx, it, request.validate_only),
    )
    .await;
    let results = outcomes.into_iter().map(|(topic, outcome)| {
        CreatePartitionsTopicResult::default()
            .with_name(topic.name.clone())
            .with_error_code(code(&outcome))
            .with_error_message(text(&outcome))
    });
    CreatePartitionsResponse::default().with_results(results.collect())
}

async fn grow(cx: &Context, wanted: &CreatePartitionsTopic, validate_only: bool) -> Outcome<()> {
    let topic = visible(raw::Topic::current(cx.client(), &wanted.name).await?)?;
    let (present, count) = (topic.partitions(), partition_count(wanted.count)?);
    if count <= present {
        return refuse(
            ResponseError::InvalidPartitions,
            format!("the topic already has {present} partitions"),
        );
    }
    if topic.is_compacted() {
        let text = "a compacted topic cannot grow: the old value of a moved key would outlive its deletion";
        return refuse(ResponseError::PolicyViolation, text);
    }
    let assigned = wanted.assignments.as_ref().map_or(0, Vec::len);
    if assigned != 0 && assigned != (count - present) as usize {
        return refuse(
            ResponseError::InvalidReplicaAssignment,
            "the assignment must have one entry for each new partition",
        );
    }
    if validate_only {
        let consent = raw::Consent::of(cx.client()).await?;
        if let Some(admin) = raw::TopicAdmin::new(cx.client(), consent) {
            let checked = admin.validate_growth(&topic, count).await;
            checked.map_err(|error| Refusal::of(&error, ResponseError::InvalidPartitions))?;
        }
    } else {
        let grown = cx.client().add_partitions(topic.name(), count).await;
        grown.map_err(|error| Refusal::of(&error, ResponseError::InvalidPartitions))?;
        warn!(
            topic = topic.name(),
            "a Kafka client has added partitions: keys that move lose their order, also those of Rust writers"
        );
    }
    Ok(())
}

pub(crate) async fn delete_topics(
    cx: &Context,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let mut topics = request.topics;
    for name in request.topic_names {
        topics.push(DeleteTopicState::default().with_name(Some(name)));
    }
    let outcomes = run_each(&topics, |it| (&it.name, it.topic_id), |it| delete(cx, it)).await;
    let responses = outcomes.into_iter().map(|(wanted, outcome)| {
        let (name, id) = match &outcome {
            Ok(topic) => (
                Some(TopicName(topic.name().to_owned().into())),
                topic.id().0,
            ),
            Err(_) => (wanted.name.clone(), wanted.topic_id),
        };
        DeletableTopicResult::default()
            .with_name(name)
            .with_topic_id(id)
            .with_error_code(code(&outcome))
            .with_error_message(text(&outcome))
    });
    DeleteTopicsResponse::default().with_responses(responses.collect())
}

async fn delete(cx: &Context, wanted: &DeleteTopicState) -> Outcome<raw::Topic> {
    let (client, id) = (cx.client(), TopicId(wanted.topic_id));
    let refusal = |error: qute_client::Error| match error.kind() {
        ErrorKind::NotFound if wanted.name.is_none() => Refusal {
            error: ResponseError::UnknownTopicId,
            ..error.into()
        },
        _ => error.into(),
    };
    let topic = match (&wanted.name, id.0.is_nil()) {
        (Some(name), true) if qute_proto::topic::check_name(name).is_err() => {
            return refuse(
                ResponseError::UnknownTopicOrPartition,
                "no topic can have this name",
            );
        }
        (Some(name), true) => raw::Topic::current(client, name).await?,
        (None, false) => raw::Topic::cached_by_id(client, id)
            .await
            .map_err(refusal)?,
        _ => {
            return refuse(
                ResponseError::InvalidRequest,
                "give either the topic's name or its id",
            );
        }
    };
    topic.delete_with_snapshots(client).await.map_err(refusal)?;
    let snapshots = format!("{}{SNAPSHOT_SUFFIX}", topic.name());
    if topic.is_compacted()
        && matches!(
            raw::Snapshots::of(client, topic.name()).await,
            Ok(raw::Snapshots::Unlinked)
        )
    {
        warn!(
            topic = topic.name(),
            "a compacted topic was deleted, and the topic {snapshots} still has its snapshots"
        );
    }
    Ok(topic)
}

pub(crate) async fn delete_records(
    cx: &Context,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let mut wanted = Vec::new();
    for topic in &request.topics {
        wanted.extend(
            topic
                .partitions
                .iter()
                .map(|it| (topic.name.clone(), it.clone())),
        );
    }
    let outcomes = run_each(
        &wanted,
        |(name, it)| (name, it.partition_index),
        |(name, it)| trim(cx, name, it),
    )
    .await;
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for ((name, partition), outcome) in outcomes {
        let result = DeleteRecordsPartitionResult::default()
            .with_partition_index(partition.partition_index)
            .with_error_code(code(&outcome))
            .with_low_watermark(outcome.map_or(-1, u64::cast_signed));
        topics.entry(name).or_default().push(result);
    }
    let topics = topics.into_iter().map(|(name, partitions)| {
        DeleteRecordsTopicResult::default()
            .with_name(name.clone())
            .with_partitions(partitions)
    });
    DeleteRecordsResponse::default().with_topics(topics.collect())
}

/// Returns the new log start.
async fn trim(cx: &Context, name: &str, wanted: &DeleteRecordsPartition) -> Outcome<u64> {
    // S29: a deletion does not rest on a cached `cleanup`.
    let topic = visible(raw::Topic::open(cx.client(), name).await?)?;
    if topic.is_compacted() {
        return refuse(ResponseError::PolicyViolation, "the topic is compacted");
    }
    // A negative number becomes one that no topic has.
    let partition = wanted.partition_index.cast_unsigned();
    let before = match wanted.offset {
        -1 => topic.partition(partition).bounds().await?.end,
        offset @ 0.. => offset.cast_unsigned(),
        _ => return refuse(ResponseError::OffsetOutOfRange, "the offset is negative"),
    };
    let bounds = cx.client().trim(name, partition, before).await;
    let bounds = bounds.map_err(|error| Refusal::of(&error, ResponseError::OffsetOutOfRange))?;
    cx.shared.trims.fetch_add(1, Ordering::Relaxed);
    Ok(bounds.log_start_offset)
}
