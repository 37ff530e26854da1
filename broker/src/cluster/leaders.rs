//! Chooses preferred leaders, and raises the feature level, on the controller. Transfers leadership, on the leader.
//!
//! The first replica of a placement is the preferred leader. Brokers transfer leadership to it by themselves, once its broker
//! has been alive for a while.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use qute_env::Threshold;
use qute_proto::ids::{BrokerId, PartitionId, TopicId};
use qute_proto::internal::cluster_command::Command;
use qute_proto::internal::{FinalizeCommand, PreferLeadersCommand, PreferredReplica};
use qute_proto::v1::{self, ErrorCode};
use qute_raft::Refused;
use tokio::sync::watch;

use super::placement;
use super::proposer::Proposer;
use super::topics::{decide, encode};
use super::view::{ClusterView, PlacedReplica};
use crate::replicas::Replicas;

/// Leaders that one call transfers at the same time.
const TRANSFERS_MAX: Threshold<usize> =
    Threshold::new("cluster.requested_transfers_max", 16, &[1, 2]);
const TRANSFER_WAIT: Duration = Duration::from_millis(500);
/// Shorter than clients wait for an answer (the client's `routing/ask.rs`). They ask again for the rest.
const TRANSFER_FOR: Duration = Duration::from_secs(3);

/// Makes the named replicas the preferred leaders of their partitions. If none is named, the preferred leaders of all
/// partitions are spread evenly over the brokers that are alive. Returns the `__cluster` index of the decision.
///
/// # Errors
/// An error with a code.
///
/// # Cancel safety
/// The change may have been made although the call was dropped.
pub async fn prefer(
    request: v1::PreferLeadersRequest,
    proposer: &Proposer,
    mut view: watch::Receiver<Arc<ClusterView>>,
    alive: impl Fn(BrokerId) -> bool,
) -> Result<u64, v1::Error> {
    proposer.confirm().await?;
    let now = Arc::clone(&view.borrow_and_update());
    let chosen = if request.leaders.is_empty() {
        placement::spread_leaders(&now, alive)
    } else {
        let named = request.leaders.iter().map(|leader| find(&now, leader));
        named.collect::<Result<Vec<_>, _>>()?
    };
    let is_change = |(partition, replica): &(PartitionId, PlacedReplica)| {
        let placement = now.placement(*partition);
        placement.is_some_and(|it| it.replicas.first() != Some(replica))
    };
    let changes: Vec<_> = chosen.into_iter().filter(is_change).collect();
    if changes.is_empty() {
        return Ok(now.index);
    }
    let preferred = changes.iter().map(|(partition, it)| PreferredReplica {
        topic_id: partition.topic.to_wire(),
        partition: partition.partition,
        replica_id: it.replica.0,
    });
    let command = encode(Command::PreferLeaders(PreferLeadersCommand {
        replicas: preferred.collect(),
    }));
    let decided = decide(proposer, command, &mut view).await?;
    tracing::info!(partitions = changes.len(), "preferred leaders changed");
    Ok(decided.index)
}

/// Transfers leadership of these partitions to the named brokers. Returns why some have not moved. It begins no transfer after
/// [`TRANSFER_FOR`], and leaves partitions alone that this broker does not lead.
///
/// # Cancel safety
/// Must not be dropped: a partition would accept no writes until another replica is elected.
pub async fn transfer(replicas: &Replicas, leaders: Vec<v1::PreferredLeader>) -> Option<v1::Error> {
    let transfer = async |leader: v1::PreferredLeader| {
        let partition = PartitionId {
            topic: TopicId::from_wire(&leader.topic_id)?,
            partition: leader.partition,
        };
        let replica = replicas.raft(partition)?;
        let transferred = replica.transfer_leadership_to(BrokerId(leader.broker_id), TRANSFER_WAIT);
        match transferred.await {
            // Others lead it.
            Ok(()) | Err(Refused::NotLeader(_)) => None,
            Err(refused) => Some(v1::Error::new(refused.code(), refused.to_string())),
        }
    };
    let transfers = futures::stream::iter(leaders)
        .take_until(tokio::time::sleep(TRANSFER_FOR))
        .map(transfer)
        .buffer_unordered(TRANSFERS_MAX.get());
    let failures: Vec<_> = transfers.filter_map(std::future::ready).collect().await;
    failures.into_iter().next()
}

/// The replica on the named broker.
fn find(
    view: &ClusterView,
    leader: &v1::PreferredLeader,
) -> Result<(PartitionId, PlacedReplica), v1::Error> {
    let (partition, placement) = view.find_partition(&leader.topic_id, leader.partition)?;
    let mut replicas = placement.replicas.iter();
    let replica = replicas.find(|it| it.broker.0 == leader.broker_id);
    let replica = replica.ok_or_else(|| {
        let brokers: Vec<String> = placement
            .replicas
            .iter()
            .map(|it| it.broker.to_string())
            .collect();
        let text = format!(
            "broker {} has no replica of {}, but these have one: {}",
            BrokerId(leader.broker_id),
            view.name_of(partition),
            brokers.join(", ")
        );
        v1::Error::new(ErrorCode::InvalidArgument, text)
    })?;
    Ok((partition, *replica))
}

/// Raises the feature level to the highest one that all brokers know. Returns it, and the `__cluster` index.
///
/// # Errors
/// An error with a code.
///
/// # Cancel safety
/// The level may have been raised although the call was dropped.
pub async fn finalize(
    proposer: &Proposer,
    mut view: watch::Receiver<Arc<ClusterView>>,
) -> Result<(u32, u64), v1::Error> {
    proposer.confirm().await?;
    let now = Arc::clone(&view.borrow_and_update());
    let feature_level = now.feature_level_max();
    if feature_level <= now.feature_level {
        return Ok((now.feature_level, now.index));
    }
    let command = encode(Command::Finalize(FinalizeCommand { feature_level }));
    let decided = decide(proposer, command, &mut view).await?;
    tracing::info!(feature_level, "the feature level was raised");
    Ok((feature_level, decided.index))
}
