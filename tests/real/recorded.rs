//! Data directories that earlier releases have written: this one finds exactly the same in them.
//!
//! `tests/record-releases` writes them again. They do not age: their topics and users never expire, a delayed job is due
//! in 500 years, and the broker that opens them keeps offsets for 1,000 years.

mod recording;
mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use qute_e2e::binaries::Binaries;
use qute_e2e::cluster::Cluster;
use serde_json::Value;

use crate::bins;

/// Commands of `qute`, and what each printed before the broker ended.
const ANSWERS: &str = "answers.json";
const KEYS: usize = 97;

/// What happened to a directory after it was filled.
#[derive(Clone, Copy, Debug, PartialEq)]
enum History {
    Stopped,
    Killed,
    /// Stopped, and then used by f1082da.
    Upgraded,
}

fn archive(release: &str, history: History) -> PathBuf {
    let name = format!("data/releases/{release}/{history:?}.tar.zst").to_lowercase();
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

fn run(cluster: &Cluster, command: &str) -> Result<String> {
    Ok(cluster.qute(command.split(' ')).run()?.ok()?.text())
}

fn produce(cluster: &Cluster, command: &str, input: &str) -> Result<()> {
    let command = cluster.qute(command.split(' '));
    command.run_with(input.as_bytes())?.ok()?;
    Ok(())
}

fn keyed_lines(count: usize) -> String {
    (0..count).map(|i| format!("k{}:{i}\n", i % KEYS)).collect()
}

/// Wants the same lines. Their objects can have more fields than those of the earlier release.
fn compare(expected: &str, found: &str) -> Result<()> {
    ensure!(found.lines().count() == expected.lines().count(), "{found}");
    for (expected, found) in expected.lines().zip(found.lines()) {
        let values: [Value; 2] = [
            serde_json::from_str(expected)?,
            serde_json::from_str(found)?,
        ];
        let is_same = match &values {
            [Value::Object(before), Value::Object(now)] => before
                .iter()
                .all(|(name, value)| now.get(name) == Some(value)),
            [before, now] => before == now,
        };
        ensure!(is_same, "{found}, not {expected}");
    }
    Ok(())
}

/// A broker of this release, not yet started, with a recorded data directory.
fn unpack(release: &str, history: History) -> Result<Cluster> {
    if let Some(programs) = Binaries::from_env("TEST_QUTE_RECORD") {
        recording::record(&programs, release, history)?;
    }
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    let keep_offsets = ["env", "QUTE_GROUP_OFFSETS_RETENTION_MS=31536000000000"];
    cluster.node(0)?.set_wrap(&keep_offsets);
    let packed = std::fs::File::open(archive(release, history))?;
    let mut tar = Command::new("tar");
    tar.arg("-C").arg(cluster.dir()).arg("-xm");
    let mut tar = tar.stdin(Stdio::piped()).spawn()?;
    zstd::stream::copy_decode(packed, tar.stdin.take().context("no input")?)?;
    let status = tar.wait()?;
    ensure!(status.success(), "tar: {status}");
    Ok(cluster)
}

/// Compares searches in segments that have no zone maps with a linear scan.
fn search_timestamps(cluster: &Cluster) -> Result<()> {
    let read = run(cluster, r"consume kept -p 0 -e -f %T\n")?;
    let timestamps = read
        .lines()
        .map(str::parse)
        .collect::<Result<Vec<i64>, _>>()?;
    let first_at = |wanted: i64| timestamps.iter().take_while(|it| **it < wanted).count();

    let wanted = timestamps[3999];
    let found = run(
        cluster,
        &format!("consume kept -p 0 -n 1 -f %o --from-timestamp {wanted}"),
    )?;
    ensure!(found == first_at(wanted).to_string(), "{found}");

    let wanted = timestamps[1000] + 1;
    let trim = "topic trim kept -p 0 --dry-run --output jsonl --before-timestamp";
    let left: Value = serde_json::from_str(&run(cluster, &format!("{trim} {wanted}"))?)?;
    ensure!(left["log_start_offset"] == first_at(wanted), "{left}");
    Ok(())
}

/// Starts the broker, and checks that it has everything and continues where it ended.
fn open_and_check(cluster: &mut Cluster, partitioner: &str) -> Result<()> {
    cluster.start_all()?;
    let read = run(cluster, "consume keyed -g g -e")?.lines().count();
    ensure!(
        read == 3000,
        "group `g` has read {read} records, not the other 3000"
    );
    let listed = run(cluster, "group list --output raw")?;
    let listed = listed.lines().filter_map(|it| it.split_whitespace().next());
    let listed: Vec<&str> = listed.collect();
    ensure!(listed == ["again", "g", "readers", "running"], "{listed:?}");

    let answers = std::fs::read(cluster.dir().join(ANSWERS))?;
    for (question, expected) in serde_json::from_slice::<BTreeMap<String, String>>(&answers)? {
        compare(&expected, &run(cluster, &question)?).context(question)?;
    }
    produce(cluster, "produce kept -p 0", "next\n")?;
    let next = run(cluster, "consume kept -p 0 -o -1 -e -f %o:%v")?;
    ensure!(next == "4000:next", "{next}");
    search_timestamps(cluster)?;

    let flag = format!("--partitioner {partitioner}");
    produce(
        cluster,
        &format!("produce keyed -K : {flag}"),
        &keyed_lines(KEYS),
    )?;
    let places = run(cluster, r"consume keyed -e -f %k:%p\n")?;
    ensure!(places.lines().count() == 5000 + KEYS);
    let places: BTreeSet<&str> = places.lines().collect();
    ensure!(places.len() == KEYS, "keys have moved: {places:?}");
    let partition = run(cluster, &format!("partition-of k1 --topic keyed {flag}"))?;
    ensure!(places.contains(format!("k1:{partition}").trim()));
    Ok(())
}

#[test]
fn s25_data_of_6d508cb_open_whole_after_a_clean_stop() -> Result<()> {
    let mut cluster = unpack("6d508cb", History::Stopped)?;
    open_and_check(&mut cluster, "remainder")?;
    run(&cluster, "group delete readers")?;
    cluster.node(0)?.kill()?;
    cluster.start_all()?;
    let listed = run(&cluster, "group list")?;
    ensure!(!listed.contains("readers"), "{listed}");
    cluster.stop()
}

#[test]
fn s25_data_of_6d508cb_open_whole_after_a_crash() -> Result<()> {
    let mut cluster = unpack("6d508cb", History::Killed)?;
    open_and_check(&mut cluster, "remainder")?;
    let read = run(&cluster, "consume single -g running -e")?;
    ensure!(read.is_empty(), "{read}");
    cluster.stop()
}

#[test]
fn s25_data_of_6d508cb_keep_the_commits_that_f1082da_has_added() -> Result<()> {
    let mut cluster = unpack("6d508cb", History::Upgraded)?;
    cluster.start_all()?;
    // No client has to ask for them.
    cluster
        .node(0)?
        .wait_says("no groups are left to migrate")?;
    open_and_check(&mut cluster, "remainder")?;
    let next = run(&cluster, "consume single -g again -n 1 -f %o")?;
    ensure!(next == "10", "{next}");
    // Only 6d508cb has commits for this topic.
    let read = run(&cluster, "consume kept -g again -e")?;
    ensure!(read == "next\n", "{read}");
    cluster.stop()
}

#[test]
fn s25_data_of_f1082da_open_whole_after_a_clean_stop() -> Result<()> {
    let mut cluster = unpack("f1082da", History::Stopped)?;
    open_and_check(&mut cluster, "ranges")?;
    cluster.stop()
}

#[test]
fn s25_data_of_f1082da_open_whole_after_a_crash_with_a_journal() -> Result<()> {
    let mut cluster = unpack("f1082da", History::Killed)?;
    ensure!(cluster.node(0)?.dir().join("journal").read_dir()?.count() > 0);
    open_and_check(&mut cluster, "ranges")?;
    cluster.stop()
}

#[test]
fn s25_data_of_38f9075_open_whole_after_a_clean_stop() -> Result<()> {
    let mut cluster = unpack("38f9075", History::Stopped)?;
    work::open_and_finish(&mut cluster, 3)?;
    open_and_check(&mut cluster, "ranges")?;
    cluster.stop()
}

#[test]
fn s25_data_of_38f9075_open_whole_after_a_crash_with_a_journal() -> Result<()> {
    let mut cluster = unpack("38f9075", History::Killed)?;
    ensure!(cluster.node(0)?.dir().join("journal").read_dir()?.count() > 0);
    work::open_and_finish(&mut cluster, 3)?;
    open_and_check(&mut cluster, "ranges")?;
    cluster.stop()
}

#[test]
fn s25_data_of_eb82717_open_whole_after_a_clean_stop() -> Result<()> {
    let mut cluster = unpack("eb82717", History::Stopped)?;
    work::open_and_finish(&mut cluster, 4)?;
    open_and_check(&mut cluster, "ranges")?;
    cluster.stop()
}

#[test]
fn s25_data_of_eb82717_open_whole_after_a_crash_with_a_journal() -> Result<()> {
    let mut cluster = unpack("eb82717", History::Killed)?;
    ensure!(cluster.node(0)?.dir().join("journal").read_dir()?.count() > 0);
    work::open_and_finish(&mut cluster, 4)?;
    open_and_check(&mut cluster, "ranges")?;
    cluster.stop()
}

#[test]
fn s25_data_of_034e153_open_whole_after_a_clean_stop() -> Result<()> {
    let mut cluster = unpack("034e153", History::Stopped)?;
    work::open_and_finish(&mut cluster, 5)?;
    open_and_check(&mut cluster, "ranges")?;
    cluster.stop()
}

#[test]
fn s25_data_of_034e153_open_whole_after_a_crash_with_a_journal() -> Result<()> {
    let mut cluster = unpack("034e153", History::Killed)?;
    ensure!(cluster.node(0)?.dir().join("journal").read_dir()?.count() > 0);
    work::open_and_finish(&mut cluster, 5)?;
    open_and_check(&mut cluster, "ranges")?;
    cluster.stop()
}
