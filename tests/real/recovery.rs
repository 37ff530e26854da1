//! Partitions that have lost most of their replicas for good, and go on with what is left (S24).

use anyhow::{Context, Result, ensure};
use qute_client::Client;
use qute_e2e::cluster::Cluster;
use qute_e2e::command::Qute;
use qute_e2e::wait;
use tokio::runtime::Runtime;

use crate::bins;
use crate::placement::{start, wait_placed};

const TOPIC: &str = "t";
const PARTITIONS: usize = 3;

/// What `qute-broker recover` does to the first broker, and what it says.
fn recover(cluster: &Cluster, words: &[&str]) -> Result<(Option<i32>, String)> {
    let command = Qute::new(&bins().broker).args(["recover"]).args(words);
    let done = command.args([cluster.nodes[0].dir()]).run()?;
    Ok((done.code, done.text() + &done.stderr))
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
    for lost in ["b2", "b0,b1"] {
        refused(&cluster, &["--dry-run", "--lost", lost], 1, "have diverged")?;
    }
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

/// Of two brokers, each has the only replica of some partitions of `__groups`.
#[test]
fn partitions_of_groups_share_a_row_for_each_outcome_except_in_json() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 2)?;
    cluster.create_topic(TOPIC, 1, 1)?;
    cluster
        .qute(["consume", TOPIC, "-g", "g", "-e"])
        .run()?
        .ok()?;
    cluster.qute(["group", "list"]).run()?.ok()?;
    cluster.stop_all()?;
    let said = |lost, output| {
        recover(&cluster, &["--dry-run", "--lost", lost, "--output", output]).map(|it| it.1)
    };
    let raw = said("b1", "raw")?;
    let rows = raw.lines().filter_map(|it| it.strip_prefix("__groups/"));
    let rows = Vec::from_iter(rows.filter_map(|it| it.split_once('\t')));
    let numbers = rows.iter().flat_map(|(numbers, _)| numbers.split(','));
    ensure!(rows.len() == 2 && numbers.count() == 16, "{raw}");
    let json = said("b1", "json")?;
    ensure!(json.matches("\"__groups/").count() == 16, "{json}");
    // Brokers that had no replicas leave all partitions alike.
    let raw = said("7,8", "raw")?;
    ensure!(raw.contains("\n__groups\tleft alone"), "{raw}");
    Ok(())
}

#[test]
fn s24_lost_broker_that_returns_is_refused() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 3)?;
    cluster.create_topic(TOPIC, 3, 3)?;
    produce(&cluster, 0..1000)?;
    cluster.stop_all()?;
    let (code, said) = recover(
        &cluster,
        &["--unsafe", "--lost", "b1,b2", "--survivors=1", "--execute"],
    )?;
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

#[test]
fn s24_mirror_copies_the_records_at_reused_offsets_and_a_failover_passes_no_lost_one() -> Result<()>
{
    let (mut source, copy) = (Cluster::start(&bins(), 3)?, Cluster::start(&bins(), 1)?);
    let ok = |cluster: &Cluster, line: &str, input: &str| {
        let command = cluster.qute(line.split(' ')).limit(wait::LONG);
        command.run_with(input.as_bytes())?.ok()
    };
    let mirror = format!("mirror t short -e -g m --to {}", copy.bootstrap());
    let write = |source: &Cluster, input| {
        ok(source, "produce t", input)?;
        ok(source, "produce short", input)?;
        ok(source, &mirror, "")
    };
    source.create_topic("t", 1, 3)?;
    source.create_topic("short", 1, 3)?;
    write(&source, "a\nb\nc\n")?;
    wait::until_true("all records on the survivor", wait::LONG, || {
        source.node(0)?.terminate()?;
        let (_, said) = recover(&source, &["--unsafe", "--lost", "b1,b2"])?;
        let has_all = |name: &&str| {
            said.lines()
                .any(|it| it.starts_with(name) && it.ends_with("offset 3"))
        };
        let is_whole = ["t/0", "short/0"].iter().all(has_all);
        if !is_whole {
            start(&mut source, 0..1)?;
        }
        Ok(is_whole)
    })?;
    write(&source, "L\nM\n")?;
    source.node(1)?.kill()?;
    source.node(2)?.kill()?;
    let (code, said) = recover(&source, &["--unsafe", "--lost", "b1,b2", "--execute"])?;
    ensure!(code == Some(0), "{said}");
    start(&mut source, 0..1)?;

    ok(&source, "produce t", "d\ne\nf\n")?;
    // In a larger cluster, the last commit can outlive its records.
    ok(
        &source,
        "group reset m --topic t --to 5 --execute --force",
        "",
    )?;
    let first = ok(&source, &mirror, "")?;
    ensure!(ok(&copy, "consume t -e -f %v", "")?.text() == "abcLMdef");
    first
        .says("t/0 differs from its copy from offset 3 on")?
        .says("short/0 differs from its copy from offset 3 on")?;
    ok(&source, "consume t -g g -e", "")?;
    ok(&source, "produce short", "d\n")?;
    ok(&source, "work short -q q -e -- true", "")?;
    ensure!(!ok(&source, &mirror, "")?.stderr.contains("differs"));
    ok(&copy, "failover --execute", "")?;
    ensure!(ok(&copy, "consume t -g g -e -f %v", "")?.text() == "LMdef");
    ok(&copy, "work short -q q -e -- grep -q [LM]", "")?.says("2 records done")?;
    source.stop()?;
    copy.stop()
}
