//! Retention deletes nothing by settings that are out of date or unknown (S29).

use anyhow::{Result, ensure};
use qute_client::{Client, ProducerConfig, Record, TopicChanges, TopicSpec};
use qute_e2e::cluster::Cluster;
use qute_e2e::wait;
use tokio::runtime::Runtime;

use crate::bins;

/// Writes to each partition so many records that each fill a segment of 64 KiB.
async fn fill(client: &Client, topic: &str, partitions: u32, records: usize) -> Result<()> {
    let producer = client.producer(ProducerConfig::default())?;
    let value: Vec<u8> = rand::random_iter().take(66_000).collect();
    for _ in 0..records {
        for partition in 0..partitions {
            let record = Record::to(topic).partition(partition).value(value.clone());
            producer.enqueue(record).await?;
        }
        producer.flush().await?;
    }
    Ok(())
}

/// The records of a topic that have been deleted.
fn deleted(runtime: &Runtime, client: &Client, topic: &str) -> Result<u64> {
    wait::until("all log starts", wait::LONG, || {
        let partitions = runtime.block_on(client.describe_topic(topic))?.partitions;
        Ok(partitions.iter().map(|it| it.log_start_offset).sum())
    })
}

fn alter(cluster: &Cluster, topic: &str, setting: &str) -> Result<()> {
    let alter = cluster.qute(["topic", "alter", topic, "--set", setting]);
    alter.run()?.ok()?;
    Ok(())
}

#[test]
fn s29_settings_that_a_restart_replays_delete_nothing() -> Result<()> {
    let runtime = Runtime::new()?;
    let mut cluster = Cluster::start(&bins(), 1)?;
    let client = runtime.block_on(Client::connect(&cluster.bootstrap()))?;
    for (name, partitions) in [("kept", 48), ("control", 1)] {
        let spec = TopicSpec::new(name).partitions(partitions);
        let spec = spec.config("segment_bytes", "64KiB");
        runtime.block_on(client.create_topic(spec.config("retention_bytes", "64KiB")))?;
    }
    // The replicas begin to open while these entries are replayed.
    for number in 0..100 {
        let changes =
            TopicChanges::new().set("retention_ms", (86_400_000_u64 + number).to_string());
        runtime.block_on(client.alter_topic("control", changes))?;
    }
    alter(&cluster, "kept", "retention_bytes=-1")?;
    runtime.block_on(fill(&client, "kept", 48, 3))?;
    for _ in 0..2 {
        cluster.node(0)?.kill()?;
        cluster.start_all()?;
        let before = deleted(&runtime, &client, "control")?;
        runtime.block_on(fill(&client, "control", 1, 4))?;
        wait::until_true("retention to run", wait::LONG, || {
            Ok(deleted(&runtime, &client, "control")? > before)
        })?;
        let lost = deleted(&runtime, &client, "kept")?;
        ensure!(lost == 0, "{lost} records were deleted");
    }
    cluster.stop()
}
