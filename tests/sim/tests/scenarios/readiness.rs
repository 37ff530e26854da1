//! "Ready" means that it is safe to go on to the next broker, and all signals agree about it (S30).

use anyhow::{Result, ensure};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::harness::*;

async fn grpc_health(machine: &Machine) -> Result<ServingStatus> {
    let mut client = HealthClient::new(channel(machine).await?);
    let answer = client.check(HealthCheckRequest::default()).await?;
    Ok(answer.into_inner().status())
}

async fn produce(cluster: &Cluster, records: usize, bytes: usize) -> Result<()> {
    let lines = format!("{}\n", "x".repeat(bytes)).repeat(records);
    cluster.produce("t", &lines).await
}

async fn wipe(cluster: &Cluster, place: usize) -> Result<()> {
    cluster.machines[place].terminate().await?;
    cluster.machines[place].replace_disk();
    Ok(())
}

#[test]
fn s30_broker_with_a_new_disk_is_ready_only_when_the_next_disk_can_go() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        cluster.create_topic("t", 3, 3).await?;
        cluster.create_topic("single", 3, 1).await?;
        produce(&cluster, 300, 10).await?;
        wipe(&cluster, 0).await?;
        cluster.machines[0].start()?;
        cluster.machines[0].wait_ready().await?;
        let stored = cluster.machines[0].sum("qute_partition_high_watermark");
        ensure!(stored == 300.0, "it is ready with {stored} records");
        poll::until_true("the lost partition to be named", LONG, async || {
            let info = cluster.qute(["cluster", "info", "--output", "json"]);
            Ok(info
                .await?
                .ok()?
                .text()
                .contains("no replica is left of single/"))
        })
        .await?;
        wipe(&cluster, 1).await?;
        cluster.qute(["topic", "delete", "single"]).await?.ok()?;
        produce(&cluster, 1, 10).await?;
        ensure!(cluster.consume("t").await?.lines().count() == 301);
        cluster.stop().await
    })
}

#[test]
fn s30_new_broker_at_another_address_is_not_ready_until_it_has_taken_over() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::with_spares(&world, 3, 1).await?;
        cluster.create_topic("t", 1, 3).await?;
        produce(&cluster, 10, 10).await?;
        wipe(&cluster, 0).await?;
        let new = 3;
        cluster.machines[new].start()?;
        // It has a replica and is restarted, as in the middle of a takeover.
        poll::until_true("the new broker in place of b0", LONG, async || {
            let brokers = cluster.brokers().await?;
            let is = |name: &str, state: &str| {
                brokers
                    .iter()
                    .any(|it| it["name"] == name && it["state"] == state)
            };
            Ok(is("b0", "dead") && is("b3", "alive"))
        })
        .await?;
        cluster.create_topic("other", 1, 3).await?;
        cluster.machines[new].terminate().await?;
        cluster.machines[new].start()?;
        let machine = &cluster.machines[new];
        poll::until_true("the new broker to join", LONG, async || {
            Ok(machine.is_ready() || machine.waits().contains("b0"))
        })
        .await?;
        ensure!(!machine.is_ready(), "it is ready without the replica of b0");
        ensure!(grpc_health(&cluster.machines[new]).await? == ServingStatus::NotServing);
        for command in [&["cluster", "info"][..], &["doctor"]] {
            let output = cluster.qute(command).await?;
            let text = output.text();
            ensure!(output.code == Some(1), "{text}");
            ensure!(
                text.contains("not ready") && !text.contains("all in sync"),
                "{text}"
            );
        }
        cluster.qute(["cluster", "drain", "b0"]).await?.ok()?;
        cluster.machines[new].wait_ready().await?;
        poll::until_true("the other signals to agree", LONG, async || {
            // b0 is still registered, but nothing depends on it.
            cluster.qute(["cluster", "info"]).await?.ok()?;
            Ok(grpc_health(&cluster.machines[new]).await? == ServingStatus::Serving)
        })
        .await?;
        cluster.stop().await
    })
}

#[test]
fn s30_cluster_that_has_grown_to_three_is_ready_only_when_its_founder_can_stop() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::with_spares(&world, 1, 2).await?;
        cluster.start_some(1..3).await?;
        cluster.ready().await?;
        cluster.machines[0].kill();
        cluster.create_topic("t", 1, 1).await
    })
}
