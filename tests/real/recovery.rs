//! Partitions that have lost most of their replicas for good, and go on with what is left (S24). Replicas of `__cluster`
//! that are replaced (S9).

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use qute_client::Client;
use qute_e2e::cluster::Cluster;
use qute_e2e::wait;
use qute_proto::ids::TopicId;
use tokio::runtime::Runtime;

use crate::bins;
use crate::placement::{start, wait_placed};

const TOPIC: &str = "t";
const PARTITIONS: usize = 3;

/// What `qute-broker recover` does to the first broker, and what it says.
fn recover(cluster: &Cluster, words: &[&str]) -> Result<(Option<i32>, String)> {
    recover_at(cluster, 0, words)
}

fn recover_at(cluster: &Cluster, place: usize, words: &[&str]) -> Result<(Option<i32>, String)> {
    let mut command = Command::new(bins().broker);
    command
        .arg("recover")
        .args(words)
        .arg(cluster.nodes[place].dir());
    let done = command.output()?;
    let said = [done.stdout, done.stderr].concat();
    Ok((done.status.code(), String::from_utf8(said)?))
}

fn produce(cluster: &Cluster, numbers: std::ops::Range<usize>) -> Result<()> {
    let lines = numbers.map(|number| format!("{number}:{number}\n"));
    let lines: String = lines.collect();
    let words = ["produce", TOPIC, "--key-delimiter", ":", "--timeout", "50s"];
    let produced = cluster.qute(words).limit(wait::LONG);
    produced.run_with(lines.as_bytes())?.ok()?;
    Ok(())
}

fn consume(cluster: &Cluster) -> Result<Vec<usize>> {
    let words = ["consume", TOPIC, "-o", "start", "-e"];
    let output = cluster.qute(words).limit(wait::LONG).run()?.ok()?;
    let text = String::from_utf8(output.stdout)?;
    let numbers: Result<Vec<usize>, _> = text.lines().map(str::parse).collect();
    let mut numbers = numbers?;
    numbers.sort_unstable();
    Ok(numbers)
}

/// The sum of the offsets up to which the records of the topic survive.
fn surviving(said: &str) -> Result<usize> {
    let partitions = said.lines().filter(|line| line.starts_with("t/"));
    let ends = partitions.map(|line| {
        let end = line.split("and records up to offset ").nth(1);
        Ok(end.with_context(|| line.to_owned())?.parse::<usize>()?)
    });
    let ends: Vec<usize> = ends.collect::<Result<_>>()?;
    ensure!(ends.len() == PARTITIONS, "{said}");
    Ok(ends.iter().sum())
}

#[test]
fn s24_last_broker_of_three_goes_on_and_the_cluster_grows_again() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 3)?;
    for _ in 0..2 {
        cluster.add(None)?;
    }
    for node in &mut cluster.nodes {
        node.set_wrap(&["env", "QUTE_BROKER_LOST_AFTER_MS=10000"]);
    }
    start(&mut cluster, 0..3)?;
    cluster.create_topic(TOPIC, 3, 3)?;
    produce(&cluster, 0..3000)?;
    for place in [1, 2] {
        cluster.node(place)?.kill()?;
        std::fs::remove_dir_all(cluster.nodes[place].dir())?;
    }

    let both = ["--unsafe", "--lost", "b1,b2"];
    let refused = |cluster: &Cluster, words: &[&str], code, text: &str| {
        let (ended, said) = recover(cluster, words)?;
        ensure!(
            ended == Some(code) && said.contains(text),
            "{ended:?} {said}"
        );
        anyhow::Ok(())
    };
    refused(&cluster, &both, 1, "in use")?;
    cluster.node(0)?.kill()?;
    refused(&cluster, &["--lost", "b1,b2"], 2, "never run again")?;
    let majority = ["--unsafe", "--lost", "b2", "--execute"];
    refused(&cluster, &majority, 1, "no group has lost a majority")?;
    refused(&cluster, &["--unsafe", "--lost", "b0,b1"], 1, "not lost")?;
    refused(&cluster, &["--unsafe", "--lost", "b1,b9"], 1, "b9")?;

    let (code, said) = recover(&cluster, &both)?;
    ensure!(
        code == Some(0) && said.contains("Nothing was changed"),
        "{said}"
    );
    let survived = surviving(&said)?;
    for _ in 0..2 {
        let (code, said) = recover(&cluster, &[&both[..], &["--execute"]].concat())?;
        ensure!(code == Some(0) && surviving(&said)? == survived, "{said}");
    }
    start(&mut cluster, 0..1)?;
    let read = consume(&cluster)?;
    ensure!(read.len() == survived, "{} of {survived}", read.len());
    produce(&cluster, 3000..4000)?;
    let read = consume(&cluster)?;
    ensure!(
        read.len() == survived + 1000,
        "{} of {survived}",
        read.len()
    );

    start(&mut cluster, 3..5)?;
    let runtime = Runtime::new()?;
    let client = runtime.block_on(Client::connect(&cluster.bootstrap()))?;
    wait_placed(&cluster, &client, &runtime, [0, 3, 4])?;
    ensure!(consume(&cluster)? == read);
    for lost in ["b1", "b2"] {
        cluster.qute(["cluster", "remove", lost]).run()?.ok()?;
    }
    cluster.stop()
}

