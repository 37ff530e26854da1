//! Brokers that have missed the end of their replicas (S40).

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::harness::*;

/// Long enough for an election, and for a stopped broker to count as dead.
const SETTLE: Duration = Duration::from_secs(15);

async fn create_on(cluster: &Cluster, brokers: &str) -> Result<()> {
    let replicas = u32::try_from(brokers.split(',').count())?;
    cluster.create_topic("t", 1, replicas).await?;
    cluster.produce("t", "old\n").await?;
    cluster
        .run(&format!("partition move t 0 --to {brokers}"))
        .await?;
    sleep(SETTLE).await;
    Ok(())
}

/// Three founders, and a partition whose majority is on two later brokers.
async fn five_brokers(world: &Arc<World>) -> Result<Cluster> {
    let cluster = Cluster::with_spares(world, 3, 2).await?;
    cluster.start_some(3..5).await?;
    create_on(&cluster, "b2,b3,b4").await?;
    Ok(cluster)
}

async fn create_again(cluster: &Cluster) -> Result<()> {
    sleep(SETTLE).await;
    let client = qute_client::Client::connect(&cluster.machines[0].address).await?;
    client.delete_topic("t").await?;
    let spec = qute_client::TopicSpec::new("t").partitions(1).replicas(1);
    client.create_topic(spec).await?;
    Ok(())
}

async fn ensure_no_writes_if_started_first(cluster: &Cluster, stale: Range<usize>) -> Result<()> {
    cluster.produce("t", "a\n").await?;
    cluster.stop().await?;
    cluster.machines[stale]
        .iter()
        .try_for_each(Machine::start)?;
    sleep(SETTLE).await;
    let written = cluster.produce_within(SETTLE, "t", "lost\n").await;
    ensure!(written.is_err(), "a former replica has taken a record");
    cluster.machines.iter().try_for_each(Machine::start)?;
    sleep(SETTLE).await;
    cluster.produce("t", "b\n").await?;
    ensure!(cluster.consume("t").await? == "a\nb\n");
    Ok(())
}

#[test]
fn s40_only_replica_of_a_deleted_topic_takes_no_record() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        create_on(&cluster, "b1").await?;
        cluster.machines[1].terminate().await?;
        create_again(&cluster).await?;
        ensure_no_writes_if_started_first(&cluster, 1..2).await
    })
}

#[test]
fn s40_majority_of_a_deleted_topic_takes_no_record() -> Result<()> {
    scenario(async |world| {
        let cluster = five_brokers(&world).await?;
        cluster.machines[3..].iter().for_each(Machine::kill);
        create_again(&cluster).await?;
        ensure_no_writes_if_started_first(&cluster, 3..5).await
    })
}

#[test]
fn s40_former_replica_of_a_recreated_partition_takes_no_record() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        create_on(&cluster, "b2").await?;
        cluster.machines[2].terminate().await?;
        sleep(SETTLE).await;
        // It cannot end.
        cluster.qute(["cluster", "drain", "b2"]).await?;
        cluster.run("partition recreate --unsafe t 0").await?;
        ensure_no_writes_if_started_first(&cluster, 2..3).await
    })
}

#[test]
fn s40_preferred_leader_that_cannot_register_does_not_block_its_partition() -> Result<()> {
    scenario(async |world| {
        let cluster = five_brokers(&world).await?;
        cluster.run("partition lead t 0 --on b3").await?;
        // Whether three or five brokers vote in `__cluster`, it has no quorum.
        cluster.machines[..4].iter().for_each(Machine::kill);
        cluster.machines[3].start()?;
        for _ in 0..4 {
            sleep(SETTLE).await;
            cluster.produce("t", "a\n").await?;
        }
        ensure!(
            cluster.machines[3]
                .waits()
                .contains("does not list this process")
        );
        Ok(())
    })
}

#[test]
fn s40_new_clients_do_not_find_a_deleted_topic_on_a_broker_that_is_cut_off() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        create_on(&cluster, "b1").await?;
        let [b0, b1, b2] = [0, 1, 2].map(|it| cluster.machines[it].host.ip);
        let cuts = [(b0, b1), (b1, b0), (b1, b2), (b2, b1)];
        world.network.set_faults(cuts.into(), Vec::new());
        create_again(&cluster).await?;
        // Each client asks the brokers in another order.
        for _ in 0..30 {
            cluster.produce("t", "a\n").await?;
        }
        world.network.set_faults([].into(), Vec::new());
        sleep(SETTLE).await;
        ensure!(cluster.consume("t").await? == "a\n".repeat(30));
        Ok(())
    })
}
