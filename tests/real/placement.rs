//! Clusters that grow, lose brokers and shrink, and place their replicas by themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use qute_client::{BrokerId, Client, ReplicaRole};
use qute_e2e::cluster::{Cluster, Node};
use qute_e2e::wait;
use qute_proto::ids::{PartitionId, TopicId};
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::bins;
use crate::writing::ClientLoad;

const TOPIC: &str = "t";
/// A broker is new for 5 s, and lost after 10 s in these tests.
const PLACED: Duration = Duration::from_secs(90);

/// One broker that founds a cluster of its own, and others that join it once they are started.
fn prepare(brokers: usize) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    for _ in 1..brokers {
        cluster.add(None)?;
    }
    for node in &mut cluster.nodes {
        node.set_wrap(&["env", "QUTE_BROKER_LOST_AFTER_MS=10000"]);
    }
    Ok(cluster)
}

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

/// Stops the cluster. Each partition has three replicas with the same records, and all records are there.
fn stop_with_equal_replicas(cluster: &mut Cluster, written: u64) -> Result<()> {
    let all = 3.0 * f64::from(u32::try_from(written)?);
    wait::until_true("all records on three replicas", wait::LONG, || {
        let mut stored = 0.0;
        for node in &mut cluster.nodes {
            if node.process().is_ok() {
                stored += node.metrics()?.sum("qute_partition_high_watermark");
            }
        }
        Ok(stored >= all)
    })?;
    let nodes = cluster.nodes.iter_mut();
    let running = nodes.filter_map(|node| node.process().is_ok().then(|| node.dir().to_owned()));
    let running: Vec<PathBuf> = running.collect();
    cluster.stop_all()?;
    let mut partitions: BTreeMap<PartitionId, Vec<_>> = BTreeMap::new();
    for dir in running {
        for checked in qute_log::check(&dir)? {
            ensure!(checked.damage.is_none(), "{checked:?}");
            let replicas = partitions.entry(checked.replica.partition).or_default();
            replicas.push((checked.offsets, checked.digest));
        }
    }
    partitions.retain(|id, _| id.topic != TopicId::CLUSTER);
    let mut records = 0;
    for (partition, replicas) in &partitions {
        ensure!(replicas.len() == 3, "{partition}: {replicas:?}");
        ensure!(
            replicas.iter().all(|it| *it == replicas[0]),
            "{partition}: {replicas:?}"
        );
        records += replicas[0].0.end;
    }
    ensure!(
        records == written,
        "{records} of {written} records are left"
    );
    Ok(())
}

/// Every broker has as many replicas as the others, or one more.
fn wait_even(cluster: &Cluster, runtime: &Runtime, client: &Client, brokers: usize) -> Result<()> {
    let even = wait::until_true("an even load", 2 * PLACED, || {
        let Some(partitions) = runtime.block_on(settled(client))? else {
            return Ok(false);
        };
        let mut counts: BTreeMap<BrokerId, usize> = BTreeMap::new();
        for broker in partitions.iter().flatten() {
            *counts.entry(*broker).or_default() += 1;
        }
        let most = counts.values().max().unwrap_or(&0);
        let fewest = counts.values().min().unwrap_or(&0);
        Ok(counts.len() == brokers && most - fewest <= 1)
    });
    even.with_context(|| format!("{:#}", info(cluster).unwrap_or_default()))
}

#[test]
fn cluster_grows_from_one_to_five_and_shrinks_to_three_under_load() -> Result<()> {
    let mut cluster = prepare(5)?;
    start(&mut cluster, 0..1)?;
    let created = cluster.qute(["topic", "create", TOPIC, "--partitions", "10"]);
    created.run()?.ok()?;
    let load = ClientLoad::start(&cluster, TOPIC)?;
    start(&mut cluster, 1..3)?;
    wait_placed(&cluster, &load.client, &load.runtime, 0..3)?;
    cluster.node(0)?.kill()?;
    std::fs::remove_dir_all(cluster.nodes[0].dir())?;
    start(&mut cluster, 3..5)?;
    wait_placed(&cluster, &load.client, &load.runtime, 1..5)?;
    // Now it joins the others.
    let seeds: Vec<String> = cluster.nodes[1..].iter().map(Node::address).collect();
    cluster.node(0)?.set_seeds(&seeds, None);
    start(&mut cluster, 0..1)?;
    wait_even(&cluster, &load.runtime, &load.client, 5)?;
    for broker in ["b3", "b4"] {
        cluster.qute(["cluster", "drain", broker]).run()?.ok()?;
        cluster.qute(["cluster", "remove", broker]).run()?.ok()?;
    }
    wait_placed(&cluster, &load.client, &load.runtime, 0..3)?;
    for place in 3..5 {
        ensure!(cluster.node(place)?.wait_end(wait::LONG)? == Some(1));
    }
    let written = load.end()?;
    stop_with_equal_replicas(&mut cluster, written)
}

