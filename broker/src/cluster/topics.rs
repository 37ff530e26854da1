//! Creates, alters and deletes topics. This runs on the controller.
//!
//! Every broker refuses invalid names, numbers and settings. All other refusals come from the controller after
//! a ReadIndex round, so they are final.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use qute_proto::ids::{BrokerId, TopicId};
use qute_proto::internal::{
    AddPartitionsCommand, AlterTopicCommand, BrokerList, ClusterCommand, CreateTopicCommand,
    DeleteTopicCommand, cluster_command::Command,
};
use qute_proto::topic;
use qute_proto::v1::{self, ErrorCode};
use tokio::sync::watch;

use super::facade::Inner;
use super::features;
use super::placement::{self, PARTITIONS_DEFAULT, PlacementError};
use super::proposer::{AppliedCommand, Proposer};
use super::settings::{self, SettingsError, TopicSettings};
use super::view::{ClusterView, Topic};

/// How long a command may take to be applied.
pub(super) const DECIDE_DEADLINE: Duration = Duration::from_secs(8);

pub(super) fn encode(command: Command) -> Bytes {
    ClusterCommand {
        command: Some(command),
    }
    .encode_to_vec()
    .into()
}

fn refused(problem: PlacementError) -> v1::Error {
    let code = match problem {
        PlacementError::NotEnoughBrokers { .. } | PlacementError::NoRoom => {
            ErrorCode::NotEnoughBrokers
        }
        PlacementError::Replicas(_) | PlacementError::Partitions(_) => ErrorCode::InvalidArgument,
    };
    v1::Error::new(code, problem.to_string())
}

/// Translates the error. If founding brokers have yet to register, the client may try again.
pub(super) fn not_placed(problem: PlacementError, view: &ClusterView) -> v1::Error {
    if problem.passes_with(view.awaited()) {
        let text = format!("{problem}: not all founding brokers have registered yet");
        return v1::Error::new(ErrorCode::NotReady, text);
    }
    refused(problem)
}

pub(super) fn lists(placed: Vec<Vec<BrokerId>>) -> Vec<BrokerList> {
    let list = |brokers: Vec<BrokerId>| BrokerList {
        broker_ids: brokers.into_iter().map(|broker| broker.0).collect(),
    };
    placed.into_iter().map(list).collect()
}

/// Programs may not change the topics of the cluster itself.
fn refuse_internal(name: &str, action: &str) -> Result<(), v1::Error> {
    if name != topic::GROUPS_NAME {
        return Ok(());
    }
    let text = format!("`{name}` belongs to the cluster itself and cannot be {action}");
    Err(v1::Error::new(ErrorCode::InvalidArgument, text))
}

/// This answer is final, because the controller has confirmed that it leads.
fn unknown(message: String) -> v1::Error {
    v1::Error {
        authoritative: true,
        ..v1::Error::new(ErrorCode::UnknownTopic, message)
    }
}

/// Creates a topic. On return, this broker's view contains it.
///
/// # Errors
/// An error with a code.
///
/// # Cancel safety
/// The topic may have been created although the call was dropped.
pub(super) async fn create(
    request: v1::CreateTopicRequest,
    inner: &Inner,
) -> Result<(Arc<Topic>, u64), v1::Error> {
    topic::check_name(&request.name)
        .map_err(|problem| v1::Error::new(ErrorCode::InvalidTopicName, problem.to_string()))?;
    let mut config = settings::normalize(&request.config)
        .map_err(|problem| v1::Error::new(ErrorCode::InvalidArgument, problem.to_string()))?;
    if request.replicas != 0 {
        config.insert(settings::REPLICAS.to_owned(), request.replicas.to_string());
    }
    let wanted = TopicSettings::from_config(&config).replicas;
    let partitions = match request.partitions {
        0 => PARTITIONS_DEFAULT,
        n => n,
    };
    placement::check(partitions, wanted.unwrap_or(1)).map_err(refused)?;
    let admission = inner.admit().await?;
    let (now, mut view) = (Arc::clone(&admission.view), inner.view.clone());
    if now.topics.contains_key(&request.name) {
        return Err(v1::Error::new(
            ErrorCode::TopicExists,
            format!("topic `{}` exists", request.name),
        ));
    }
    let automatic = placement::automatic_replicas(placement::members(&now));
    let replicas = wanted.unwrap_or(automatic);
    let placed = admission.place(&request.name, partitions, replicas, |id| inner.is_alive(id))?;
    let id = TopicId::random();
    let command = encode(Command::CreateTopic(CreateTopicCommand {
        name: request.name.clone(),
        topic_id: id.to_wire(),
        config,
        placement: lists(placed),
    }));
    let decided = decide(&inner.proposer, command, &mut view).await?;
    let topic = view.borrow().topics_by_id.get(&id).cloned();
    match topic {
        Some(topic) => {
            tracing::info!(topic = topic.name, %id, partitions, replicas, "topic created");
            Ok((topic, decided.index))
        }
        None => Err(v1::Error::new(
            ErrorCode::UnknownTopic,
            format!(
                "topic `{}` was created and then deleted by another request",
                request.name
            ),
        )),
    }
}

