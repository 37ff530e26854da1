//! Chooses preferred leaders.
//!
//! The first replica of a placement is the preferred leader. Brokers transfer leadership to it by themselves, once its broker
//! has been alive for a while.

use qute_proto::ids::{BrokerId, PartitionId};
use qute_proto::internal::cluster_command::Command;
use qute_proto::internal::{PreferLeadersCommand, PreferredReplica};
use qute_proto::v1::{self, ErrorCode};

use super::Admin;
use crate::cluster::controller::placement;
use crate::cluster::metadata::placement::PlacedReplica;
use crate::cluster::metadata::proposer::encode;
use crate::cluster::metadata::view::ClusterView;

impl Admin {
    /// Makes the named replicas the preferred leaders of their partitions. If none is named, the preferred leaders of all
    /// partitions are spread evenly over the brokers that are alive. Returns the `__cluster` index of the decision.
    pub async fn prefer_leaders(
        &self,
        request: v1::PreferLeadersRequest,
    ) -> Result<u64, v1::Error> {
        let now = self.confirm().await?;
        let chosen = if request.leaders.is_empty() {
            placement::spread_leaders(&now, self.alive())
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
        let decided = self.decide(command).await?;
        tracing::info!(partitions = changes.len(), "preferred leaders changed");
        Ok(decided.index)
    }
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
        let name = |id: BrokerId| {
            view.brokers
                .get(&id)
                .map_or_else(|| id.to_string(), |it| it.name.clone())
        };
        let brokers: Vec<String> = placement
            .replicas
            .iter()
            .map(|it| name(it.broker))
            .collect();
        let text = format!(
            "broker {} has no replica of {}, but these have one: {}",
            name(BrokerId(leader.broker_id)),
            view.name_of(partition),
            brokers.join(", ")
        );
        v1::Error::new(ErrorCode::InvalidArgument, text)
    })?;
    Ok((partition, *replica))
}