#[test]
fn one_broker_grows_to_three_and_its_place_is_taken_when_it_dies() -> Result<()> {
    let mut cluster = prepare(4)?;
    start(&mut cluster, 0..1)?;
    let created = cluster.qute(["topic", "create", TOPIC, "--partitions", "3"]);
    created.run()?.ok()?;
    let load = ClientLoad::start(&cluster, TOPIC)?;
    start(&mut cluster, 1..3)?;
    wait_placed(&cluster, &load.client, &load.runtime, 0..3)?;

    cluster.node(0)?.kill()?;
    wait::until_true("the missing broker to be named", wait::LONG, || {
        Ok(info(&cluster)?["waits"]
            .to_string()
            .contains("b0 cannot be reached"))
    })?;
    start(&mut cluster, 3..4)?;
    wait_placed(&cluster, &load.client, &load.runtime, 1..4)?;
    cluster.qute(["cluster", "remove", "b0"]).run()?.ok()?;
    ensure!(cluster.brokers()?.len() == 3, "{:?}", cluster.brokers()?);
    // It cannot return.
    cluster.start_one(0)?;
    cluster.node(0)?.wait_says("was removed from the cluster")?;
    cluster.node(0)?.kill()?;

    load.end()?;
    cluster.stop()
}

#[test]
fn wiped_broker_is_replaced_by_its_successor() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 3)?;
    cluster.create_topic(TOPIC, 6, 3)?;
    let load = ClientLoad::start(&cluster, TOPIC)?;
    let before = load.runtime.block_on(load.client.brokers())?;
    cluster.node(1)?.kill()?;
    std::fs::remove_dir_all(cluster.nodes[1].dir())?;
    start(&mut cluster, 1..2)?;
    wait_placed(&cluster, &load.client, &load.runtime, 0..3)?;
    wait::until_true("the old broker to be removed", wait::LONG, || {
        let brokers = load.runtime.block_on(load.client.brokers())?;
        Ok(brokers.len() == 3
            && brokers
                .iter()
                .any(|it| before.iter().all(|old| old.id != it.id)))
    })?;
    load.end()?;
    cluster.stop()
}

#[test]
fn failed_replica_is_replaced_on_its_broker() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 3)?;
    for node in &mut cluster.nodes {
        node.set_wrap(&["env", "QUTE_BROKER_LOST_AFTER_MS=10000"]);
    }
    cluster.start_all()?;
    cluster.create_topic(TOPIC, 1, 3)?;
    let load = ClientLoad::start(&cluster, TOPIC)?;
    cluster.node(1)?.terminate()?;
    let segments = crate::impaired::segments(cluster.nodes[1].dir(), false)?;
    let replica = segments[0].parent().context("no directory")?;
    std::fs::remove_dir_all(replica)?;
    cluster.start_one(1)?;
    cluster.node(1)?.wait_says("a replica has failed")?;
    cluster.node(1)?.wait_ready()?;
    wait_placed(&cluster, &load.client, &load.runtime, 0..3)?;
    load.end()?;
    cluster.stop()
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
fn rebalance_spreads_topics_and_groups_over_new_racks() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 3)?;
    for node in &mut cluster.nodes {
        node.set_extra(&["--rack", "a"]);
    }
    cluster.start_all()?;
    cluster.create_topic(TOPIC, 6, 3)?;
    let consume = cluster.qute(["consume", TOPIC, "-g", "g", "-e"]);
    consume.run()?.ok()?;
    let load = ClientLoad::start(&cluster, TOPIC)?;
    for rack in ["b", "c"] {
        let place = cluster.add(None)?;
        cluster.node(place)?.set_extra(&["--rack", rack]);
    }
    start(&mut cluster, 3..5)?;
    let warning = "more replicas in one rack";
    let warns = || Ok(info(&cluster)?["waits"].to_string().contains(warning));
    wait::until_true("a warning of `cluster info`", wait::LONG, warns)?;
    wait::until_true("a warning of `doctor`", wait::LONG, || {
        let doctor = cluster.qute(["doctor", "--output", "json"]);
        Ok(doctor.run()?.text().contains(warning))
    })?;

    let rebalance = cluster.qute(["cluster", "rebalance", "--execute"]);
    let moved = rebalance.limit(PLACED).run()?.ok()?;
    ensure!(moved.text().contains("__groups/"), "{}", moved.text());
    let mut new = load.runtime.block_on(load.client.brokers())?;
    new.retain(|it| ["b3", "b4"].contains(&it.name.as_str()));
    wait::until_true("a replica in each rack", PLACED, || {
        let topics = load.runtime.block_on(load.client.list_all_topics())?;
        Ok(topics.iter().flat_map(|it| &it.partitions).all(|it| {
            let replicas = it.replicas.iter();
            let in_new = replicas.filter(|it| new.iter().any(|new| new.id == it.broker));
            it.replicas.len() == 3 && in_new.count() == 2
        }))
    })?;
    wait::until_true("the warning to end", wait::LONG, || Ok(!warns()?))?;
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
    let probe = std::process::Command::new("unshare")
        .args(["-rm", "true"])
        .status();
    if !probe.is_ok_and(|status| status.success()) {
        eprintln!("skipped: this system lets nobody make a user and mount namespace");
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