/// Raises the number of a topic's partitions. On return, this broker's view contains them. Does nothing if the
/// topic has that number already.
///
/// # Errors
/// An error with a code. `UNKNOWN_TOPIC` is final.
///
/// # Cancel safety
/// The partitions may have been added although the call was dropped.
pub(super) async fn add_partitions(
    request: v1::AddPartitionsRequest,
    inner: &Inner,
) -> Result<(Arc<Topic>, u64), v1::Error> {
    refuse_internal(&request.name, "enlarged")?;
    topic::check_name(&request.name)
        .map_err(|problem| v1::Error::new(ErrorCode::InvalidTopicName, problem.to_string()))?;
    let wanted_id = wanted_incarnation(&request.topic_id)?;
    placement::check(request.partitions, 1).map_err(refused)?;
    let admission = inner.admit().await?;
    let (now, mut view) = (Arc::clone(&admission.view), inner.view.clone());
    let topic = &incarnation(&now, &request.name, wanted_id)?;
    let present = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    placement::check_growth(&topic.name, present, request.partitions)
        .map_err(|text| v1::Error::new(ErrorCode::InvalidArgument, text))?;
    if request.partitions == present {
        return Ok((Arc::clone(topic), now.index));
    }
    // The new partitions get as many replicas as the present ones have.
    let replicas = topic.partitions.iter().map(|one| one.replicas.len()).max();
    let replicas = u32::try_from(replicas.unwrap_or(1)).unwrap_or(1);
    let added = request.partitions - present;
    let placed = admission.place(&topic.name, added, replicas, |id| inner.is_alive(id))?;
    let command = encode(Command::AddPartitions(AddPartitionsCommand {
        topic_id: topic.id.to_wire(),
        partitions: request.partitions,
        placement: lists(placed),
        halve_key_ranges: true,
    }));
    let decided = decide(&inner.proposer, command, &mut view).await?;
    let grown = view.borrow().topics_by_id.get(&topic.id).cloned();
    let Some(grown) = grown else {
        let text = format!(
            "topic `{}` has been deleted by another request",
            request.name
        );
        return Err(unknown(text));
    };
    tracing::info!(
        topic = topic.name, id = %topic.id, partitions = grown.partitions.len(), "partitions added"
    );
    Ok((grown, decided.index))
}

