//! `qute table` and `qute topic compact`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use qute_e2e::cluster::Cluster;
use qute_e2e::command::Output;
use qute_e2e::process::Process;
use qute_e2e::wait;
use rustix::process::Signal;
use serde_json::json;

use crate::access::with_certificate;
use crate::bins;

const KEYS: usize = 211;

fn run(cluster: &Cluster, line: &str) -> Result<Output> {
    cluster.qute(line.split(' ')).run()
}

fn start(cluster: &Cluster, line: &str, log: &str) -> Result<Process> {
    let mut words = vec![
        bins().qute.display().to_string(),
        format!("-b{}", cluster.bootstrap()),
    ];
    words.extend(line.split(' ').map(str::to_owned));
    Process::start(&words, &cluster.dir().join(log))
}

/// The table that these lines of `qute table` add up to.
fn fold(lines: &str) -> BTreeMap<String, String> {
    let mut table = BTreeMap::new();
    for (key, value) in lines.lines().filter_map(|line| line.split_once('\t')) {
        table.insert(key.to_owned(), value.to_owned());
    }
    table.retain(|_, value| !value.is_empty());
    table
}

fn retained(cluster: &Cluster, topic: &str) -> Result<u64> {
    let described = run(cluster, &format!("topic describe {topic} --output json"))?
        .ok()?
        .json()?;
    let partitions = described["partitions"]
        .as_array()
        .context("no partitions")?;
    let records = partitions
        .iter()
        .map(|it| Some(it["high_watermark"].as_u64()? - it["log_start_offset"].as_u64()?));
    records.sum::<Option<u64>>().context("no offsets")
}

#[test]
fn table_equals_its_oracle_under_busy_writers_two_compactors_and_kills() -> Result<()> {
    let (brokers, rounds) = if qute_e2e::full_size() {
        (3, 300)
    } else {
        (1, 8)
    };
    let mut cluster = Cluster::start(&bins(), brokers)?;
    let settings = "--config cleanup=compact --config retention_ms=1 --config batch_bytes=1KiB --config segment_bytes=64KiB";
    run(
        &cluster,
        &format!("topic create t --partitions 2 {settings}"),
    )?
    .ok()?;
    run(&cluster, "topic compact t --yes")?.ok()?;
    let mut follower = start(&cluster, "table t --follow", "follower.log")?;
    let compactor = |cluster: &Cluster| {
        start(
            cluster,
            "topic compact t --force --every 50ms",
            "compactor.log",
        )
    };
    let mut compactors = [compactor(&cluster)?, compactor(&cluster)?];
    let writer = || {
        cluster
            .qute(["produce", "t", "--input", "jsonl"])
            .limit(Duration::from_mins(15))
            .spawn()
    };
    let mut writers = [writer()?, writer()?];
    let mut inputs = Vec::from_iter(writers.iter_mut().filter_map(|it| it.stdin()));

    let mut oracle = String::new();
    for round in 0..rounds {
        for number in round * 150..(round + 1) * 150 {
            // Some keys are written only once.
            let key = if number < KEYS {
                number
            } else {
                number * 7 % (KEYS - 20)
            };
            let value = (number % 5 > 0).then(|| format!("{number:0100}"));
            writeln!(
                inputs[key % 2],
                "{}",
                json!({ "key": key.to_string(), "value": value })
            )?;
            writeln!(oracle, "{key}\t{}", value.unwrap_or_default())?;
            wait::rest_until(Instant::now() + Duration::from_millis(1));
        }
        compactors[round % 2].kill()?;
        if round % 40 == 5 {
            wait::until_true("all programs to work", wait::LONG, || {
                Ok(fold(&follower.output()?) == fold(&oracle))
            })?;
            cluster.node(round % brokers)?.kill()?;
            cluster.start_one(round % brokers)?;
            cluster.node(round % brokers)?.wait_ready()?;
        }
        compactors[round % 2] = compactor(&cluster)?;
        let records = wait::until("the offsets", wait::LONG, || {
            retained(&cluster, "t.snapshot").map(Some)
        })?;
        ensure!(
            records < 3 * KEYS as u64,
            "{records} records are more than two snapshots with their markers"
        );
    }
    drop(inputs);
    for writer in &mut writers {
        writer.finish()?.ok()?;
    }
    let oracle = fold(&oracle);
    wait::until_true("the follower to equal the oracle", wait::LONG, || {
        Ok(fold(&follower.output()?) == oracle)
    })?;
    follower.signal(Signal::TERM)?;
    ensure!(follower.wait(wait::LONG)?.success());
    compactors.iter_mut().try_for_each(Process::kill)?;
    wait::until_true("a last snapshot", wait::LONG, || {
        Ok(!run(&cluster, "topic compact t --force")?
            .ok()?
            .text()
            .contains("conflict"))
    })?;
    // Retention looks at the topic only twice a minute.
    if !qute_e2e::full_size() {
        run(&cluster, "topic trim t --before end")?.ok()?;
    }
    wait::until_true("an empty log", 3 * wait::LONG, || {
        Ok(retained(&cluster, "t")? == 0)
    })?;
    let printed = run(&cluster, "table t")?.ok()?.text();
    ensure!(fold(&printed) == oracle && printed.lines().count() == oracle.len());
    cluster.stop()
}

