//! A broker that is drained, and the limits of the host that placement respects.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use qute_client::{BrokerId, Client, ReplicaRole};
use qute_e2e::cluster::Cluster;
use qute_e2e::wait;
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::bins;
use crate::writing::ClientLoad;

const TOPIC: &str = "t";
/// A broker is new for 5 s, and lost after 10 s in these tests.
const PLACED: Duration = Duration::from_secs(90);

pub(crate) fn start(cluster: &mut Cluster, places: std::ops::Range<usize>) -> Result<()> {
    for place in places.clone() {
        cluster.start_one(place)?;
    }
    for place in places {
        cluster.node(place)?.wait_ready()?;
    }
    Ok(())
}

fn info(cluster: &Cluster) -> Result<Value> {
    let info = cluster.qute(["cluster", "info", "--output", "json"]);
    info.run()?.json()
}

/// The brokers of each partition, if all replicas are complete and nothing moves.
async fn settled(client: &Client) -> Result<Option<Vec<BTreeSet<BrokerId>>>> {
    let info = client.cluster_info().await?;
    if info.controller.is_none() || !info.unsettled.is_empty() {
        return Ok(None);
    }
    let topic = client.describe_topic(TOPIC).await?;
    let partitions = topic.partitions.iter().map(|partition| {
        let replicas = partition.replicas.iter();
        let complete = replicas.clone().all(|it| it.role == ReplicaRole::Voter);
        complete.then(|| replicas.map(|it| it.broker).collect())
    });
    Ok(partitions.collect())
}

/// Waits until every partition has its replicas on three of the brokers at these places.
pub(crate) fn wait_placed(
    cluster: &Cluster,
    client: &Client,
    runtime: &Runtime,
    places: impl IntoIterator<Item = usize>,
) -> Result<()> {
    let names: Vec<&str> = places
        .into_iter()
        .map(|it| cluster.nodes[it].name())
        .collect();
    let what = format!("three replicas on {names:?}");
    let placed = wait::until_true(&what, PLACED, || {
        let brokers = runtime.block_on(client.brokers())?;
        let meant = brokers
            .iter()
            .filter(|it| names.contains(&it.name.as_str()));
        let meant: BTreeSet<BrokerId> = meant.map(|it| it.id).collect();
        let settled = runtime.block_on(settled(client))?;
        Ok(settled.is_some_and(|partitions| {
            let mut partitions = partitions.iter();
            partitions.all(|it| it.len() == 3 && it.is_subset(&meant))
        }))
    });
    placed.with_context(|| format!("{:#}", info(cluster).unwrap_or_default()))
}

#[test]
fn broker_is_drained_and_removed_under_load() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 4)?;
    cluster.create_topic(TOPIC, 8, 3)?;
    let load = ClientLoad::start(&cluster, TOPIC)?;
    let has_replicas = cluster.qute(["cluster", "remove", "b3"]).run()?;
    ensure!(has_replicas.code != Some(0));
    has_replicas.says("drain it first")?;

    cluster.qute(["cluster", "drain", "b3"]).run()?.ok()?;
    wait_placed(&cluster, &load.client, &load.runtime, 0..3)?;
    cluster.qute(["cluster", "remove", "b3"]).run()?.ok()?;
    let code = cluster.node(3)?.wait_end(wait::LONG)?;
    ensure!(code == Some(1), "{code:?}");
    cluster.nodes[3].log()?;
    ensure!(
        cluster.nodes[3]
            .log()?
            .contains("was removed from its cluster")
    );

    // None of the others can take the replicas of the third one.
    cluster
        .qute(["cluster", "drain", "b2", "--for-restart"])
        .run()?
        .ok()?;
    let leaders = cluster.leaders(TOPIC)?;
    let drained = load.runtime.block_on(load.client.brokers())?;
    let drained = drained
        .iter()
        .find(|it| it.name == "b2")
        .context("no b2")?
        .id
        .to_string();
    ensure!(
        leaders.values().flatten().all(|it| *it != drained),
        "{leaders:?}"
    );
    cluster.node(2)?.terminate()?;
    start(&mut cluster, 2..3)?;
    wait_placed(&cluster, &load.client, &load.runtime, 0..3)?;
    ensure!(
        cluster.brokers()?.iter().all(|it| it["state"] == "alive"),
        "{:?}",
        cluster.brokers()?
    );
    load.end()?;
    cluster.stop()
}

