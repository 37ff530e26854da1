//! Drains and removes brokers, and proposes moves that spread replicas evenly. This runs on the controller.

use std::sync::Arc;

use qute_proto::ids::BrokerId;
use qute_proto::internal::cluster_command::Command;
use qute_proto::internal::{DrainBrokerCommand, RemoveBrokerCommand};
use qute_proto::v1::{self, ErrorCode};
use tokio::sync::watch;

use super::facade::Inner;
use super::features;
use super::proposer::Proposer;
use super::topics::{decide, encode};
use super::view::ClusterView;

/// Says what a broker shall not have any more. Returns the `__cluster` index of the decision.
///
/// # Errors
/// An error with a code.
///
/// # Cancel safety
/// The decision may have been made although the call was dropped.
pub async fn drain(
    request: v1::DrainBrokerRequest,
    proposer: &Proposer,
    mut view: watch::Receiver<Arc<ClusterView>>,
) -> Result<u64, v1::Error> {
    proposer.confirm().await?;
    features::check_moves(&view.borrow_and_update())?;
    let command = encode(Command::DrainBroker(DrainBrokerCommand {
        broker_id: request.broker_id,
        drain: request.drain,
    }));
    Ok(decide(proposer, command, &mut view).await?.index)
}

/// Removes a broker that has no replicas, if `__cluster` can spare it. Returns the `__cluster` index of the decision.
///
/// # Errors
/// An error with a code.
///
/// # Cancel safety
/// The broker may have been removed although the call was dropped.
pub async fn remove(
    request: v1::RemoveBrokerRequest,
    proposer: &Proposer,
    mut view: watch::Receiver<Arc<ClusterView>>,
    can_spare: impl Fn(&ClusterView, BrokerId) -> bool,
) -> Result<u64, v1::Error> {
    proposer.confirm().await?;
    let now = Arc::clone(&view.borrow_and_update());
    features::check_moves(&now)?;
    let id = BrokerId(request.broker_id);
    if !can_spare(&now, id) {
        let text = format!(
            "broker {id} votes in `__cluster`, and too few of the others do: start them, or try again in a moment"
        );
        return Err(v1::Error::new(ErrorCode::NotReady, text));
    }
    let command = encode(Command::RemoveBroker(RemoveBrokerCommand {
        broker_id: request.broker_id,
        boot: now.brokers.get(&id).map_or(0, |it| it.boot),
    }));
    Ok(decide(proposer, command, &mut view).await?.index)
}

/// All moves that spread the replicas over the racks, and evenly.
///
/// # Errors
/// An error with a code.
///
/// # Cancel safety
/// Safe.
pub(super) async fn plan_moves(inner: &Inner) -> Result<Vec<v1::ReplicaMove>, v1::Error> {
    let admission = inner.admit().await?;
    features::check_moves(&admission.view)?;
    let overview = inner.overview.borrow().clone();
    let overview = overview.ok_or_else(|| {
        let text = "the controller is new and does not know all brokers yet: try again";
        v1::Error::new(ErrorCode::NotReady, text)
    })?;
    let moves = overview.plan_balance(&admission, |id| inner.is_alive(id));
    let moves = moves.into_iter().map(|it| v1::ReplicaMove {
        topic_id: it.partition.topic.to_wire(),
        partition: it.partition.partition,
        broker_ids: it.brokers.into_iter().map(|it| it.0).collect(),
    });
    Ok(moves.collect())
}