#[test]
fn s24_lost_broker_that_returns_is_refused() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 3)?;
    cluster.create_topic(TOPIC, 3, 3)?;
    produce(&cluster, 0..1000)?;
    cluster.stop_all()?;
    let (code, said) = recover(&cluster, &["--unsafe", "--lost", "b1,b2", "--execute"])?;
    ensure!(code == Some(0), "{said}");
    start(&mut cluster, 0..1)?;
    cluster.start_one(1)?;
    cluster.node(1)?.wait_says("was removed from the cluster")?;
    produce(&cluster, 1000..2000)?;
    ensure!(consume(&cluster)?.len() == 2000);
    let brokers = cluster.brokers()?;
    let returned = brokers.iter().find(|it| it["name"] == "b1");
    ensure!(
        returned.is_some_and(|it| it["state"] == "dead"),
        "{brokers:?}"
    );
    cluster.node(1)?.kill()?;
    cluster.stop()
}

fn move_to(cluster: &Cluster, brokers: &str) -> Result<()> {
    let words = ["partition", "move", TOPIC, "0", "--to", brokers];
    cluster.qute(words).limit(wait::LONG).run()?.ok()?;
    Ok(())
}

/// Waits until a broker has applied so many records.
fn wait_records(cluster: &Cluster, place: usize, records: u32) -> Result<()> {
    wait::until_true("all records", wait::LONG, || {
        let metrics = cluster.nodes[place].metrics()?;
        Ok(metrics.sum("qute_partition_high_watermark") >= f64::from(records))
    })
}

/// Kills the brokers that run, and recovers b0 and b3 without b1 and b2.
fn lose_b1_and_b2(cluster: &mut Cluster) -> Result<()> {
    for node in &mut cluster.nodes {
        if node.process().is_ok() {
            node.kill()?;
        }
    }
    let words = ["--unsafe", "--lost=b1,b2", "--survivors=2", "--execute"];
    for place in [0, 3] {
        let (code, said) = recover_at(cluster, place, &words)?;
        ensure!(code == Some(0), "{said}");
    }
    Ok(())
}

/// b0 knows neither b3, nor that the partition has moved there, nor the second topic.
#[test]
fn s24_survivor_that_missed_a_new_broker_and_a_move_waits_for_the_other_one() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 3)?;
    cluster.create_topic(TOPIC, 1, 3)?;
    produce(&cluster, 0..100)?;
    wait_records(&cluster, 0, 100)?;
    cluster.node(0)?.terminate()?;
    cluster.add(None)?;
    // It is not ready while b0 is down.
    cluster.start_one(3)?;
    cluster.node(3)?.wait_says("gossip: alive")?;
    cluster.create_topic("later", 1, 3)?;
    move_to(&cluster, "b1,b0,b3")?;
    produce(&cluster, 100..1100)?;
    lose_b1_and_b2(&mut cluster)?;

    cluster.start_one(0)?;
    wait::until_true("b0 to wait or to go on", wait::LONG, || {
        let node = cluster.node(0)?;
        Ok(node.log()?.contains("1 of 2 survivors") || node.is_ready()?)
    })?;
    cluster.start_one(3)?;
    produce(&cluster, 1100..1200)?;
    let read = consume(&cluster)?;
    ensure!(read == Vec::from_iter(0..1200), "{} records", read.len());
    wait_records(&cluster, 0, 1200)?;
    cluster.wait_led("later", None)?;
    cluster.stop()
}