#[test]
fn topic_beyond_the_limit_of_open_files_is_refused_and_blocks_no_other() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    let limited = ["sh", "-c", "ulimit -n 256 && exec \"$@\"", "sh"];
    cluster.node(0)?.set_wrap(&limited);
    cluster.start_all()?;
    let create = cluster.qute(["topic", "create", "many", "--partitions", "500"]);
    let refused = create.run()?;
    ensure!(refused.code != Some(0));
    refused.says("ulimit -n")?;
    ensure!(info(&cluster)?["topics"] == 0);
    cluster.create_topic("many", 5, 1)?;
    cluster.stop()
}

#[test]
fn first_group_is_refused_with_the_cause_if_its_topic_has_no_room() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    cluster.node(0)?.set_wrap(&["env", "QUTE_REPLICAS_MAX=12"]);
    cluster.start_all()?;
    cluster.create_topic(TOPIC, 1, 1)?;
    let refused = cluster.qute(["consume", TOPIC, "-g", "g", "-e"]).run()?;
    ensure!(refused.code != Some(0));
    refused.says("replicas_max")?;
    cluster.stop()
}

/// Brokers on disks of 100 MiB, of which another file takes so many. `None` where the system has no user namespaces.
fn on_filled_disks(filled_mib: &[u32]) -> Result<Option<Cluster>> {
    if !qute_e2e::small_disk::is_available()? {
        return Ok(None);
    }
    let mut cluster = Cluster::prepare(&bins(), filled_mib.len())?;
    for (node, filled) in cluster.nodes.iter_mut().zip(filled_mib) {
        let disk = node.dir().with_extension("disk");
        std::fs::create_dir_all(&disk)?;
        let script = format!(
            "mount -t tmpfs -o size=100m tmpfs '{0}' && head -c {filled}M /dev/zero > '{0}/other' && exec \"$@\"",
            disk.display()
        );
        node.set_wrap(&["unshare", "-rm", "sh", "-c", &script, "sh"]);
        node.set_dir(&disk.join("data"));
    }
    cluster.start_all()?;
    Ok(Some(cluster))
}

#[test]
fn no_replica_fills_a_disk_beyond_80_percent() -> Result<()> {
    let Some(cluster) = on_filled_disks(&[0, 65, 85])? else {
        return Ok(());
    };
    let create = cluster.qute(["topic", "create", TOPIC, "--replicas", "3"]);
    create.run()?.says("the disk of b2")?;
    cluster.create_topic(TOPIC, 1, 1)?;
    let move_to = |to| {
        cluster
            .qute(["partition", "move", TOPIC, "0", "--to", to])
            .run()
    };
    move_to("b2")?.says("the disk of b2")?;
    move_to("b1")?.ok()?;
    move_to("b0")?.ok()?;
    let records = format!("{}\n", "x".repeat(100_000)).repeat(170);
    cluster
        .qute(["produce", TOPIC])
        .run_with(records.as_bytes())?
        .ok()?;
    move_to("b1")?.says("the disk of b1")?;
    // `__groups` is the exception: it needs all three brokers.
    let consume = cluster.qute(["consume", TOPIC, "-g", "g", "-e", "-f", r"%o\n"]);
    ensure!(consume.run()?.ok()?.text().lines().count() == 170);
    cluster.stop()
}

#[test]
fn broker_on_a_disk_that_is_85_percent_full_of_other_files_serves_topics_and_groups() -> Result<()>
{
    let Some(cluster) = on_filled_disks(&[85])? else {
        return Ok(());
    };
    cluster.create_topic(TOPIC, 6, 1)?;
    cluster.qute(["produce", TOPIC]).run_with(b"one\n")?.ok()?;
    let read = cluster
        .qute(["consume", TOPIC, "-g", "g", "-e"])
        .run()?
        .ok()?;
    ensure!(read.text() == "one\n", "{}", read.text());
    cluster.stop()
}
