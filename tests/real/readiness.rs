//! "Ready" means that it is safe to go on to the next broker, and all signals agree about it (S30).

use anyhow::{Context, Result, ensure};
use qute_e2e::cluster::{Cluster, Node};
use qute_e2e::{http, wait};
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::bins;

async fn health_client(node: &Node) -> Result<HealthClient<Channel>> {
    let endpoint = Endpoint::from_shared(format!("http://{}", node.address()))?;
    Ok(HealthClient::new(endpoint.connect().await?))
}

fn grpc_health(node: &Node, service: &str) -> Result<ServingStatus> {
    Runtime::new()?.block_on(async {
        let mut client = health_client(node).await?;
        let service = service.to_owned();
        let answer = client.check(HealthCheckRequest { service }).await?;
        Ok(answer.into_inner().status())
    })
}

fn produce(cluster: &Cluster, records: usize, bytes: usize) -> Result<()> {
    let lines = format!("{}\n", "x".repeat(bytes)).repeat(records);
    let produce = cluster.qute(["produce", "t", "--compression", "none"]);
    produce.run_with(lines.as_bytes())?.ok()?;
    Ok(())
}

fn wipe(cluster: &mut Cluster, place: usize) -> Result<()> {
    cluster.node(place)?.terminate()?;
    Ok(std::fs::remove_dir_all(cluster.nodes[place].dir())?)
}

#[test]
fn s30_broker_with_a_new_disk_is_ready_only_when_the_next_disk_can_go() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 3)?;
    cluster.create_topic("t", 3, 3)?;
    cluster.create_topic("single", 3, 1)?;
    produce(&cluster, 300, 10)?;
    wipe(&mut cluster, 0)?;
    cluster.start_one(0)?;
    cluster.node(0)?.wait_ready()?;
    let stored = cluster.nodes[0]
        .metrics()?
        .sum("qute_partition_high_watermark");
    ensure!(stored == 300.0, "it is ready with {stored} records");
    wait::until_true("the lost partition to be named", wait::LONG, || {
        let info = cluster.qute(["cluster", "info", "--output", "json"]);
        Ok(info
            .run()?
            .ok()?
            .text()
            .contains("no replica is left of single/"))
    })?;
    wipe(&mut cluster, 1)?;
    cluster.qute(["topic", "delete", "single"]).run()?.ok()?;
    produce(&cluster, 1, 10)?;
    let read = cluster.qute(["consume", "t", "-o", "start", "-e"]);
    ensure!(read.run()?.ok()?.text().lines().count() == 301);
    cluster.stop()
}

#[test]
fn s30_new_broker_at_another_address_is_not_ready_until_it_has_taken_over() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 3)?;
    cluster.create_topic("t", 1, 3)?;
    produce(&cluster, 10, 10)?;
    wipe(&mut cluster, 0)?;
    let new = cluster.add(None)?;
    cluster.start_one(new)?;
    // It has a replica and is restarted, as in the middle of a takeover.
    wait::until_true("the new broker in place of b0", wait::LONG, || {
        let brokers = cluster.brokers()?;
        let is = |name: &str, state: &str| {
            brokers
                .iter()
                .any(|it| it["name"] == name && it["state"] == state)
        };
        Ok(is("b0", "dead") && is("b3", "alive"))
    })?;
    cluster.create_topic("other", 1, 3)?;
    cluster.node(new)?.terminate()?;
    cluster.start_one(new)?;
    let answer = wait::until("the new broker to join", wait::LONG, || {
        let answer = http::get(&cluster.nodes[new].http(), "/readyz")?;
        Ok((answer.status == 200 || answer.body.contains("b0")).then_some(answer))
    })?;
    ensure!(
        answer.status == 503,
        "it is ready without the replica of b0"
    );
    ensure!(grpc_health(&cluster.nodes[new], "")? == ServingStatus::NotServing);
    for command in [&["cluster", "info"][..], &["doctor"]] {
        let output = cluster.qute(command).run()?;
        let text = output.text();
        ensure!(output.code == Some(1), "{text}");
        ensure!(
            text.contains("not ready") && !text.contains("all in step"),
            "{text}"
        );
    }
    cluster.qute(["cluster", "drain", "b0"]).run()?.ok()?;
    cluster.node(new)?.wait_ready()?;
    wait::until_true("the other signals to agree", wait::LONG, || {
        // b0 is still registered, but nothing depends on it.
        cluster.qute(["cluster", "info"]).run()?.ok()?;
        Ok(grpc_health(&cluster.nodes[new], "")? == ServingStatus::Serving)
    })?;
    cluster.stop()
}

#[test]
fn s30_restarted_broker_is_ready_only_when_it_has_caught_up() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 3)?;
    cluster.create_topic("t", 1, 3)?;
    produce(&cluster, 1, 10)?;
    cluster.node(0)?.terminate()?;
    produce(&cluster, 999, 100_000)?;
    cluster.start_one(0)?;
    cluster.node(0)?.wait_ready()?;
    let metrics = cluster.nodes[0].metrics()?;
    let stored = metrics.sum("qute_partition_high_watermark");
    ensure!(stored == 1000.0, "it is ready with {stored} records");
    cluster.stop()
}

#[test]
fn s30_leader_without_a_quorum_does_not_count() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 3)?;
    cluster.create_topic("t", 6, 3)?;
    cluster.wait_led("t", None)?;
    let info = cluster.qute(["cluster", "info", "--output", "json"]);
    let info = info.run()?.json()?;
    let survivor = cluster.place_of(info["controller"].as_str().context("no controller")?)?;
    for place in (0..3).filter(|place| *place != survivor) {
        cluster.node(place)?.kill()?;
    }
    let node = cluster.node(survivor)?;
    wait::until_true("the survivor to notice", wait::LONG, || {
        Ok(!node.is_ready()? && node.metrics()?.sum("qute_partition_leader") == 0.0)
    })?;
    ensure!(grpc_health(node, "")? == ServingStatus::NotServing);
    ensure!(grpc_health(node, "liveness")? == ServingStatus::Serving);
    let info = cluster.qute(["cluster", "info"]).run()?;
    ensure!(
        info.code == Some(1) && info.text().contains("unknown"),
        "{}",
        info.text()
    );
    let runtime = Runtime::new()?;
    let mut watch = runtime.block_on(async {
        let mut client = health_client(&cluster.nodes[survivor]).await?;
        anyhow::Ok(
            client
                .watch(HealthCheckRequest::default())
                .await?
                .into_inner(),
        )
    })?;
    let mut next = || -> Result<ServingStatus> {
        let next = async { tokio::time::timeout(wait::LONG, watch.message()).await };
        Ok(runtime
            .block_on(next)??
            .context("the watch has ended")?
            .status())
    };
    ensure!(next()? == ServingStatus::NotServing);
    cluster.start_all()?;
    ensure!(next()? == ServingStatus::Serving);
    cluster.stop()
}
