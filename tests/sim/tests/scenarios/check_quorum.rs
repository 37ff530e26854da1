//! A leader without a quorum steps down if it keeps the others from electing one (S15).

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use qute_client::{Client, Producer, ProducerConfig, Record};

use crate::harness::*;

const TOPIC: &str = "t";
/// Less than the silence after which followers give up any leader.
const SOON: Duration = Duration::from_secs(25);

/// One partition with a replica on each broker, and one record.
struct Group {
    cluster: Cluster,
    net: PeerNet,
    /// The leader first. The producer asks the second one for metadata.
    places: Vec<usize>,
    producer: Producer,
}

impl Group {
    async fn start(world: &Arc<World>, brokers: usize) -> Result<Self> {
        let cluster = Cluster::prepare(world, brokers);
        let net = PeerNet::before(&cluster)?;
        cluster.start_all().await?;
        cluster.create_topic(TOPIC, 1, brokers.try_into()?).await?;
        let mut places = Vec::from_iter(0..brokers);
        places.rotate_left(cluster.place_of(cluster.busiest_leader(TOPIC).await?)?);
        let client = Client::connect(&cluster.machines[places[1]].address).await?;
        let group = Self {
            producer: client.producer(ProducerConfig::default())?,
            cluster,
            net,
            places,
        };
        group.write_within(SOON).await?;
        for machine in &group.cluster.machines {
            machine.wait_ready().await?;
        }
        Ok(group)
    }

    async fn write_within(&self, limit: Duration) -> Result<()> {
        let write = async { self.producer.send(Record::to(TOPIC).value("x")).await };
        let written = tokio::time::timeout(limit, write).await;
        written.context("the partition takes no record")??;
        Ok(())
    }

    fn kill(&self, at: usize) {
        self.cluster.machines[self.places[at]].kill();
    }

    /// Starts the broker again with a replica that cannot be opened.
    async fn destroy_replica(&self, at: usize) -> Result<()> {
        let topic = self.cluster.describe_topic(TOPIC).await?.id;
        let machine = &self.cluster.machines[self.places[at]];
        machine.kill();
        machine.lose_replicas(topic)?;
        machine.start()?;
        sleep(Duration::from_secs(2)).await;
        Ok(())
    }

    fn cut_leader_from(&self, others: [usize; 2]) {
        for at in others {
            self.net.cut_between(self.places[0], self.places[at]);
        }
    }
}

/// The one follower that still hears the leader refuses every candidate, and the others need its vote.
#[test]
fn s15_leader_that_reaches_only_a_minority_steps_down() -> Result<()> {
    scenario(async |world| {
        let group = Group::start(&world, 5).await?;
        group.kill(2);
        group.cut_leader_from([3, 4]);
        group.write_within(SOON).await?;
        group.net.heal();
        group.cluster.machines[group.places[0]].wait_ready().await?;
        group.write_within(SOON).await
    })
}

#[test]
fn s15_failed_replica_on_a_live_broker_is_no_part_of_a_quorum() -> Result<()> {
    scenario(async |world| {
        let group = Group::start(&world, 5).await?;
        group.destroy_replica(2).await?;
        group.cut_leader_from([3, 4]);
        group.write_within(Duration::from_secs(75)).await
    })
}

/// The leader has the longer log, so it does not vote for the only follower.
#[test]
fn s15_leader_that_cannot_connect_to_its_last_follower_steps_down() -> Result<()> {
    scenario(async |world| {
        let group = Group::start(&world, 3).await?;
        group.kill(2);
        group.write_within(SOON).await?;
        group.net.cut_from(group.places[0]);
        group.write_within(Duration::from_secs(40)).await
    })
}

#[test]
fn last_replica_that_runs_stays_the_leader() -> Result<()> {
    scenario(async |world| {
        let group = Group::start(&world, 3).await?;
        let leader = &group.cluster.machines[group.places[0]];
        let term = || leader.metric("qute_partition_term", &[("topic", TOPIC)]);
        let before = term().context("no term")?;
        group.destroy_replica(1).await?;
        group.kill(2);
        sleep(Duration::from_secs(120)).await;
        ensure!(term() == Some(before), "{before}, then {:?}", term());
        Ok(())
    })
}