/// Changes a topic's settings. On return, this broker's view contains them. Does nothing if the topic has these
/// settings already.
///
/// # Errors
/// An error with a code. `UNKNOWN_TOPIC` is final.
///
/// # Cancel safety
/// The settings may have been changed although the call was dropped.
pub async fn alter(
    request: v1::AlterTopicRequest,
    proposer: &Proposer,
    mut view: watch::Receiver<Arc<ClusterView>>,
) -> Result<(Arc<Topic>, u64), v1::Error> {
    refuse_internal(&request.name, "altered")?;
    topic::check_name(&request.name)
        .map_err(|problem| v1::Error::new(ErrorCode::InvalidTopicName, problem.to_string()))?;
    let wanted_id = wanted_incarnation(&request.topic_id)?;
    let bad =
        |problem: SettingsError| v1::Error::new(ErrorCode::InvalidArgument, problem.to_string());
    let set = settings::normalize(&request.set).map_err(bad)?;
    for key in &request.unset {
        settings::check_key(key).map_err(bad)?;
        if set.contains_key(key) {
            let text = format!("topic setting `{key}`: either give it a value or unset it");
            return Err(v1::Error::new(ErrorCode::InvalidArgument, text));
        }
    }
    proposer.confirm().await?;
    let now = Arc::clone(&view.borrow_and_update());
    let topic = incarnation(&now, &request.name, wanted_id)?;
    let present = topic.partitions.first().map(|it| it.replicas.len());
    let wanted = set.get(settings::REPLICAS).map(|it| it.parse().ok());
    // The present number can be kept before replicas can be moved.
    if wanted.is_some_and(|wanted: Option<usize>| wanted != present) {
        features::check_moves(&now)?;
    }
    let has = |(key, value): (&String, &String)| topic.config.get(key) == Some(value);
    let lacks = |key: &String| !topic.config.contains_key(key);
    if set.iter().all(has) && request.unset.iter().all(lacks) {
        return Ok((topic, now.index));
    }
    let command = encode(Command::AlterTopic(AlterTopicCommand {
        topic_id: topic.id.to_wire(),
        set,
        unset: request.unset,
    }));
    let decided = decide(proposer, command, &mut view).await?;
    let altered = view.borrow().topics_by_id.get(&topic.id).cloned();
    let Some(altered) = altered else {
        let text = format!(
            "topic `{}` has been deleted by another request",
            request.name
        );
        return Err(unknown(text));
    };
    tracing::info!(topic = topic.name, id = %topic.id, config = ?altered.config, "topic altered");
    Ok((altered, decided.index))
}

/// The incarnation that a request names. `None`: the present one.
fn wanted_incarnation(wire: &[u8]) -> Result<Option<TopicId>, v1::Error> {
    if wire.is_empty() {
        return Ok(None);
    }
    let id = TopicId::from_wire(wire).ok_or_else(|| {
        let text = format!("a topic id has 16 bytes, not {}", wire.len());
        v1::Error::new(ErrorCode::InvalidArgument, text)
    })?;
    Ok(Some(id))
}

/// Finds a topic by its name, and checks its incarnation (S28).
fn incarnation(
    view: &ClusterView,
    name: &str,
    wanted: Option<TopicId>,
) -> Result<Arc<Topic>, v1::Error> {
    let Some(topic) = view.topics.get(name) else {
        return Err(unknown(format!("topic `{name}` does not exist")));
    };
    if wanted.is_some_and(|id| id != topic.id) {
        return Err(unknown(format!(
            "topic `{name}` was deleted and created again, and has another id now"
        )));
    }
    Ok(Arc::clone(topic))
}

/// Deletes a topic. On return, the deletion is committed, and the brokers delete the files soon after. S28: if
/// the request names an incarnation, a repeated call cannot delete the next one.
///
/// # Errors
/// An error with a code. `UNKNOWN_TOPIC` is final.
///
/// # Cancel safety
/// The topic may have been deleted although the call was dropped.
pub async fn delete(
    request: v1::DeleteTopicRequest,
    proposer: &Proposer,
    mut view: watch::Receiver<Arc<ClusterView>>,
) -> Result<u64, v1::Error> {
    refuse_internal(&request.name, "deleted")?;
    topic::check_name(&request.name)
        .map_err(|problem| v1::Error::new(ErrorCode::InvalidTopicName, problem.to_string()))?;
    let wanted = wanted_incarnation(&request.topic_id)?;
    proposer.confirm().await?;
    let topic = incarnation(&view.borrow_and_update(), &request.name, wanted)?;
    let command = encode(Command::DeleteTopic(DeleteTopicCommand {
        name: topic.name.clone(),
        topic_id: topic.id.to_wire(),
    }));
    let decided = decide(proposer, command, &mut view).await?;
    tracing::info!(topic = topic.name, id = %topic.id, "topic deleted");
    Ok(decided.index)
}

pub(super) async fn decide(
    proposer: &Proposer,
    command: Bytes,
    view: &mut watch::Receiver<Arc<ClusterView>>,
) -> Result<AppliedCommand, v1::Error> {
    let decided = proposer.propose_here(command, DECIDE_DEADLINE).await?;
    if let Some(refusal) = decided.refusal() {
        // The command has been applied, so its result is final.
        let authoritative = refusal.code() == ErrorCode::UnknownTopic;
        return Err(v1::Error {
            authoritative,
            ..refusal
        });
    }
    // The view was published before the command was answered.
    view.borrow_and_update();
    Ok(decided)
}
