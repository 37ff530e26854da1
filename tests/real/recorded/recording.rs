//! Lets the programs of an earlier release write a data directory, and packs it.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use qute_e2e::binaries::Binaries;
use qute_e2e::cluster::Cluster;
use qute_e2e::command::Qute;
use qute_e2e::wait;

use super::{ANSWERS, History, KEYS, archive, keyed_lines, produce, run, work};

/// Writes records of all kinds, and changes what `__cluster` and `__groups` store. Returns commands that show the result.
fn fill(cluster: &Cluster) -> Result<Vec<String>> {
    for command in [
        "topic create kept --partitions 2 --config segment_bytes=65536",
        "topic create keyed --partitions 6 --config retention_ms=-1",
        "topic create single --partitions 1 --config retention_ms=-1",
        "topic create gone --partitions 1",
        "topic add-partitions kept 3",
        "topic alter kept --set retention_ms=-1 --set record_bytes_max=100000",
    ] {
        run(cluster, command)?;
    }
    let lines = (0..2000).map(|i| format!("{i}:the value of {i}\n"));
    let lines: String = lines.collect();
    let headers = "produce kept -p 0 -K : -H a=1 -H b= --compression lz4";
    let tombstones = "deleted\nempty:\n:no key\n";
    produce(cluster, "produce kept -p 0", &lines)?;
    produce(cluster, headers, &lines)?;
    produce(cluster, "produce kept -p 1 -K : --compression zstd", &lines)?;
    produce(cluster, "produce kept -p 2 -K : --tombstone", tombstones)?;
    produce(cluster, "produce kept -p 2", "\nü\n")?;
    produce(cluster, "produce keyed -K :", &keyed_lines(5000))?;
    produce(cluster, "produce single", &keyed_lines(50))?;
    for command in [
        "consume kept -g readers -n 2500",
        "consume keyed -g g -n 2000",
        "consume kept -g again -e",
        "consume single -g again -n 40",
        "consume single -g running -e",
        "topic delete gone",
    ] {
        run(cluster, command)?;
    }
    let questions = [
        "topic list --internal",
        "topic config kept retention_ms record_bytes_max",
        "consume kept -p 0 -e",
        "consume kept -p 1 -e",
        "consume kept -p 2 -e",
        "group lag readers",
    ];
    Ok(questions.map(str::to_owned).into())
}

/// The same for what 6d508cb does not have: users, rules, quotas, key ranges and the journal.
fn fill_since_f1082da(cluster: &Cluster) -> Result<Vec<String>> {
    for command in [
        "user add shop",
        "acl add shop write topic:kept",
        "quota set shop --in 1000000",
        "topic create journaled --partitions 12 --config retention_ms=-1",
    ] {
        run(cluster, command)?;
    }
    let syncs = || {
        anyhow::Ok(
            cluster.nodes[0]
                .metrics()?
                .sum("qute_storage_journal_syncs_total"),
        )
    };
    produce(cluster, "produce journaled -K :", &keyed_lines(KEYS))?;
    let before = syncs()?;
    wait::until_true("records in the journal", wait::LONG, || {
        produce(cluster, "produce journaled -K :", &keyed_lines(KEYS))?;
        Ok(syncs()? > before)
    })?;
    let lists = ["user", "acl", "quota"].map(|it| format!("{it} list"));
    let keys = ["a", "b", "c"].map(|it| format!("partition-of {it} --topic kept"));
    let records = (0..12).map(|it| format!("consume journaled -p {it} -e"));
    Ok(records.chain(lists).chain(keys).collect())
}

/// f1082da does not find the offsets of group `again`, which therefore commits a lower one.
fn use_with_f1082da(cluster: &mut Cluster) -> Result<()> {
    let programs = &Binaries::from_env("TEST_QUTE_SUCCESSOR").context("no f1082da")?;
    cluster.node(0)?.start(programs)?;
    cluster.node(0)?.wait_ready()?;
    let qute = Qute::new(&programs.qute).args(["-b", &cluster.bootstrap()]);
    let read = qute.args("consume single -g again -n 10 -f %o".split(' '));
    ensure!(read.run()?.ok()?.text() == "0123456789");
    cluster.node(0)?.terminate()
}

pub(super) fn record(programs: &Binaries, release: &str, history: History) -> Result<()> {
    let mut cluster = Cluster::start(programs, 1)?;
    let has_work = !["6d508cb", "f1082da"].contains(&release);
    // It holds a job until the broker has ended.
    let _worker = has_work
        .then(|| work::fill(&cluster, history, if release == "38f9075" { 3 } else { 4 }))
        .transpose()?;
    let mut questions = fill(&cluster)?;
    if release != "6d508cb" {
        questions.extend(fill_since_f1082da(&cluster)?);
    }
    let mut answers = BTreeMap::new();
    for question in questions {
        let question = format!("{question} --output jsonl");
        answers.insert(question.clone(), run(&cluster, &question)?);
    }
    std::fs::write(cluster.dir().join(ANSWERS), serde_json::to_vec(&answers)?)?;
    if history == History::Killed {
        let _member = cluster
            .qute(["consume", "single", "-g", "running"])
            .spawn()?;
        wait::until_true("a member with a claim", wait::LONG, || {
            Ok(run(&cluster, "group describe running")?.contains("stable"))
        })?;
        cluster.node(0)?.kill()?;
    } else {
        cluster.node(0)?.terminate()?;
    }
    if history == History::Upgraded {
        use_with_f1082da(&mut cluster)?;
    }
    let mut tar = Command::new("tar");
    tar.arg("-C").arg(cluster.dir());
    tar.args(["--sparse", "--numeric-owner", "-c", ANSWERS, "b0"]);
    let packed = tar.stderr(Stdio::inherit()).output()?;
    ensure!(packed.status.success(), "tar: {}", packed.status);
    std::fs::write(
        archive(release, history),
        zstd::encode_all(&*packed.stdout, 19)?,
    )?;
    cluster.stop()
}
