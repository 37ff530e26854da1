//! What must depose no leader of a settled cluster: one broken link (S14), and the fsyncs of upkeep.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use futures::future::try_join_all;
use qute_client::{ProducerConfig, Record, TopicSpec};
use qute_proto::ids::BrokerId;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::deployment::{Fault, Node};
use crate::history::UPKEEP;
use crate::report::Violation;

/// So many that a few fsyncs for each, one after another, take seconds.
const PARTITIONS: u32 = 120;
/// By then a broker has found its disk slow, and has given its leaderships away.
const AFTERMATH: Duration = Duration::from_secs(3);

/// By topic, partition and replicas.
type Epochs = BTreeMap<(String, u32, Vec<BrokerId>), u64>;

/// The load of a real machine can depose a leader, and so can damage that is found.
fn can_judge(cluster: &Cluster) -> bool {
    cluster.all().len() >= 3 && cluster.is_simulated() && cluster.plan.damage.is_empty()
}

/// Cuts two brokers off from each other for a while.
pub(crate) async fn cut_one_link(cluster: &Cluster) -> Result<()> {
    let [one, other, ..] = cluster.dice.shuffled(cluster.all())[..] else {
        return Ok(());
    };
    if !can_judge(cluster) {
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
    let cause = format!("a cut between machines {one} and {other}");
    expect_same_leaders(cluster, &before, &cause).await
}

/// On slow disks, creates many partitions, fills them evenly so that their segments roll together, and deletes them.
pub(crate) async fn roll_many_segments(cluster: &Cluster) -> Result<()> {
    let fsync = cluster.deployment.fsync_time();
    if fsync.is_zero() || !can_judge(cluster) {
        return Ok(());
    }
    cluster.count("check.leaders_beside_rolls");
    let cause = |work| format!("{work} {UPKEEP} with fsyncs of {fsync:?}");
    let (client, segment_bytes) = (cluster.client(), cluster.plan.segment_bytes_min);
    let producer = client.producer(ProducerConfig::default().create_topics(None))?;
    let mut value = vec![0; segment_bytes.try_into()?];
    qute_env::random::fill(value.as_mut_slice());
    let record = |partition| Record::to(UPKEEP).partition(partition).value(value.clone());
    let fill_segments = || try_join_all((0..PARTITIONS).map(|it| producer.send(record(it))));

    let before = preferred_leaders(cluster).await?;
    let spec = TopicSpec::new(UPKEEP).partitions(PARTITIONS);
    let spec = spec.config("segment_bytes", segment_bytes.to_string());
    client.create_topic(spec).await?;
    fill_segments().await?;
    expect_same_leaders(cluster, &before, &cause("creating")).await?;

    let before = preferred_leaders(cluster).await?;
    fill_segments().await?;
    fill_segments().await?;
    sleep(AFTERMATH).await;
    expect_same_leaders(cluster, &before, &cause("filling")).await?;

    client.delete_topic(UPKEEP).await?;
    sleep(AFTERMATH).await;
    expect_same_leaders(cluster, &before, &cause("deleting")).await
}

async fn expect_same_leaders(cluster: &Cluster, before: &Epochs, cause: &str) -> Result<()> {
    for topic in cluster.client().list_topics().await? {
        for it in topic.partitions {
            let replicas = Vec::from_iter(it.replicas.iter().map(|it| it.broker));
            let epoch = before.get(&(topic.name.clone(), it.partition, replicas));
            if epoch.is_some_and(|epoch| *epoch < it.leader_epoch) {
                let (topic, partition) = (topic.name, it.partition);
                let message = format!("{cause} has deposed the leader of {topic}/{partition}");
                return Err(Violation::new("leaders", message).into());
            }
        }
    }
    Ok(())
}

/// The epochs of the leaders that have no reason for a transfer.
async fn preferred_leaders(cluster: &Cluster) -> Result<Epochs> {
    let (mut epochs, moved) = (BTreeMap::new(), &cluster.plan.moved_partitions);
    for topic in cluster.client().list_topics().await? {
        for it in topic.partitions {
            let replicas = Vec::from_iter(it.replicas.iter().map(|it| it.broker));
            let is_moved = moved.contains(&(topic.name.as_str(), it.partition));
            if replicas.len() >= 3 && it.leader == Some(replicas[0]) && !is_moved {
                epochs.insert(
                    (topic.name.clone(), it.partition, replicas),
                    it.leader_epoch,
                );
            }
        }
    }
    Ok(epochs)
}
