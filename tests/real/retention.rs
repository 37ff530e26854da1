//! Old records are deleted, by size and by cluster time, and nothing else is (S17, S19).

use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use qute_client::{Client, Event, Position, ProducerConfig, Record, TopicDescription, TopicSpec};
use qute_e2e::cluster::Cluster;
use qute_e2e::wait;
use tokio::runtime::Runtime;

use crate::bins;

const TOPIC: &str = "t";
const MIB: u64 = 1 << 20;

/// Bytes of all files in a directory.
fn size(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir)? {
        // Files come and go.
        let Ok(metadata) = entry
            .as_ref()
            .map_err(drop)
            .and_then(|it| it.metadata().map_err(drop))
        else {
            continue;
        };
        bytes += match metadata.is_dir() {
            true => size(&entry?.path()).unwrap_or(0),
            false => metadata.len(),
        };
    }
    Ok(bytes)
}

/// Reads slowly, and wants each record once and in order, except where it is told of a gap.
async fn read_slowly(client: Client, until: u64) -> Result<(u64, u64)> {
    let consumer = client.consumer(TOPIC).start(Position::Start);
    // With the default buffer, it could have everything before something is deleted.
    let mut consumer = consumer.buffer_bytes(1 << 20).open().await?;
    let (mut next, mut read, mut deleted) = (0, 0, 0);
    // However slow the producer is, retention gets ahead of what this buffer holds.
    let is_ahead = |topic: TopicDescription| topic.partitions[0].log_start_offset > Some(1000);
    let overtaken = async {
        while !client.describe_topic(TOPIC).await.is_ok_and(is_ahead) {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(2 * wait::LONG, overtaken).await?;
    while next < until {
        let event = consumer
            .next_event()
            .await
            .context("the reader has stopped")?;
        match event? {
            Event::Batch(batch) => {
                for record in batch.iter() {
                    ensure!(
                        record.offset == next,
                        "{} came instead of {next}",
                        record.offset
                    );
                    next += 1;
                    read += 1;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Event::OffsetReset { from, to, .. } => {
                ensure!(from <= next && to >= next, "{from} to {to} at {next}");
                deleted += to - next;
                next = to;
            }
            _ => {}
        }
    }
    Ok((read, deleted))
}

/// `tests/long` runs it for ten minutes.
#[test]
fn disks_stay_bounded_while_followers_are_away_or_slow_and_a_reader_is_slow() -> Result<()> {
    let minutes = std::env::var("TEST_QUTE_MINUTES").ok();
    let minutes: Option<u64> = minutes.and_then(|minutes| minutes.parse().ok());
    let total = minutes.map_or(12_000, |minutes| minutes * 60_000 / 3);
    let runtime = Runtime::new()?;
    let mut cluster = Cluster::start(&bins(), 3)?;
    let client = runtime.block_on(Client::connect(&cluster.bootstrap()))?;
    let spec = TopicSpec::new(TOPIC)
        .partitions(1)
        .config("retention_bytes", "2MiB");
    runtime.block_on(client.create_topic(spec))?;
    let before: Vec<u64> = cluster
        .nodes
        .iter()
        .map(|it| size(it.dir()))
        .collect::<Result<_>>()?;
    let reader = runtime.spawn(read_slowly(client.clone(), total));
    let leader = cluster.place_of(&cluster.busiest_leader(TOPIC)?)?;
    let away = (leader + 1) % 3;
    cluster.node(away)?.terminate()?;
    let producer = client.producer(ProducerConfig::default())?;
    let began = Instant::now();
    let mut largest = 0;
    for number in 0..total {
        if number == total / 2 {
            cluster.start_one(away)?;
        }
        // Too fast, and nothing would be deleted meanwhile.
        let due = Duration::from_millis(number * 3);
        wait::rest_until(began + due);
        // Times in the far future and past do not matter.
        let seconds = [1, 1 << 40, 1_700_000_000][usize::try_from(number % 3)?];
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let record = Record::to(TOPIC).value(vec![b'x'; 4096]).timestamp(time);
        let sent = producer.enqueue(record);
        runtime.block_on(sent)?;
        if number % 500 == 499 {
            // The other follower is slow.
            cluster.node((leader + 2) % 3)?.pause()?;
            wait::rest_until(Instant::now() + Duration::from_millis(200));
            cluster.node((leader + 2) % 3)?.resume()?;
            largest = largest.max(size(cluster.nodes[leader].dir())?);
        }
    }
    runtime.block_on(producer.flush())?;
    cluster.node(away)?.wait_ready()?;
    let (read, deleted) = runtime.block_on(reader)??;
    eprintln!(
        "{read} records were read, {deleted} were deleted before; {} MiB at most",
        largest / MIB
    );
    // The reader is too slow on purpose: it has to be told of a gap.
    ensure!(
        deleted > 0 && read + deleted == total,
        "{read} and {deleted}"
    );
    // 48 MB were written; blocks are preallocated.
    wait::until_true("small logs", wait::LONG, || {
        let mut small = true;
        for (node, before) in cluster.nodes.iter().zip(&before) {
            small &= size(node.dir())?.saturating_sub(*before) < 12 * MIB;
        }
        Ok(small)
    })?;
    ensure!(largest < before[leader] + 24 * MIB, "{} MiB", largest / MIB);
    let end = runtime.block_on(client.describe_topic(TOPIC))?;
    let partition = end.partitions.first().context("no partition")?;
    ensure!(partition.high_watermark == Some(total), "{partition:?}");
    ensure!(
        partition.log_start_offset > Some(total / 2),
        "{partition:?}"
    );
    cluster.stop()
}

/// S19: two of three clocks are wrong, and data expire by the time that they have in common.
#[test]
fn s19_wrong_clocks_delete_nothing_early_and_keep_nothing_for_ever() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 3)?;
    let days_ahead = 8 * 24 * 3_600_000_i64;
    for (node, ahead) in cluster.nodes.iter_mut().zip([days_ahead, -3_600_000, 0]) {
        let clock = format!("TEST_QUTE_CLOCK_AHEAD_MS={ahead}");
        node.set_wrap(&["env", &clock, "QUTE_GROUP_OFFSETS_RETENTION_MS=45000"]);
    }
    cluster.start_all()?;
    let words = ["topic", "create", TOPIC, "--partitions", "6"];
    cluster
        .qute(words)
        .args(["--config", "retention_ms=45s"])
        .run()?
        .ok()?;
    // An idempotent producer that is silent for a while goes on with its next number.
    cluster.create_topic("silent", 1, 3)?;
    let runtime = Runtime::new()?;
    let client = runtime.block_on(Client::connect(&cluster.bootstrap()))?;
    let producer = client.producer(ProducerConfig::default())?;
    let send = |value: &'static str| producer.send(Record::to("silent").value(value));
    runtime.block_on(send("before"))?;
    let written = Instant::now();
    let lines: String = (0..60).map(|number| format!("{number}\n")).collect();
    cluster
        .qute(["produce", TOPIC])
        .run_with(lines.as_bytes())?
        .ok()?;
    cluster
        .qute(["consume", TOPIC, "-g", "g", "-o", "start", "-n", "60"])
        .run()?
        .ok()?;
    let records = || -> Result<usize> {
        let read = cluster
            .qute(["consume", TOPIC, "-o", "start", "-e"])
            .run()?
            .ok()?;
        Ok(read.text().lines().count())
    };
    let offsets = || -> Result<bool> {
        let group = cluster.qute(["group", "list"]).run()?.ok()?;
        Ok(group.text().lines().any(|line| line.starts_with("g ")))
    };
    wait::rest_until(written + Duration::from_secs(36));
    ensure!(records()? == 60, "records were deleted early");
    ensure!(offsets()?, "offsets were deleted early");
    let info = cluster.qute(["cluster", "info"]).run()?;
    for direction in ["ahead of", "behind"] {
        ensure!(info.text().contains(direction), "{}", info.text());
    }
    wait::until_true("old records and offsets to go", wait::LONG * 3, || {
        Ok(records()? == 0 && !offsets()?)
    })?;
    runtime.block_on(send("after"))?;
    let read = cluster.qute(["consume", "silent", "-o", "start", "-e"]);
    ensure!(read.run()?.ok()?.text() == "before\nafter\n");
    cluster.qute(["produce", TOPIC]).run_with(b"x\n")?.ok()?;
    ensure!(records()? == 1, "a new record is not there");
    cluster.stop()
}

#[test]
fn trimmed_records_are_gone_and_their_files_too() -> Result<()> {
    let cluster = Cluster::start(&bins(), 1)?;
    cluster.create_topic(TOPIC, 2, 1)?;
    let line = format!("{}\n", "x".repeat(50_000));
    for _ in 0..40 {
        cluster
            .qute(["produce", TOPIC, "-p", "0", "--compression", "none"])
            .run_with(line.as_bytes())?
            .ok()?;
    }
    let before = size(cluster.nodes[0].dir())?;
    let trim = cluster.qute([
        "topic", "trim", TOPIC, "--before", "-3", "-p", "0", "--output", "json",
    ]);
    let trimmed = trim.run()?.ok()?;
    ensure!(trimmed.text().contains("37"), "{}", trimmed.text());
    let read = cluster
        .qute(["consume", TOPIC, "-o", "start", "-e"])
        .run()?
        .ok()?;
    ensure!(read.text().lines().count() == 3);
    let beyond = cluster
        .qute(["topic", "trim", TOPIC, "--before", "99", "-p", "0"])
        .run()?;
    ensure!(beyond.code == Some(1), "{}", beyond.stderr);
    cluster
        .qute(["topic", "trim", TOPIC, "--before", "end"])
        .run()?
        .ok()?;
    wait::until_true("the files to go", wait::LONG, || {
        Ok(size(cluster.nodes[0].dir())? + 1_000_000 < before)
    })?;
    cluster.stop()
}
