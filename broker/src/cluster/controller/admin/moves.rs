//! Sets the targets of moves, and proposes moves that spread replicas evenly.

use std::sync::Arc;

use qute_proto::ids::{BrokerId, PartitionId};
use qute_proto::internal::cluster_command::Command;
use qute_proto::internal::{PartitionTarget, SetTargetsCommand};
use qute_proto::v1::{self, ErrorCode};

use super::Admin;
use crate::cluster::controller::admission::Admission;
use crate::cluster::metadata::features;
use crate::cluster::metadata::limits::is_valid_placement;
use crate::cluster::metadata::proposer::encode;

impl Admin {
    /// Says on which brokers the replicas of partitions shall be. Returns the `__cluster` index of the decision.
    pub async fn move_replicas(&self, request: v1::MoveReplicasRequest) -> Result<u64, v1::Error> {
        let mut admission = self.admission.admit().await?;
        let alive = self.alive();
        features::check_moves(&admission.view)?;
        let targets = request
            .moves
            .iter()
            .map(|it| target(&mut admission, it, alive));
        let targets: Vec<(PartitionId, PartitionTarget)> = targets.collect::<Result<_, _>>()?;
        let versions: Vec<_> = targets.iter().map(|(id, it)| (*id, it.version)).collect();
        let targets = targets.into_iter().map(|(_, target)| target).collect();
        let command = encode(Command::SetTargets(SetTargetsCommand { targets }));
        let decided = self.decide(command).await?;
        let decided_view = self.metadata.view();
        let is_set = |(partition, version): &(PartitionId, u64)| {
            let placement = decided_view.placement(*partition);
            placement.is_some_and(|it| it.version > *version)
        };
        if !versions.iter().all(is_set) {
            let text = "the replicas of a partition changed at the same time: try again";
            return Err(v1::Error::new(ErrorCode::NotReady, text));
        }
        tracing::info!(partitions = versions.len(), "replicas will be moved");
        Ok(decided.index)
    }

    /// All moves that spread the replicas over the racks, and evenly.
    pub async fn plan_moves(&self) -> Result<Vec<v1::ReplicaMove>, v1::Error> {
        let admission = self.admission.admit().await?;
        features::check_moves(&admission.view)?;
        let overview = self.overview();
        let overview = overview.ok_or_else(|| {
            let text = "the controller is new and does not know all brokers yet: try again";
            v1::Error::new(ErrorCode::NotReady, text)
        })?;
        let moves = overview.plan_balance(&admission, self.alive());
        let moves = moves.into_iter().map(|it| v1::ReplicaMove {
            topic_id: it.partition.topic.to_wire(),
            partition: it.partition.partition,
            broker_ids: it.brokers.into_iter().map(|it| it.0).collect(),
        });
        Ok(moves.collect())
    }
}

fn target(
    admission: &mut Admission<'_>,
    wanted: &v1::ReplicaMove,
    alive: impl Fn(BrokerId) -> bool,
) -> Result<(PartitionId, PartitionTarget), v1::Error> {
    let view = Arc::clone(&admission.view);
    let (partition, placement) = view.find_partition(&wanted.topic_id, wanted.partition)?;
    let name = view.name_of(partition);
    if !placement.initialized {
        let text = format!("{name} has had no leader so far: try again");
        return Err(v1::Error::new(ErrorCode::NotReady, text));
    }
    let brokers: Vec<BrokerId> = wanted.broker_ids.iter().copied().map(BrokerId).collect();
    if !is_valid_placement(&brokers) {
        let count = brokers.len();
        let named = match brokers
            .iter()
            .collect::<std::collections::BTreeSet<_>>()
            .len()
            < count
        {
            true => "a broker was named twice".to_owned(),
            false => format!("{count} brokers were named"),
        };
        let text = format!(
            "{name} can have 1, 3, 5 or 7 replicas, each on a broker of its own, but {named}"
        );
        return Err(v1::Error::new(ErrorCode::InvalidArgument, text));
    }
    for broker in brokers
        .into_iter()
        .filter(|it| placement.replica_on(*it).is_none())
    {
        if !view.is_registered(broker) || !alive(broker) {
            let text =
                format!("broker {broker} is not alive, so it cannot get a replica of {name}");
            return Err(v1::Error::new(ErrorCode::InvalidArgument, text));
        }
        admission.take(partition, broker)?;
    }
    let target = PartitionTarget {
        topic_id: wanted.topic_id.clone(),
        partition: wanted.partition,
        version: placement.version,
        broker_ids: wanted.broker_ids.clone(),
        renewed_broker_ids: Vec::new(),
    };
    Ok((partition, target))
}
