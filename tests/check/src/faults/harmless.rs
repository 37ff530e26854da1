//! A fault that has to change nothing: one broken link leaves each leader its quorum (S14).

use std::collections::BTreeMap;

use anyhow::Result;
use qute_proto::ids::BrokerId;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::deployment::{Fault, Node};
use crate::report::Violation;

/// Cuts two brokers of a settled cluster off from each other for a while.
pub(crate) async fn cut_one_link(cluster: &Cluster) -> Result<()> {
    let [one, other, _, ..] = cluster.dice.shuffled(cluster.all())[..] else {
        return Ok(());
    };
    // The load of a real machine can depose a leader, and so can damage that is found.
    if cluster.deployment.rare_paths().is_none() || !cluster.plan.damage.is_empty() {
        return Ok(());
    }
    cluster.count("check.leaders_beside_a_broken_link");
    let before = preferred_leaders(cluster).await?;
    for [from, to] in [[one, other], [other, one]] {
        let [from, to] = [from, to].map(|it| vec![Node::Broker(it)]);
        cluster.inject(&Fault::Cut { from, to }).await?;
    }
    sleep(cluster.dice.millis(4000..=8000)).await;
    cluster.heal_where(|_| true).await?;
    for topic in cluster.client().list_topics().await? {
        for it in topic.partitions {
            let replicas = Vec::from_iter(it.replicas.iter().map(|it| it.broker));
            let epoch = before.get(&(topic.name.clone(), it.partition, replicas));
            if epoch.is_some_and(|epoch| *epoch < it.leader_epoch) {
                let message = format!(
                    "a cut between machines {one} and {other} has deposed the leader of {}/{}",
                    topic.name, it.partition
                );
                return Err(Violation::new("leaders", message).into());
            }
        }
    }
    Ok(())
}

/// The epochs of the leaders that have no reason for a transfer, by topic, partition and replicas.
async fn preferred_leaders(
    cluster: &Cluster,
) -> Result<BTreeMap<(String, u32, Vec<BrokerId>), u64>> {
    let mut epochs = BTreeMap::new();
    for topic in cluster.client().list_topics().await? {
        for it in topic.partitions {
            let replicas = Vec::from_iter(it.replicas.iter().map(|it| it.broker));
            if replicas.len() >= 3 && it.leader == Some(replicas[0]) {
                epochs.insert(
                    (topic.name.clone(), it.partition, replicas),
                    it.leader_epoch,
                );
            }
        }
    }
    Ok(epochs)
}