#[test]
fn commands_name_what_they_refuse_and_need_only_the_rights_of_the_manual() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    cluster.encrypt()?;
    cluster.start_all()?;
    cluster.create_topic("t", 1, 1)?;
    cluster.cert(&["client", "ann"])?;
    let ann =
        |line: &str| with_certificate(&cluster, "ann", &Vec::from_iter(line.split(' '))).run();
    let allow = |rule: &str| run(&cluster, &format!("acl add ann {rule}"))?.ok();
    let produce = |lines: &[u8]| {
        cluster
            .qute(["produce", "t", "-K", "="])
            .run_with(lines)?
            .ok()
    };

    run(&cluster, "topic compact t")?
        .expect(1)?
        .says("--set cleanup=compact")?;
    run(&cluster, "topic alter t --set cleanup=compact")?.ok()?;
    produce(b"b=1\na=1\nb=2\n")?;
    allow("read topic:t")?;
    wait::until("the table", wait::LONG, || ann("table t")?.ok().map(Some))?;
    allow("all topic:t.snapshot")?;
    allow("all group:qute-compact")?;
    run(&cluster, "topic compact t")?.expect(1)?.says("--yes")?;
    wait::until("a snapshot", wait::LONG, || {
        ann("topic compact t --yes")?.ok().map(Some)
    })?;
    let report = json!([{ "partition": 0, "outcome": "not_due", "cut": 3, "keys": 2, "keyless_records": 0 }]);
    ensure!(ann("topic compact t --output json")?.ok()?.json()? == report);
    ensure!(ann("table t b c")?.expect(1)?.says("no key 'c'")?.text() == "b\t2\n");
    ann("topic compact t --bytes-max 400")?.ok()?;
    ann("table t --bytes-max 400")?
        .expect(1)?
        .says("--bytes-max")?;
    ann("table t --follow --output json")?.expect(2)?;

    let refused = run(&cluster, "topic add-partitions t 2")?
        .expect(1)?
        .says("cannot get more partitions")?;
    ensure!(refused.says("keys move").is_err());
    // Snapshots are written and read by partition number, so further partitions stay empty.
    run(&cluster, "topic add-partitions t.snapshot 3")?.ok()?;

    produce(b"c=1\nd=1\n")?;
    run(&cluster, "topic trim t --before 4")?.ok()?;
    ensure!(
        ann("table t")?
            .expect(1)?
            .says("--accept-loss")?
            .text()
            .is_empty()
    );
    ann("topic compact t --every 1h")?
        .expect(1)?
        .says("--accept-loss")?;
    ann("topic compact t --accept-loss")?
        .ok()?
        .says("records are lost")?;
    ensure!(ann("table t -f %k@%o,")?.ok()?.text() == "a@1,b@2,d@4,");
    cluster.stop()
}
