//! Damaged files: each broker gets back from the others what it has lost, without an operator (S7).

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use qute_e2e::cluster::Cluster;
use qute_e2e::command::Qute;
use qute_e2e::wait;

use crate::impaired::{leader, produce, segments, three, verify};

const TOPIC: &str = "t";

/// Flips a byte of a file, at a part of its length.
fn flip(path: &Path, at: f64) -> Result<()> {
    let mut bytes = std::fs::read(path)?;
    let length = u32::try_from(bytes.len())?;
    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a place within the file"
    )]
    let place = (f64::from(length) * at) as usize;
    *bytes.get_mut(place).context("an empty file")? ^= 1;
    std::fs::write(path, bytes)?;
    Ok(())
}

/// Flips bytes in all kinds of files that a broker has.
fn damage(dir: &Path) -> Result<()> {
    let segments = segments(dir, false)?;
    let is_full = |path: &&PathBuf| path.metadata().is_ok_and(|it| it.len() > 60_000);
    let full: Vec<&PathBuf> = segments.iter().filter(is_full).collect();
    ensure!(full.len() > 4, "only {} segments", full.len());
    // A closed segment, the header of another one, an index, and the segment in use.
    flip(full[0], 0.5)?;
    flip(full[1], 0.0001)?;
    flip(&full[2].with_extension("idx"), 0.3)?;
    flip(full[full.len() - 1], 0.01)?;
    let of_cluster = crate::impaired::segments(dir, true)?;
    flip(of_cluster.last().context("no log of the cluster")?, 0.00001)?;
    let directory = std::fs::read_dir(full[0].parent().context("no directory")?)?;
    let files = directory.map(|file| Ok(file?.path()));
    let files = files.collect::<Result<Vec<_>>>()?;
    let mut checkpoints = files
        .iter()
        .filter(|path| path.extension().is_some_and(|it| it == "ckpt"));
    flip(checkpoints.next().context("no checkpoint")?, 0.5)?;
    for file in std::fs::read_dir(dir.join("meta"))? {
        let path = file?.path();
        if path.extension().is_some_and(|it| it == "log") {
            flip(&path, 0.1)?;
        }
    }
    Ok(())
}

/// What `qute-broker check` finds in the directory of a stopped broker.
fn check(dir: &Path) -> Result<(Option<i32>, String)> {
    let command = Qute::new(&crate::bins().broker).args(["check"]);
    let checked = command.args([dir]).run()?;
    Ok((checked.code, checked.text() + &checked.stderr))
}

/// The digests of the largest partition on each stopped broker.
fn digests(cluster: &Cluster) -> Result<Vec<(std::ops::Range<u64>, u32)>> {
    let mut digests = Vec::new();
    for node in &cluster.nodes {
        let replicas = qute_log::check(node.dir())?;
        for checked in &replicas {
            ensure!(checked.damage.is_none(), "{}: {checked:?}", node.name());
        }
        let largest = replicas.into_iter().max_by_key(|it| it.offsets.end);
        let largest = largest.context("no replicas")?;
        digests.push((largest.offsets, largest.digest));
    }
    Ok(digests)
}

#[test]
fn s7_bytes_flipped_on_each_broker_in_turn_come_back() -> Result<()> {
    let mut cluster = three()?;
    produce(&cluster, 0..12)?;
    let mut records = 12;
    for place in 0..3 {
        cluster.node(place)?.terminate()?;
        ensure!(check(cluster.nodes[place].dir())?.0 == Some(0));
        damage(cluster.nodes[place].dir())?;
        let (code, said) = check(cluster.nodes[place].dir())?;
        ensure!(code == Some(1) && said.contains("damage"), "{said}");
        cluster.start_one(place)?;
        cluster.node(place)?.wait_ready()?;
        // Only what this broker has is read.
        let name = cluster.nodes[place].name().to_owned();
        let lead = [
            "partition",
            "lead",
            TOPIC,
            "0",
            "--on",
            &name,
            "--timeout",
            "50s",
        ];
        cluster.qute(lead).limit(wait::LONG).run()?.ok()?;
        verify(&cluster, 0..records)?;
        produce(&cluster, records..records + 2)?;
        records += 2;
        wait::until_true("the damage to be mended", wait::LONG, || {
            Ok(cluster.qute(["doctor"]).run()?.code == Some(0))
        })?;
        // An operator hears of a disk that changes bytes, although nothing is lost.
        let doctor = cluster.qute(["doctor"]).run()?;
        let said = doctor.text();
        let mut lines = said.lines();
        let named = lines.any(|line| line.contains(&name) && line.contains("damaged and repaired"));
        ensure!(named, "{said}");
        let metrics = cluster.nodes[place].metrics()?;
        ensure!(metrics.sum("qute_storage_repaired_segments_total") > 0.0);
        verify(&cluster, 0..records)?;
    }
    leader(&cluster)?;
    cluster.stop_all()?;
    let digests = digests(&cluster)?;
    ensure!(digests[0].0 == (0..u64::try_from(records)?), "{digests:?}");
    ensure!(digests.iter().all(|it| *it == digests[0]), "{digests:?}");
    Ok(())
}

/// Leaves the directory of a stopped broker as a crash does after which nothing of the journal can be read.
fn ruin_journal(dir: &Path) -> Result<()> {
    std::fs::create_dir_all(dir.join("journal"))?;
    std::fs::write(dir.join("journal/1.log"), [0xff; 8192])?;
    Ok(std::fs::write(dir.join("VERSION"), "2\n")?)
}

#[test]
fn s6_only_replica_goes_on_without_its_journal_and_a_proven_loss_takes_a_command() -> Result<()> {
    let mut cluster = Cluster::start(&crate::bins(), 1)?;
    cluster.create_topic(TOPIC, 1, 1)?;
    produce(&cluster, 0..3)?;
    let dir = cluster.nodes[0].dir().to_path_buf();
    cluster.node(0)?.terminate()?;
    ruin_journal(&dir)?;
    for _ in 0..2 {
        let (code, said) = check(&dir)?;
        ensure!(
            code == Some(1) && said.contains("from the journal"),
            "{said}"
        );
    }
    cluster.start_all()?;
    verify(&cluster, 0..3)?;
    cluster.node(0)?.terminate()?;
    ensure!(check(&dir)?.0 == Some(0));

    // The log ends within its second record, below its commit mark.
    ruin_journal(&dir)?;
    let segment = segments(&dir, false)?.pop().context("no segment")?;
    std::fs::File::options()
        .write(true)
        .open(segment)?
        .set_len(100_000)?;
    cluster.start_one(0)?;
    cluster.node(0)?.wait_says("a replica has failed")?;
    cluster.node(0)?.terminate()?;
    let (_, said) = check(&dir)?;
    let line = said.lines().find(|line| line.ends_with(".log is damaged"));
    let replica = line
        .and_then(|line| line.split('\t').next())
        .context(said.clone())?;
    for (words, code) in [
        (&[replica][..], 2),
        (&["--unsafe", replica, "other"], 1),
        (&["--unsafe", replica], 0),
    ] {
        ensure!(check(&dir)?.0 == Some(1));
        let command = Qute::new(&crate::bins().broker).args(["truncate"]);
        command.args([&dir]).args(words).run()?.expect(code)?;
    }
    cluster.start_all()?;
    produce(&cluster, 1..4)?;
    verify(&cluster, 0..4)?;
    cluster.stop()
}
