//! A queue and a transform that an earlier release leaves half done, and that this one finishes.

use anyhow::{Context, Result, ensure};
use qute_client::Client;
use qute_client::group::OffsetCommit;
use qute_e2e::cluster::Cluster;
use qute_e2e::command::{Qute, Running};
use qute_e2e::wait;
use qute_proto::partition::partition_of;
use rustix::process::Signal;
use serde_json::Value;

use super::{History, produce, run};

const QUEUE: &str = "jobs -q queue";
const TRANSFORM: &str = "inputs -g transform -e --to results";

fn worker(cluster: &Cluster, role: &str, script: &str) -> Qute {
    let line = format!("work {role} -- sh -c");
    cluster.qute(line.split(' ')).args([script])
}

fn describe(cluster: &Cluster, group: &str) -> Result<Value> {
    Ok(run(cluster, &format!("group describe {group} --output json"))?.parse()?)
}

/// Waits until the queue has so many unfinished, held and delayed jobs, and this lag.
fn wait_for_queue(cluster: &Cluster, jobs: [u64; 3], lag: u64) -> Result<()> {
    wait::until("the queue", wait::LONG, || {
        let group = describe(cluster, "queue")?;
        let found = ["unfinished", "held", "delayed"].map(|it| group["queue"][it].clone());
        ensure!(
            found == jobs && group["partitions"][0]["lag"] == lag,
            "{group}"
        );
        Ok(Some(()))
    })
}

/// Returns the worker that holds the job `open`.
pub(super) fn fill(cluster: &Cluster, history: History, level: u32) -> Result<Running> {
    let settings = "--partitions 1 --config retention_ms=-1 --config segment_bytes=65536";
    for topic in ["jobs", "inputs", "results"] {
        run(cluster, &format!("topic create {topic} {settings}"))?;
    }
    let crashing =
        |role, script: &str| worker(cluster, &format!("{role} --session-timeout 2s"), script);

    // The transform dies before it commits `b` and `c`, so only the mark says that their results are stored.
    let script = "v=$(cat); [ $v != d ] || { sleep 0.3; kill -9 $PPID; }; printf old-$v";
    for inputs in ["a\n", "b\nc\nd\n"] {
        produce(cluster, "produce inputs", inputs)?;
        crashing(TRANSFORM, script).run()?;
    }

    // The first worker stops in the second attempt of `retried`. The second worker fails the third, and then takes `open`.
    // From level 4 on, an interrupted attempt does not count, so the first worker stops in the third.
    produce(cluster, "produce jobs --delay 182500d", "delayed\n")?;
    produce(cluster, "produce jobs", "done\nretried\n")?;
    let (last_attempt, exit_code) = if level < 4 { (2, 0) } else { (3, 4) };
    let stopping = format!(
        "case $(cat)$QUTE_RECORD_ATTEMPT in
        retried{last_attempt}) kill $PPID; sleep 0.3; false ;;
        retried*) false ;;
    esac"
    );
    let stopped = crashing(QUEUE, &stopping).run()?;
    ensure!(stopped.code == Some(exit_code), "{}", stopped.stderr);
    let script = "case $(cat) in
        retried) false ;;
        open) while kill -0 $PPID; do sleep 0.1; done ;;
    esac";
    wait_for_queue(cluster, [2, 0, 1], 1)?;
    produce(cluster, "produce jobs", "open\nnew\n")?;
    let holder = crashing(QUEUE, script).spawn()?;
    wait_for_queue(cluster, [3, 1, 1], 3)?;
    // So one directory has the state in checkpoints, and the other one only in logs.
    if history == History::Stopped {
        force_checkpoints(cluster)?;
    }
    Ok(holder)
}

/// Fills segments of `results` with blanks, and the queue's partition of `__groups` with the commits of another group.
#[tokio::main(flavor = "current_thread")]
async fn force_checkpoints(cluster: &Cluster) -> Result<()> {
    for _ in 0..3 {
        produce(cluster, "produce results", &" ".repeat(65536))?;
    }
    let place = |group: &str| partition_of(group.as_bytes(), 16);
    let mut names = (0..1000).map(|it| format!("filler{it}"));
    let filler = names
        .find(|it| place(it) == place("queue"))
        .context("no name")?;
    let client = Client::connect(&cluster.bootstrap()).await?;
    for _ in 0..300 {
        let commit = OffsetCommit::new("jobs", 0, 0).metadata(" ".repeat(4096));
        client.groups().commit(&filler, [commit]).await?;
    }
    run(cluster, &format!("group delete {filler}")).map(drop)
}

/// Starts the broker, lets both groups go on, and deletes them.
pub(super) fn open_and_finish(cluster: &mut Cluster, level: u32) -> Result<()> {
    cluster.start_all()?;
    let transform = describe(cluster, "transform")?;
    ensure!(transform["partitions"][0]["committed"] == 1, "{transform}");
    worker(cluster, TRANSFORM, "printf new-; cat").run()?.ok()?;
    let results = run(cluster, "consume results -e")?;
    let results = Vec::from_iter(results.split_whitespace());
    ensure!(
        results == ["old-a", "old-b", "old-c", "new-d"],
        "{results:?}"
    );

    let mut running = worker(cluster, QUEUE, "echo $(cat) $QUTE_RECORD_ATTEMPT").spawn()?;
    wait_for_queue(cluster, [1, 0, 1], 0)?;
    running.signal(Signal::TERM)?;
    let attempts = running.finish()?.ok()?.text();
    let mut attempts = Vec::from_iter(attempts.lines());
    attempts.sort_unstable();
    ensure!(attempts == ["new 1", "open 2", "retried 4"], "{attempts:?}");
    if level == 3 {
        tools_work_at_level_3(cluster)?;
    } else {
        let jobs: Value = run(cluster, "queue describe queue --output json")?.parse()?;
        ensure!(jobs["detailed"] == true && jobs["scheduled"] == 1, "{jobs}");
    }
    run(cluster, "group delete queue")?;
    run(cluster, "group delete transform").map(drop)
}

/// The queue has one delayed job left.
fn tools_work_at_level_3(cluster: &Cluster) -> Result<()> {
    let call = |line: &str| cluster.qute(line.split(' ')).run();
    let jobs = call("queue describe queue --output json")?.ok()?.json()?;
    ensure!(
        jobs["detailed"] == false && jobs["scheduled"] == 1,
        "{jobs}"
    );
    call("queue pause queue")?.says("level 4")?;
    call("group reset queue --to end")?
        .ok()?
        .says("drops up to 1 unfinished job")?;
    call("cluster backup")?
        .ok()?
        .says("is saved at the first of its 1")?;
    Ok(())
}
