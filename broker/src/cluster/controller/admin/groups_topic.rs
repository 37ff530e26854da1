//! Creates the topic `__groups` when a client first asks for a group coordinator, so that clusters without
//! consumer groups do not have it.
//!
//! Every broker can be asked for it, and the controller creates it. It uses the
//! same command as for other topics, so several requests at the same time create one topic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use qute_env::Threshold;
use qute_proto::ids::TopicId;
use qute_proto::internal::CreateTopicCommand;
use qute_proto::internal::cluster_command::Command;
use qute_proto::topic::GROUPS_NAME;
use qute_proto::v1::{self, ErrorCode};
use tokio::time::{Instant, timeout_at};

use super::{Admin, DECIDE_DEADLINE};
use crate::cluster::controller::admission::Admission;
use crate::cluster::controller::placement;
use crate::cluster::metadata::proposer::encode;
use crate::cluster::metadata::view::ClusterView;

/// The size of the segments of `__groups`.
const SEGMENT_BYTES: Threshold<u64> = Threshold::new(
    "cluster.groups_segment_bytes",
    16 << 20,
    &[4 << 10, 16 << 10],
);
/// The pause between two attempts. A new cluster view ends it early.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The time beyond the deadline for an answer that says why the topic was not created.
const ANSWER_MARGIN: Duration = Duration::from_millis(500);

impl Admin {
    /// Creates `__groups` if it does not exist, by asking the controller. On return, this broker's view contains the
    /// topic. Returns an index of `__cluster` at which it exists.
    ///
    /// # Errors
    /// `NOT_READY` after `timeout`, or the reason why it cannot be created.
    ///
    /// # Cancel safety
    /// The topic may have been created although the call was dropped.
    pub async fn ensure_groups_topic(&self, timeout: Duration) -> Result<u64, v1::Error> {
        let end = Instant::now() + timeout;
        let creating = async {
            let _turn = self.creating_groups.lock().await;
            self.wait_for_groups_topic(end).await
        };
        timeout_at(end + ANSWER_MARGIN, creating)
            .await
            .unwrap_or_else(|_| {
                let text = "`__groups` could not be made in time; try again";
                Err(v1::Error::new(ErrorCode::NotReady, text))
            })
    }

    async fn wait_for_groups_topic(&self, end: Instant) -> Result<u64, v1::Error> {
        let mut view = self.metadata.watch_view();
        loop {
            if let Some(index) = index_with_groups(&view.borrow_and_update()) {
                return Ok(index);
            }
            let created = self.request_groups_topic(end).await;
            let failure = match created {
                Ok(index) => {
                    let seen = view
                        .wait_for(|view| view.index >= index || index_with_groups(view).is_some());
                    match timeout_at(end, seen).await {
                        Ok(Ok(_)) => continue,
                        _ => v1::Error::new(
                            ErrorCode::NotReady,
                            "this broker does not know `__groups` yet: try again, or ask another broker",
                        ),
                    }
                }
                Err(failure) => failure,
            };
            let is_final = matches!(
                failure.code(),
                ErrorCode::InvalidArgument | ErrorCode::NotEnoughBrokers
            );
            if is_final || Instant::now() + RETRY_PAUSE >= end {
                return Err(failure);
            }
            // The view closes when the broker stops.
            if let Ok(Err(_)) = tokio::time::timeout(RETRY_PAUSE, view.changed()).await {
                return Err(failure);
            }
        }
    }

    async fn request_groups_topic(&self, end: Instant) -> Result<u64, v1::Error> {
        match self.create_groups_topic().await {
            Err(failure) if failure.code() == ErrorCode::NotLeader => {
                // The controller fills in the placement.
                let command = Command::CreateTopic(CreateTopicCommand {
                    name: GROUPS_NAME.to_owned(),
                    topic_id: TopicId::GROUPS.to_wire(),
                    ..CreateTopicCommand::default()
                });
                let left = end.saturating_duration_since(Instant::now());
                let decided = self
                    .metadata
                    .proposer()
                    .forward(command, failure, left)
                    .await?;
                match decided.refusal() {
                    Some(refusal) if refusal.code() != ErrorCode::TopicExists => Err(refusal),
                    _ => Ok(decided.index),
                }
            }
            outcome => outcome,
        }
    }

    /// Creates `__groups` on the controller, unless it exists. Returns an index of `__cluster` at which it exists.
    ///
    /// The number of replicas is automatic, as for other topics. If too few brokers are alive, a broker that is down
    /// gets a replica as well: a majority is enough to begin, and otherwise the loss of one broker would keep all
    /// groups from starting. So does one whose disk is beyond 80%: the topic is small, and records have to be consumed
    /// before they can be trimmed.
    ///
    /// # Errors
    /// `NOT_LEADER`, `NOT_READY`, or a refusal by the state machine.
    ///
    /// # Cancel safety
    /// The topic may have been created although the call was dropped.
    pub async fn create_groups_topic(&self) -> Result<u64, v1::Error> {
        let mut admission = self.admission.admit().await?;
        let now = Arc::clone(&admission.view);
        if let Some(index) = index_with_groups(&now) {
            return Ok(index);
        }
        if now.cluster_id.is_none() {
            let text = "the cluster is being founded: try again";
            return Err(v1::Error::new(ErrorCode::NotReady, text));
        }
        let replicas = placement::automatic_replicas(placement::members(&now));
        let partitions = now.groups_partitions;
        let place = |admission: &Admission<'_>| {
            admission
                .place(GROUPS_NAME, partitions, replicas, self.alive())
                .or_else(|_| admission.place(GROUPS_NAME, partitions, replicas, |_| true))
        };
        let placed = place(&admission).or_else(|_| {
            admission.ignore_disks();
            place(&admission)
        });
        // Members repeat a retriable refusal for ever, and this one lasts until an operator makes room.
        let placed = placed.map_err(|error| match error.code() {
            ErrorCode::NotEnoughBrokers => {
                v1::Error::new(ErrorCode::InvalidArgument, error.message)
            }
            _ => error,
        })?;
        let config =
            BTreeMap::from([("segment_bytes".to_owned(), SEGMENT_BYTES.get().to_string())]);
        let command = encode(Command::CreateTopic(CreateTopicCommand {
            name: GROUPS_NAME.to_owned(),
            topic_id: TopicId::GROUPS.to_wire(),
            config,
            placement: placement::lists(placed),
            ..Default::default()
        }));
        let decided = self
            .metadata
            .proposer()
            .propose_here(command, DECIDE_DEADLINE)
            .await?;
        match decided.refusal() {
            None => {
                tracing::info!(
                    partitions = now.groups_partitions,
                    replicas,
                    "topic `__groups` created"
                );
                Ok(decided.index)
            }
            // Another request has created it.
            Some(refusal) if refusal.code() == ErrorCode::TopicExists => Ok(decided.index),
            Some(refusal) => Err(refusal),
        }
    }
}

/// The index of the view, if the view contains `__groups`.
fn index_with_groups(view: &ClusterView) -> Option<u64> {
    let is_known = view.topics_by_id.contains_key(&TopicId::GROUPS);
    is_known.then_some(view.index)
}
