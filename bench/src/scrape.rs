//! How long a scrape takes, and how large it is.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use qute_e2e::cluster::Node;
use qute_e2e::{http, wait};
use qute_load::latency::as_millis;
use serde_json::{Value, json};

use crate::target;

const TOPIC_PARTITIONS: u32 = 100;
const SCRAPES: usize = 21;

/// Grows a cluster of three brokers to each number of partitions, all with three replicas, records and a group, and scrapes
/// each broker and the exporter. The slowest broker is reported.
///
/// # Errors
/// When the cluster misbehaves.
pub fn measure(partitions: &[u32]) -> Result<Value> {
    let cluster = target::own(3)?;
    let exporter = Node::new("exporter", cluster.dir())?;
    let exporting = cluster.qute(["exporter", "--interval", "5s", "--listen", &exporter.http()]);
    let exporting = exporting.limit(Duration::from_secs(3600)).spawn()?;
    let (mut present, mut steps) = (0, Vec::new());
    for &wanted in partitions {
        while present < wanted {
            let (topic, count) = (
                format!("bench-scrape-{present}"),
                (wanted - present).min(TOPIC_PARTITIONS),
            );
            cluster.create_topic(&topic, count, 3)?;
            let lines = String::from_iter((0..count * 20).map(|key| format!("{key}\tvalue\n")));
            cluster
                .qute(["produce", &topic, "-K", "\t"])
                .run_with(lines.as_bytes())?
                .ok()?;
            cluster
                .qute([
                    "group",
                    "reset",
                    &topic,
                    "--topic",
                    &topic,
                    "--to",
                    "1",
                    "--execute",
                ])
                .run()?
                .ok()?;
            present += count;
        }
        let round_seconds = wait::until("the exporter to know all partitions", wait::LONG, || {
            let metrics = exporter.metrics()?;
            let ages = metrics
                .0
                .keys()
                .filter(|it| it.starts_with("qute_consumer_group_lag_seconds"));
            Ok((ages.count() == present as usize)
                .then(|| metrics.sum("qute_exporter_round_seconds")))
        })?;
        let mut brokers = cluster
            .nodes
            .iter()
            .map(scrapes)
            .collect::<Result<Vec<_>>>()?;
        brokers.sort_by_key(|(median, _)| *median);
        steps.push(json!({
            "partitions": present,
            "broker": brokers.pop().map(|(_, report)| report),
            "exporter": scrapes(&exporter)?.1,
            "exporter_round_ms": as_millis(Duration::from_secs_f64(round_seconds)),
        }));
    }
    drop(exporting);
    cluster.stop()?;
    Ok(json!({ "bench": "scrape", "steps": steps }))
}

/// The median time, and the report.
fn scrapes(node: &Node) -> Result<(Duration, Value)> {
    let (mut times, mut text) = (Vec::new(), String::new());
    for _ in 0..SCRAPES {
        let began = Instant::now();
        let answer = http::get(&node.http(), "/metrics")?;
        times.push(began.elapsed());
        ensure!(answer.status == 200, "{}", answer.body);
        text = answer.body;
    }
    times.sort();
    let report = json!({
        "median_ms": as_millis(times[SCRAPES / 2]),
        "max_ms": as_millis(times[SCRAPES - 1]),
        "bytes": text.len(),
        "series": text.lines().filter(|it| !it.is_empty() && !it.starts_with('#')).count(),
    });
    Ok((times[SCRAPES / 2], report))
}
