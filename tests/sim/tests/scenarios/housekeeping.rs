//! Keyed records through all housekeeping at once: changes of retention, trims, rolling restarts and three new disks, guided by
//! readiness alone (S29, S30). `tests/housekeeping.rs` does the same with real processes, after an upgrade.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use qute_client::{ProducerConfig, Record};

use crate::harness::*;

/// Both get all records. The first keeps them; of the second, retention and trims delete some.
const TOPICS: [&str; 2] = ["kept", "cut"];
const KEYS: usize = 30;

fn value(round: usize) -> Bytes {
    format!("{round:05}").repeat(800).into()
}

/// Writes a record of each key to both topics every other second, until the housekeeping `is_done`. Returns how often.
async fn feed(cluster: &Cluster, is_done: &Cell<bool>) -> Result<usize> {
    let producer = cluster
        .client()
        .await?
        .producer(ProducerConfig::default())?;
    let (mut rounds, mut tickets) = (0, Vec::new());
    while !is_done.get() {
        for topic in TOPICS {
            for key in 0..KEYS {
                let record = Record::to(topic).key(key.to_string()).value(value(rounds));
                tickets.push(producer.enqueue(record).await?);
            }
        }
        rounds += 1;
        sleep(Duration::from_secs(2)).await;
    }
    futures::future::try_join_all(tickets).await?;
    Ok(rounds)
}

/// An offset of each partition of `cut`.
async fn offsets(cluster: &Cluster, field: &str) -> Result<Vec<u64>> {
    poll::until(field, LONG, async || {
        let topic = cluster
            .run("topic describe cut --output json")
            .await?
            .json()?;
        let partitions = topic["partitions"].as_array().context("no partitions")?;
        Ok(partitions.iter().map(|it| it[field].as_u64()).collect())
    })
    .await
}

async fn roll(cluster: &Cluster, gets_new_disk: bool) -> Result<()> {
    for machine in &cluster.machines {
        machine.terminate().await?;
        if gets_new_disk {
            machine.replace_disk();
        }
        machine.start()?;
        poll::until_true("readiness", 3 * LONG, async || Ok(machine.is_ready())).await?;
    }
    Ok(())
}

/// Trims each partition of `cut` to its present end, and returns these offsets.
async fn trim(cluster: &Cluster) -> Result<Vec<u64>> {
    let ends = offsets(cluster, "high_watermark").await?;
    for (partition, end) in ends.iter().enumerate() {
        cluster
            .run(&format!("topic trim cut -p {partition} --before {end}"))
            .await?;
    }
    Ok(ends)
}

/// Returns the log starts that `cut` has to have.
async fn keep_house(cluster: &Cluster) -> Result<Vec<u64>> {
    roll(cluster, false).await?;
    cluster
        .run("topic alter cut --set retention_bytes=64KiB")
        .await?;
    poll::until_true("retention to delete", 2 * LONG, async || {
        Ok(!offsets(cluster, "log_start_offset").await?.contains(&0))
    })
    .await?;
    cluster
        .run("topic alter cut --set retention_bytes=-1")
        .await?;
    let starts = trim(cluster).await?;
    roll(cluster, false).await?;
    ensure!(offsets(cluster, "log_start_offset").await? == starts);
    let starts = trim(cluster).await?;
    roll(cluster, true).await?;
    Ok(starts)
}

/// Key and value by partition and offset.
type Records = BTreeMap<(u32, u64), [Option<Bytes>; 2]>;

async fn records(cluster: &Cluster, topic: &str) -> Result<Records> {
    let mut records = Records::new();
    for it in cluster.read(topic, |consumer| consumer).await? {
        let earlier = records.insert((it.partition, it.offset), [it.key, it.value]);
        ensure!(earlier.is_none(), "{} was read twice", it.offset);
    }
    Ok(records)
}

#[test]
fn every_record_that_retention_keeps_is_there_once_and_in_key_order() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        for topic in TOPICS {
            let settings = "--config retention_ms=1s --config segment_bytes=64KiB";
            cluster
                .run(&format!("topic create {topic} --partitions 3 {settings}"))
                .await?;
            cluster.wait_led(topic, None).await?;
            cluster
                .run(&format!("topic alter {topic} --set retention_ms=-1"))
                .await?;
        }
        let is_done = Cell::new(false);
        let as_group = || cluster.read("kept", |consumer| consumer.group("g"));
        let work = async {
            sleep(Duration::from_secs(1)).await;
            let done = (as_group().await?, keep_house(&cluster).await?);
            is_done.set(true);
            Ok(done)
        };
        let (rounds, (first, starts)) = tokio::try_join!(feed(&cluster, &is_done), work)?;
        ensure!(!first.is_empty(), "the group had nothing to commit");

        let mut next = BTreeMap::new();
        for record in first.into_iter().chain(as_group().await?) {
            let round = next.entry(record.key).or_default();
            ensure!(
                record.value == Some(value(*round)),
                "{} is out of its key's order",
                record.offset
            );
            *round += 1;
        }
        ensure!(next.values().eq(&[rounds; KEYS]), "{next:?} of {rounds}");

        let mut expected = records(&cluster, "kept").await?;
        expected.retain(|(partition, offset), _| *offset >= starts[*partition as usize]);
        let cut = records(&cluster, "cut").await?;
        ensure!(
            cut == expected,
            "{} records instead of {}",
            cut.len(),
            expected.len()
        );
        cluster.stop().await
    })
}
