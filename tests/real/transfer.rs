//! The flights, with binary headers, through import, a mirror that is killed, and export.

use std::collections::HashMap;
use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use qute_e2e::cluster::Cluster;
use qute_e2e::{flights, wait};
use rustix::process::Signal;

use crate::bins;

const LIMIT: Duration = Duration::from_secs(600);
/// What follows it in an exported line has to stay the same.
const TIME: &str = "\"timestamp_ms\":";

/// The flights as they are exported, from the time on. That is the number of the line.
fn records() -> Result<Vec<String>> {
    let count = qute_e2e::sized(9_000, flights::LINES);
    let lines = flights::sample()?.into_iter().take(count).enumerate();
    let records = lines.map(|(number, line)| {
        let (key, value) = std::str::from_utf8(line)?
            .split_once('\t')
            .context("no key")?;
        ensure!(!value.contains(['"', '\\', '\t']), "{value}");
        // The byte 0xff, and two that differ.
        let binary = format!(r#"{{"base64":"/w{:02}"}}"#, number % 100);
        let headers =
            format!(r#"[{{"name":"b","value":{binary}}},{{"name":"none","value":null}}]"#);
        Ok(format!(
            r#"{number},"key":"{key}","value":"{value}","headers":{headers}}}"#
        ))
    });
    records.collect()
}

/// The partition of each record. Copies may repeat records, but the first and the last ones of a partition are in order.
fn exported(cluster: &Cluster, records: &[String]) -> Result<(Vec<String>, usize)> {
    let export = cluster.qute(["consume", "flights", "-e", "--output", "jsonl"]);
    let text = export.limit(LIMIT).run()?.ok()?.text();
    let mut partitions = vec![String::new(); records.len()];
    let mut newest: HashMap<&str, (usize, usize)> = HashMap::new();
    for line in text.lines() {
        let (place, record) = line.split_once(TIME).context("no time")?;
        let number: usize = record.split(',').next().unwrap_or_default().parse()?;
        ensure!(
            records.get(number).is_some_and(|it| it == record),
            "changed: {line}"
        );
        let partition = place.split(',').nth(1).context("no partition")?;
        let (highest, last) = newest.entry(partition).or_default();
        if partitions[number].is_empty() {
            ensure!(number >= *highest, "{line} comes after {highest}");
            (*highest, partitions[number]) = (number, partition.to_owned());
        }
        *last = number;
    }
    ensure!(
        newest.values().all(|(highest, last)| highest == last),
        "{newest:?}"
    );
    let missing = partitions.iter().filter(|it| it.is_empty()).count();
    ensure!(missing == 0, "{missing} records are missing");
    Ok((partitions, text.lines().count()))
}

#[test]
fn flights_stay_the_same_through_import_export_and_a_mirror_that_is_killed() -> Result<()> {
    let (source, destination) = (Cluster::start(&bins(), 1)?, Cluster::start(&bins(), 1)?);
    source.create_topic("flights", 6, 1)?;
    let records = records()?;
    let to = destination.bootstrap();
    let mirror = |more: &[&str]| {
        source
            .qute(["mirror", "flights", "--to", &to])
            .args(more)
            .limit(LIMIT)
    };
    let copied = || {
        Ok::<_, anyhow::Error>(
            destination.nodes[0]
                .metrics()?
                .sum("qute_topic_records_in_total"),
        )
    };
    for (kill, part) in records.chunks(records.len().div_ceil(3)).enumerate() {
        let mut running = mirror(&[]).spawn()?;
        let mut input = Vec::new();
        for record in part {
            writeln!(input, "{{{TIME}{record}")?;
        }
        let import = source
            .qute(["produce", "flights", "--input", "jsonl"])
            .limit(LIMIT);
        std::thread::scope(|scope| {
            let importing = scope.spawn(|| import.run_with(&input)?.ok());
            let enough = copied()? + part.len() as f64 / 4.0;
            wait::until_true("the mirror to be under way", LIMIT, || {
                ensure!(running.runs()?, "mirror {kill} has ended");
                Ok(copied()? > enough)
            })?;
            running.signal(Signal::KILL)?;
            importing.join().ok().context("the import panicked")?
        })?;
    }
    mirror(&["-e"]).run()?.ok()?;
    let (original, count) = exported(&source, &records)?;
    ensure!(count == records.len());
    let (copy, count) = exported(&destination, &records)?;
    ensure!(copy == original, "partitions have changed");
    eprintln!("{} records were copied twice", count - records.len());
    source.stop()?;
    destination.stop()
}
