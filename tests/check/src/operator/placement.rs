//! Moves replicas and leaders. No partition with three replicas or more gets fewer than three.

use std::time::Duration;

use futures::future::join_all;
use qute_client::{PartitionDescription, ReplicaRole, Result, TopicDescription};
use qute_proto::ids::BrokerId;

use super::topics;
use crate::cluster::Cluster;
use crate::faults::aim;
use crate::plan::PlacementOperation;

pub(super) async fn perform(cluster: &Cluster, operation: PlacementOperation) -> Result<()> {
    let (client, dice) = (cluster.client(), &cluster.dice);
    let Some(topic) = dice.pick(client.list_topics().await?) else {
        return Ok(());
    };
    let mut partitions = dice.shuffled(topic.partitions.clone());
    partitions.truncate(dice.one_of([1, 3, 24]));
    match operation {
        PlacementOperation::MoveReplicas => {
            for it in partitions {
                move_replicas(cluster, &topic.name, &it).await?;
            }
        }
        PlacementOperation::MoveLeader => {
            for it in partitions {
                let Some(broker) = dice.pick(voters(&it)) else {
                    continue;
                };
                let machine = cluster.machine_of(dice.one_of([it.leader, Some(broker)]));
                cluster.announce("move_leader", machine, (&topic.name, it.partition, broker));
                client
                    .prefer_leader(&topic.name, it.partition, broker)
                    .await?;
            }
        }
        PlacementOperation::Rebalance => {
            let moves = client.plan_moves().await?;
            cluster.announce("rebalance", None, &moves);
            for it in moves {
                note_move(cluster, &it.topic, it.partition, &it.from, &it.to);
                client
                    .move_replicas(&it.topic, it.partition, &it.to)
                    .await?;
            }
            client.balance_leaders().await?;
        }
        PlacementOperation::Resize => {
            let replicas = dice.pick(cluster.plan.replicas.iter().copied());
            if let Some(replicas @ 3..) = replicas {
                note_resize(cluster, &topic, replicas as usize);
                let settings = topics::settings([("replicas", replicas.into())]);
                topics::alter(cluster, &topic.name, settings).await?;
            }
        }
    }
    Ok(())
}

/// Sometimes the operator chooses another target while the move ends.
async fn move_replicas(cluster: &Cluster, topic: &str, it: &PartitionDescription) -> Result<()> {
    let (leader, from) = (cluster.machine_of(it.leader), voters(it));
    // The present target may be the controller's.
    let mut targets = Vec::from_iter(it.replicas.iter().map(|it| it.broker));
    loop {
        let target = target(cluster, it);
        cluster.announce("move_replicas", leader, (topic, it.partition, &target));
        targets.extend(&target);
        note_move(cluster, topic, it.partition, &from, &targets);
        cluster
            .client()
            .move_replicas(topic, it.partition, &target)
            .await?;
        let ends = aim::at_one_of(
            cluster,
            &["raft.joint_membership"],
            Duration::from_millis(700),
        );
        if cluster.dice.percent(70) || ends.await.is_none() {
            return Ok(());
        }
        tokio::time::sleep(cluster.dice.millis(0..=250)).await;
    }
}

/// Asks a machine to lead all partitions that it has a vote in. It may be unable to, as a damaged replica is.
pub(crate) async fn lead_all(cluster: &Cluster, machine: usize) -> Result<()> {
    let is_undrained = |id: &BrokerId| cluster.truth.lock().drained != Some(*id);
    let Some(broker) = cluster.id(machine).filter(is_undrained) else {
        return Ok(());
    };
    cluster.announce("lead_all", Some(machine), ());
    let client = cluster.client();
    let topics = client.list_topics().await?;
    let mut calls = Vec::new();
    for topic in &topics {
        for it in &topic.partitions {
            if voters(it).contains(&broker) {
                calls.push(client.prefer_leader(&topic.name, it.partition, broker));
            }
        }
    }
    for error in join_all(calls).await.into_iter().filter_map(Result::err) {
        tracing::info!(%error, "a leader has not moved");
    }
    Ok(())
}

fn note_move(cluster: &Cluster, topic: &str, number: u32, from: &[BrokerId], to: &[BrokerId]) {
    cluster.truth.lock().targets.note(topic, number, from, to);
}

fn note_resize(cluster: &Cluster, topic: &TopicDescription, replicas: usize) {
    let present = topic.config.get("replicas").and_then(|it| it.parse().ok());
    let smaller = replicas.min(present.unwrap_or(3));
    let targets = &mut cluster.truth.lock().targets;
    for it in &topic.partitions {
        targets.note_replicas(&topic.name, it.partition, &voters(it), smaller);
    }
}

fn voters(partition: &PartitionDescription) -> Vec<BrokerId> {
    let voters = partition
        .replicas
        .iter()
        .filter(|it| it.role == ReplicaRole::Voter);
    voters.map(|it| it.broker).collect()
}

/// As many brokers as the partition has voters. Mostly one of them is new; with none, a move is taken back.
fn target(cluster: &Cluster, partition: &PartitionDescription) -> Vec<BrokerId> {
    let (dice, voters) = (&cluster.dice, voters(partition));
    let brokers = dice.shuffled(cluster.all().filter_map(|machine| cluster.id(machine)));
    let (present, mut target): (Vec<_>, Vec<_>) =
        brokers.into_iter().partition(|it| voters.contains(it));
    let spare = target.split_off(target.len().min(dice.one_of([0, 1, 1, 1, 1, 2, 3])));
    target.extend(present.into_iter().chain(spare));
    if target.len() < voters.len() {
        return voters;
    }
    target.truncate(voters.len());
    dice.shuffled(target)
}