/// b0 takes b3 for a voter, whose replica was moved away and deleted meanwhile.
#[test]
fn s24_last_replica_goes_on_without_a_voter_that_was_deleted() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 3)?;
    cluster.create_topic(TOPIC, 1, 3)?;
    cluster.add(None)?;
    start(&mut cluster, 3..4)?;
    move_to(&cluster, "b1,b0,b3")?;
    produce(&cluster, 0..100)?;
    wait_records(&cluster, 0, 100)?;
    cluster.node(0)?.terminate()?;
    move_to(&cluster, "b1,b0,b2")?;
    wait::until_true("b3 to delete its replica", wait::LONG, || {
        let topics = std::fs::read_dir(cluster.nodes[3].dir().join("topics"))?;
        Ok(topics.count() == 1)
    })?;
    lose_b1_and_b2(&mut cluster)?;

    for place in [3, 0] {
        cluster.start_one(place)?;
    }
    produce(&cluster, 100..200)?;
    ensure!(consume(&cluster)? == Vec::from_iter(0..200));
    cluster.stop()
}

/// The directories of the replicas of `__cluster` on a broker.
fn cluster_replicas(cluster: &Cluster, place: usize) -> Vec<PathBuf> {
    let topics = cluster.nodes[place].dir().join("topics");
    let listed = std::fs::read_dir(topics.join(TopicId::CLUSTER.to_string()));
    let entries = listed.into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

/// Waits until the controllers have made so many changes after which three brokers vote.
fn wait_three_voters(cluster: &Cluster, changes: usize) -> Result<()> {
    wait::until_true("three voters", wait::LONG, || {
        let logs: Result<String> = cluster.nodes.iter().map(|node| node.log()).collect();
        let is_meant =
            |line: &&str| line.contains("SetVoters") && line.matches("ReplicaId").count() == 3;
        Ok(logs?.lines().filter(is_meant).count() >= changes)
    })
}

#[test]
fn s9_failed_replicas_of_the_cluster_log_are_replaced_and_vote() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 3)?;
    cluster
        .node(0)?
        .set_wrap(&["env", "TEST_QUTE_FEATURE_LEVEL=2"]);
    cluster.start_all()?;
    cluster.node(0)?.set_wrap(&[]);
    cluster.create_topic(TOPIC, 1, 3)?;
    produce(&cluster, 0..100)?;

    // Its directory is missing.
    cluster.node(0)?.terminate()?;
    let first = cluster_replicas(&cluster, 0);
    std::fs::remove_dir_all(&first[0])?;
    cluster.start_one(0)?;
    // S25
    cluster
        .node(0)?
        .wait_says("`qute cluster finalize` first")?;
    let finalize = cluster.qute_at(&cluster.nodes[1].address(), ["cluster", "finalize"]);
    finalize.run()?.ok()?;
    cluster.node(0)?.wait_ready()?;
    let second = cluster_replicas(&cluster, 0);
    ensure!(second.len() == 1 && second != first, "{second:?}");
    wait_three_voters(&cluster, 1)?;

    // The next one is damaged. S22: without a majority, its files stay.
    cluster.node(1)?.terminate()?;
    cluster.node(2)?.terminate()?;
    let damaged = cluster_replicas(&cluster, 1);
    let segment = crate::impaired::segments(cluster.nodes[1].dir(), true)?.remove(0);
    let hidden = segment.with_file_name("1.idx");
    let whole = std::fs::read(&segment)?;
    std::fs::rename(&segment, &hidden)?;
    cluster.start_one(1)?;
    cluster.node(1)?.wait_says("is not replaced yet")?;
    ensure!(cluster_replicas(&cluster, 1) == damaged);

    // The broker crashes in the middle of the replacement, and then the old replica opens after all.
    cluster.start_one(2)?;
    cluster.node(1)?.wait_says("is still a member")?;
    cluster.node(1)?.kill()?;
    if damaged[0].exists() {
        std::fs::write(&segment, whole)?;
    }
    cluster.start_one(1)?;
    wait_three_voters(&cluster, 2)?;
    cluster.node(1)?.wait_ready()?;
    let new = cluster_replicas(&cluster, 1);
    ensure!(new.len() == 1 && new != damaged, "{new:?}");

    // The two new replicas are a majority, also after a restart.
    cluster.node(2)?.kill()?;
    cluster.node(0)?.kill()?;
    start(&mut cluster, 0..1)?;
    let alter = cluster.qute(["topic", "alter", TOPIC, "--set", "retention_ms=-1"]);
    alter.run()?.ok()?;
    ensure!(cluster_replicas(&cluster, 0) == second);
    ensure!(consume(&cluster)? == Vec::from_iter(0..100));
    cluster.stop()
}
