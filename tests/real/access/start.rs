//! A broker that starts does not know the users and rules at once.

use anyhow::{Context, Result, ensure};
use qute_e2e::cluster::Cluster;
use qute_e2e::wait;
use qute_proto::v1::cluster_client::ClusterClient;
use qute_proto::v1::{DescribeClusterRequest, HelloRequest};
use tokio::runtime::Runtime;
use tonic::{Code, Request};

use super::{acl, start};
use crate::certificates::connect;

/// How the first broker answers alice's certificate and bob's token.
async fn answers(cluster: &Cluster, token: &str) -> Result<[Code; 2]> {
    let mut client = ClusterClient::new(connect(cluster, "alice").await?);
    // `qute doctor` reports what the hello says about this call.
    let hello = client.hello(HelloRequest::default()).await?.into_inner();
    if !hello.describe_cluster_denial.is_empty() {
        return Ok([Code::PermissionDenied; 2]);
    }
    let mut as_bob = Request::new(DescribeClusterRequest {});
    let bearer = format!("Bearer {token}").parse()?;
    as_bob.metadata_mut().insert("authorization", bearer);
    let answers = [
        client.describe_cluster(DescribeClusterRequest {}).await,
        client.describe_cluster(as_bob).await,
    ];
    Ok(answers.map(|it| it.map_or_else(|status| status.code(), |_| Code::Ok)))
}

/// Waits until both get this answer, and fails if either is refused before that.
fn wait_for(cluster: &Cluster, token: &str, expected: Code) -> Result<()> {
    let runtime = Runtime::new()?;
    let is_refusal = |code: &Code| !matches!(code, Code::Ok | Code::Unavailable);
    let codes = wait::until(&format!("the answer {expected:?}"), wait::LONG, || {
        let codes = runtime.block_on(answers(cluster, token))?;
        Ok(Some(codes).filter(|it| *it == [expected; 2] || it.iter().any(is_refusal)))
    })?;
    ensure!(codes == [expected; 2], "the answers are {codes:?}");
    Ok(())
}

#[test]
fn broker_that_starts_refuses_nobody_whom_the_rules_allow() -> Result<()> {
    let mut cluster = start(3)?;
    cluster.cert(&["client", "alice"])?;
    let add = cluster.qute(["user", "add", "bob", "--output", "json"]);
    let added = add.run()?.ok()?.json()?;
    let token = added["token"].as_str().context("no token")?;

    // The rules are made while the broker is down.
    cluster.node(0)?.kill()?;
    for name in ["alice", "bob"] {
        acl(&cluster, &["add", name, "describe", "cluster"])?;
    }
    cluster.start_one(0)?;
    wait_for(&cluster, token, Code::Ok)?;

    // Without a quorum, it goes by what it has stored. The commit mark follows the fsync of the rules only with a later entry.
    cluster.node(0)?.wait_ready()?;
    cluster.create_topic("later", 1, 3)?;
    cluster.node(0)?.terminate()?;
    for place in [1, 2] {
        cluster.node(place)?.pause()?;
    }
    cluster.start_one(0)?;
    wait_for(&cluster, token, Code::Ok)?;

    // On a new disk, it has no rules until it has joined.
    cluster.node(0)?.kill()?;
    std::fs::remove_dir_all(cluster.node(0)?.dir())?;
    cluster.start_one(0)?;
    wait_for(&cluster, token, Code::Unavailable)?;
    for place in [1, 2] {
        cluster.node(place)?.resume()?;
    }
    wait_for(&cluster, token, Code::Ok)?;
    cluster.stop()
}
