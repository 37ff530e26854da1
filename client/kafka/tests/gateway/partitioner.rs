//! The warnings about keys that Qute's own clients would put elsewhere.

use std::time::Duration;

use anyhow::Result;
use qute_client::TopicChanges;
use qute_proto::partition::{KeyRanges, Partitioner};
use tokio::time::sleep;

use crate::harness::*;

const PARTITIONS: u32 = 2;

/// Writes some keys as a producer with this partitioner does, and counts the log's warnings of both kinds so far.
async fn write(rig: &Rig, rule: Partitioner) -> Result<[usize; 2]> {
    sleep(Duration::from_secs(11)).await;
    let mut kafka = rig.connect(0).await?;
    kafka.leaders("t").await?;
    for key in (0..12).map(|it| format!("customer-{it}")) {
        let partition = rule.partition_of(key.as_bytes(), &KeyRanges::equal(PARTITIONS));
        let batch = Batch::new([Record::new("order").key(key)]);
        kafka.produce("t", partition.cast_signed(), &batch).await?;
    }
    let log = rig.gateways[0].host.log();
    let warnings = ["qute topic alter t --set", "topic's partitioner=murmur2"];
    Ok(warnings.map(|it| log.matches(it).count()))
}

#[test]
fn missing_partitioner_is_named_once_and_a_disobeyed_one_again_and_again() -> Result<()> {
    simulate(async |rig| {
        rig.create_topic("t", PARTITIONS).await?;
        assert_eq!(write(rig, Partitioner::Ranges).await?, [0, 0]);
        assert_eq!(write(rig, Partitioner::Murmur2).await?, [1, 0]);
        assert_eq!(write(rig, Partitioner::Crc32).await?, [1, 0]);

        let named = TopicChanges::default().set("partitioner", "murmur2");
        rig.client.alter_topic("t", named).await?;
        assert_eq!(write(rig, Partitioner::Murmur2).await?, [1, 0]);
        assert_eq!(write(rig, Partitioner::Crc32).await?, [1, 1]);
        assert_eq!(write(rig, Partitioner::Crc32).await?, [1, 2]);
        Ok(())
    })
}
