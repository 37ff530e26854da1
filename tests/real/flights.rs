//! The flights data through three brokers that are killed meanwhile.

use std::io::Write;
use std::process::ChildStdin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use qute_e2e::cluster::Cluster;
use qute_e2e::command::Running;
use qute_e2e::{flights, wait};

use crate::bins;

const TOPIC: &str = "flights";
const PRODUCE_LIMIT: Duration = Duration::from_secs(240);
const CONSUME_LIMIT: Duration = Duration::from_secs(120);

/// Writes all lines: at once up to `wanted`, and a fifth more within seven seconds. The rest is kept for the next fault,
/// however long this one takes. Counts what has been fed.
fn feed(
    mut stdin: ChildStdin,
    lines: &[&[u8]],
    fed: &AtomicUsize,
    wanted: &AtomicUsize,
) -> Result<()> {
    let tick = Duration::from_millis(qute_e2e::sized(30, 10));

    for chunk in lines.chunks(lines.len() / qute_e2e::sized(1100, 3300)) {
        wait::until_true("the next fault", PRODUCE_LIMIT, || {
            Ok(fed.load(Ordering::Relaxed) < wanted.load(Ordering::Relaxed) + lines.len() / 5)
        })?;
        let mut bytes = chunk.join(&b'\n');
        bytes.push(b'\n');
        stdin
            .write_all(&bytes)
            .context("qute produce stopped reading")?;
        if fed.fetch_add(chunk.len(), Ordering::Relaxed) >= wanted.load(Ordering::Relaxed) {
            wait::rest_until(Instant::now() + tick);
        }
    }
    Ok(())
}

/// Three brokers with the topic, and a started `qute produce`.
fn prepare(partitions: u32) -> Result<(Cluster, Running)> {
    let cluster = Cluster::start(&bins(), 3)?;
    cluster.create_topic(TOPIC, partitions, 3)?;
    let words = ["produce", TOPIC, "-K", "\t"];
    let producer = cluster.qute(words).limit(PRODUCE_LIMIT).spawn()?;
    Ok((cluster, producer))
}

/// Feeds everything while `disturb` runs; it is given a way to wait for a share of the lines.
fn produce_while(
    producer: &mut Running,
    disturb: impl FnOnce(&dyn Fn(usize) -> Result<()>) -> Result<()>,
) -> Result<()> {
    let (fed, wanted) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let input = flights::sample()?;
    let stdin = producer.stdin().context("no standard input")?;
    std::thread::scope(|scope| {
        let feeder = scope.spawn(|| feed(stdin, &input, &fed, &wanted));
        let wait_percent = |percent: usize| {
            let lines = input.len() * percent / 100;
            wanted.store(lines, Ordering::Relaxed);
            let what = format!("{percent}% of the lines to be fed");
            wait::until_true(&what, PRODUCE_LIMIT, || {
                ensure!(!feeder.is_finished(), "the feeder has ended");
                Ok(fed.load(Ordering::Relaxed) >= lines)
            })
        };
        let disturbed = disturb(&wait_percent);
        wanted.store(input.len(), Ordering::Relaxed);
        let fed = feeder.join().ok().context("the feeder panicked")?;
        disturbed.and(fed)
    })?;
    let output = producer.finish()?.ok()?;
    ensure!(
        output.stdout.is_empty(),
        "produce printed to standard output: {}",
        output.text()
    );
    Ok(())
}

/// Consumes everything and holds it against the input.
fn verify(cluster: &Cluster) -> Result<()> {
    let words = [
        "consume",
        TOPIC,
        "-o",
        "start",
        "-e",
        "-f",
        r"%p %o %k\t%v\n",
    ];
    let output = cluster.qute(words).limit(CONSUME_LIMIT).run()?.ok()?;
    let input = flights::sample()?;
    let (mut next, mut records) = ([0_u64; 6], String::new());
    for line in output.text().split_inclusive('\n') {
        let (partition, rest) = line.split_once(' ').with_context(|| line.to_owned())?;
        let (offset, record) = rest.split_once(' ').with_context(|| line.to_owned())?;
        records += record;
        // Elections and restarts leave no hole in the offsets.
        let expected = next
            .get_mut(partition.parse::<usize>()?)
            .context("a seventh partition")?;
        ensure!(
            offset.parse::<u64>()? == *expected,
            "{line}, expected offset {expected}"
        );
        *expected += 1;
    }
    ensure!(
        next.iter().sum::<u64>() == input.len() as u64,
        "end offsets {next:?}"
    );
    flights::verify(&input, records.as_bytes())
}

#[test]
fn flights_with_leaders_killed_arrive_once_and_in_order() -> Result<()> {
    let (mut cluster, mut producer) = prepare(6)?;
    produce_while(&mut producer, |wait_percent| {
        for percent in [15, 40, 65] {
            wait_percent(percent)?;
            let leader = cluster.busiest_leader(TOPIC)?;
            let place = cluster.place_of(&leader)?;
            cluster.node(place)?.kill()?;
            cluster.wait_led(TOPIC, Some(&leader))?;
            cluster.start_one(place)?;
            cluster.node(place)?.wait_ready()?;
        }
        Ok(())
    })?;
    verify(&cluster)?;
    cluster.stop()
}

#[test]
fn flights_with_all_brokers_killed_at_once_arrive_once_and_in_order() -> Result<()> {
    let (mut cluster, mut producer) = prepare(6)?;
    produce_while(&mut producer, |wait_percent| {
        wait_percent(50)?;
        for node in &mut cluster.nodes {
            node.kill()?;
        }
        cluster.start_all()
    })?;
    verify(&cluster)?;
    cluster.stop()
}

#[test]
fn s36_flights_keep_their_order_for_a_lagging_group_while_the_topic_grows_and_leaders_die()
-> Result<()> {
    let (mut cluster, mut producer) = prepare(1)?;
    let consume = |cluster: &Cluster, end: &[&str]| -> Result<Vec<u8>> {
        let words = [
            "consume",
            TOPIC,
            "-g",
            "late",
            "-o",
            "start",
            "-f",
            r"%k\t%v\n",
        ];
        Ok(cluster
            .qute(words)
            .args(end)
            .limit(CONSUME_LIMIT)
            .run()?
            .ok()?
            .stdout)
    };
    let mut consumed = Vec::new();
    produce_while(&mut producer, |wait_percent| {
        for (percent, partitions) in [(25, 3), (55, 8)] {
            wait_percent(percent)?;
            let leader = cluster.busiest_leader(TOPIC)?;
            let words = [
                "topic",
                "add-partitions",
                TOPIC,
                &partitions.to_string(),
                "--timeout",
                "50s",
            ];
            let mut growing = cluster.qute(words).limit(PRODUCE_LIMIT).spawn()?;
            wait::until_true("the new partitions", wait::LONG, || {
                Ok(cluster.leaders(TOPIC)?.len() == partitions)
            })?;
            let place = cluster.place_of(&leader)?;
            cluster.node(place)?.kill()?;
            growing.finish()?.ok()?;
            cluster.start_one(place)?;
            cluster.node(place)?.wait_ready()?;
            consumed.extend(consume(&cluster, &["-n", "1000"])?);
        }
        Ok(())
    })?;
    consumed.extend(consume(&cluster, &["-e"])?);
    flights::verify(&flights::sample()?, &consumed)?;
    cluster.stop()
}
