//! "Ready" means that it is safe to go on to the next broker, and all signals agree about it (S30).

use std::os::unix::net::UnixDatagram;

use anyhow::{Context, Result, ensure};
use qute_e2e::cluster::{Cluster, Node};
use qute_e2e::wait;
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

#[test]
fn broker_serves_and_stops_while_nobody_reads_its_notifications() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("notify");
    let _unread = UnixDatagram::bind(&path)?;
    // A sender's own buffer can be full before the receiver's queue is.
    loop {
        let sender = UnixDatagram::unbound()?;
        sender.set_nonblocking(true)?;
        if sender.send_to(b"STATUS=", &path).is_err() {
            break;
        }
    }
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    let socket = format!("NOTIFY_SOCKET={}", path.display());
    cluster.node(0)?.set_wrap(&["env", &socket]);
    cluster.start_all()?;
    cluster.create_topic("t", 1, 1)?;
    produce(&cluster, 1, 10)?;
    cluster.stop()
}
