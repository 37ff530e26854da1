//! The flights data through all housekeeping at once: an upgrade, changes of retention, trims, a rolling restart and three new
//! disks, guided by `/readyz` alone (S29, S30).
//!
//! It takes minutes, so only `tests/mixed-releases` runs it, beginning with the programs of the previous release. `cargo test`
//! runs the same steps in the simulation.

use std::io::Write;
use std::process::ChildStdin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use qute_e2e::binaries::Binaries;
use qute_e2e::cluster::Cluster;
use qute_e2e::{flights, wait};

/// Both get all flights. The first keeps them; of the second, retention and trims delete some.
const TOPICS: [&str; 2] = ["kept", "cut"];
const LIMIT: Duration = Duration::from_secs(900);

fn bins() -> Binaries {
    qute_e2e::binaries!()
}

fn qute(cluster: &Cluster, words: &str) -> Result<String> {
    let command = cluster.qute(words.split(' ')).limit(LIMIT);
    Ok(command.run()?.ok()?.text().to_string())
}

/// Writes 2,000 lines a second to each producer, and the rest at once when the housekeeping `is_done`.
fn feed(mut inputs: Vec<ChildStdin>, is_done: &AtomicBool) -> Result<()> {
    for chunk in flights::lines()?.chunks(200) {
        let mut bytes = chunk.join(&b'\n');
        bytes.push(b'\n');
        for input in &mut inputs {
            input.write_all(&bytes).context("a producer has ended")?;
        }
        if !is_done.load(Ordering::Relaxed) {
            wait::rest_until(Instant::now() + Duration::from_millis(100));
        }
    }
    Ok(())
}

/// An offset of each partition of `cut`.
fn offsets(cluster: &Cluster, field: &str) -> Result<Vec<u64>> {
    wait::until(field, wait::LONG, || {
        let topic: serde_json::Value =
            qute(cluster, "topic describe cut --output json")?.parse()?;
        let partitions = topic["partitions"].as_array().context("no partitions")?;
        Ok(partitions.iter().map(|it| it[field].as_u64()).collect())
    })
}

fn roll(cluster: &mut Cluster, gets_new_disk: bool) -> Result<()> {
    for node in &mut cluster.nodes {
        node.terminate()?;
        if gets_new_disk {
            std::fs::remove_dir_all(node.dir())?;
        }
        let began = Instant::now();
        node.start(&bins())?;
        wait::until_true("readiness", 3 * wait::LONG, || node.is_ready())?;
        eprintln!("{} is ready after {:.1?}", node.name(), began.elapsed());
    }
    Ok(())
}

/// Trims each partition of `cut` to its present end, and returns these offsets.
fn trim(cluster: &Cluster) -> Result<Vec<u64>> {
    let ends = offsets(cluster, "high_watermark")?;
    for (partition, end) in ends.iter().enumerate() {
        qute(
            cluster,
            &format!("topic trim cut -p {partition} --before {end}"),
        )?;
    }
    Ok(ends)
}

/// Returns the log starts that `cut` has to have.
fn keep_house(cluster: &mut Cluster) -> Result<Vec<u64>> {
    roll(cluster, false)?;
    qute(cluster, "topic alter cut --set retention_bytes=64KiB")?;
    wait::until_true("retention to delete", 2 * wait::LONG, || {
        Ok(!offsets(cluster, "log_start_offset")?.contains(&0))
    })?;
    qute(cluster, "topic alter cut --set retention_bytes=-1")?;
    let starts = trim(cluster)?;
    roll(cluster, false)?;
    ensure!(offsets(cluster, "log_start_offset")? == starts);
    let starts = trim(cluster)?;
    roll(cluster, true)?;
    Ok(starts)
}

/// Partition, offset and line of each record, sorted.
fn records(cluster: &Cluster, topic: &str) -> Result<Vec<(usize, u64, String)>> {
    let text = qute(cluster, &format!(r"consume {topic} -e -f %p\t%o\t%k\t%v\n"))?;
    let mut records = Vec::new();
    for line in text.lines() {
        let mut fields = line.splitn(3, '\t');
        let mut next = || fields.next().context("a short line");
        records.push((next()?.parse()?, next()?.parse()?, next()?.to_owned()));
    }
    records.sort();
    Ok(records)
}

#[test]
fn every_record_that_retention_keeps_is_there_once_and_in_key_order() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 3)?;
    for node in &mut cluster.nodes {
        node.start(&Binaries::from_env("TEST_QUTE_PREVIOUS_RELEASE").unwrap_or_else(bins))?;
    }
    cluster.start_all()?;
    let mut producers = Vec::new();
    for topic in TOPICS {
        let settings = "--config retention_ms=1s --config segment_bytes=64KiB";
        qute(
            &cluster,
            &format!("topic create {topic} --partitions 3 {settings}"),
        )?;
        cluster.wait_led(topic, None)?;
        qute(
            &cluster,
            &format!("topic alter {topic} --set retention_ms=-1"),
        )?;
        let produce = cluster.qute(["produce", topic, "-K", "\t"]);
        producers.push(produce.limit(LIMIT).spawn()?);
    }
    let inputs: Option<_> = producers.iter_mut().map(|it| it.stdin()).collect();
    let inputs = inputs.context("no standard input")?;
    let is_done = AtomicBool::new(false);
    let as_group = r"consume kept -g g -o start -f %k\t%v\n";
    let (first, starts) = std::thread::scope(|scope| {
        let feeder = scope.spawn(|| feed(inputs, &is_done));
        let first = qute(&cluster, &format!("{as_group} -n 2000"));
        let starts = keep_house(&mut cluster);
        is_done.store(true, Ordering::Relaxed);
        let done = (first?, starts?);
        feeder.join().ok().context("the feeder panicked")??;
        anyhow::Ok(done)
    })?;
    for producer in &mut producers {
        producer.finish()?.ok()?;
    }

    let rest = qute(&cluster, &format!("{as_group} -e"))?;
    flights::verify(&flights::lines()?, (first + &rest).as_bytes())?;
    let mut expected = records(&cluster, "kept")?;
    expected.retain(|(partition, offset, _)| *offset >= starts[*partition]);
    let cut = records(&cluster, "cut")?;
    eprintln!("{} records are left, from {starts:?} on", cut.len());
    ensure!(cut == expected, "{} were expected", expected.len());
    cluster.stop()
}
