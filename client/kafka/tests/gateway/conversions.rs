//! Consumers that share the conversion of a partition's batches.

use std::time::Duration;

use anyhow::Result;
use qute_client::AccessRule;
use tokio::time::sleep;

use crate::connections::until_metric;
use crate::harness::requests::fetch;
use crate::harness::*;

const KEPT: &str = "memory_bytes{budget=\"conversions\"}";
const SHARED: &str = "shared_records_total";
const SETTLED: Duration = Duration::from_secs(1);

/// Its records have the same timestamp each time, and values that are filled with these bytes.
fn batch(fills: &[u8], value_bytes: usize) -> Batch {
    Batch::new(fills.iter().map(|fill| Record {
        timestamp: 1,
        ..Record::new(vec![*fill; value_bytes])
    }))
}

fn fills(batches: Vec<Batch>) -> Vec<u8> {
    let records = batches.into_iter().flat_map(|it| it.records);
    records.filter_map(|it| Some(it.value?[0])).collect()
}

/// Makes it a reader of the empty topic `t`, for which batches are read ahead.
async fn following(mut kafka: Connection) -> Result<Connection> {
    assert!(kafka.fetch("t", 0, 0).await?.is_empty());
    Ok(kafka)
}

async fn write(rig: &Rig, batches: &[Batch]) -> Result<()> {
    let mut writer = rig.connect(0).await?;
    for batch in batches {
        writer.produce("t", 0, batch).await?;
    }
    sleep(SETTLED).await;
    Ok(())
}

#[test]
fn consumers_get_the_same_bytes_from_one_conversion_and_a_seek_gets_its_own() -> Result<()> {
    simulate(async |rig| {
        rig.create_topic("t", 1).await?;
        let mut first = following(rig.connect(0).await?).await?;
        let mut second = following(rig.connect(0).await?).await?;
        let mut seeking = following(rig.connect(0).await?).await?;
        let sizes = [
            (&[0, 1][..], 40_000),
            (&[2], 9),
            (&[3], 5000),
            (&[4], 70_000),
        ];
        write(rig, &sizes.map(|(fills, bytes)| batch(fills, bytes))).await?;
        let fetched = first.fetch("t", 0, 0).await?;
        assert!(second.fetch("t", 0, 0).await? == fetched);
        assert!(seeking.fetch("t", 0, 0).await? == fetched);
        assert_eq!(fills(fetched), [0, 1, 2, 3, 4]);
        // Any of the three can be the one that converts a large batch, because that happens when it arrives.
        until_metric(rig, SHARED, 2 * 4).await?;

        write(rig, &[batch(&[5, 6], 5000)]).await?;
        assert_eq!(fills(first.fetch("t", 0, 5).await?), [5, 6]);
        assert_eq!(fills(seeking.fetch("t", 0, 6).await?), [6]);
        assert_eq!(fills(seeking.fetch("t", 0, 1).await?), [1, 2, 3, 4, 5, 6]);
        drop((first, second, seeking));
        until_metric(rig, KEPT, 0).await
    })
}

#[test]
fn shared_conversion_obeys_each_consumers_byte_limit() -> Result<()> {
    simulate(async |rig| {
        rig.create_topic("t", 1).await?;
        let mut first = following(rig.connect(0).await?).await?;
        let mut small = following(rig.connect(0).await?).await?;
        write(rig, &[batch(&[0, 1, 2, 3], 7000)]).await?;
        first.fetch("t", 0, 0).await?;
        let request = fetch("t", &[(0, 0)]).with_max_bytes(20_000);
        let pending = small.send(12, &request).await?;
        assert_eq!(fills(small.fetched(pending).await?), [0, 1]);
        until_metric(rig, SHARED, 0).await?;
        assert_eq!(fills(small.fetch("t", 0, 2).await?), [2, 3]);

        // Either of the two converts a large batch when it arrives, so the count of shared records can vary.
        write(rig, &[batch(&[4, 5, 6, 7], 9000)]).await?;
        assert_eq!(fills(first.fetch("t", 0, 4).await?), [4, 5, 6, 7]);
        let request = fetch("t", &[(0, 4)]).with_max_bytes(20_000);
        let pending = small.send(12, &request).await?;
        assert_eq!(fills(small.fetched(pending).await?), [4, 5]);
        Ok(())
    })
}

#[test]
fn logins_share_conversions_only_of_what_each_may_read() -> Result<()> {
    let setup = Setup {
        tls: true,
        ..Setup::default()
    };
    setup.run(async |rig| {
        rig.create_topic("t", 1).await?;
        let token = rig.add_user("reader", &[("read", "topic:t")]).await?;
        let other = rig.add_user("other", &[("describe", "topic:t")]).await?;
        let mut root = following(rig.connect(0).await?).await?;
        let _paused = following(rig.connect(0).await?).await?;
        let mut reader = following(rig.connect_as(0, &token).await?).await?;
        write(rig, &[batch(&[0], 5000)]).await?;
        root.fetch("t", 0, 0).await?;
        let denied = Some(ResponseError::TopicAuthorizationFailed);
        let mut other = rig.connect_as(0, &other).await?;
        assert_eq!(error_of(&other.fetch("t", 0, 0).await), denied);
        assert_eq!(fills(reader.fetch("t", 0, 0).await?), [0]);

        let rule = AccessRule::allow("reader", "read", "topic:t")?;
        rig.client.change_access(&[], &[rule]).await?;
        sleep(SETTLED).await;
        write(rig, &[batch(&[1], 5000)]).await?;
        assert_eq!(fills(root.fetch("t", 0, 1).await?), [1]);
        assert_eq!(error_of(&reader.fetch("t", 0, 1).await), denied);
        until_metric(rig, SHARED, 1).await
    })
}

#[test]
fn kept_conversion_is_not_served_after_a_trim_or_for_a_recreated_topic() -> Result<()> {
    simulate(async |rig| {
        rig.create_topic("t", 1).await?;
        let mut first = following(rig.connect(0).await?).await?;
        let mut paused = following(rig.connect(0).await?).await?;
        write(rig, &[batch(&[0], 5000), batch(&[1], 5000)]).await?;
        assert_eq!(fills(first.fetch("t", 0, 0).await?), [0, 1]);
        rig.client.trim("t", 0, 1).await?;
        let fetched = rig.connect(0).await?.fetch("t", 0, 0).await;
        assert_eq!(error_of(&fetched), Some(ResponseError::OffsetOutOfRange));

        rig.client.delete_topic("t").await?;
        rig.create_topic("t", 1).await?;
        sleep(SETTLED).await;
        write(rig, &[batch(&[2], 5000), batch(&[3], 5000)]).await?;
        assert_eq!(fills(paused.fetch("t", 0, 0).await?), [2, 3]);
        until_metric(rig, SHARED, 0).await
    })
}

#[test]
fn paused_consumer_holds_up_no_other_and_misses_nothing_when_conversions_make_way() -> Result<()> {
    let setup = Setup {
        configure: |it| it.limits.memory_bytes = 16 << 20,
        ..Setup::default()
    };
    setup.run(async |rig| {
        rig.create_topic("t", 1).await?;
        let running = following(rig.connect(0).await?).await?;
        let paused = following(rig.connect(0).await?).await?;
        let written = Vec::from_iter(0..12);
        write(
            rig,
            &Vec::from_iter(written.chunks(1).map(|it| batch(it, 100_000))),
        )
        .await?;
        let mut consumers = [running, paused];
        for kafka in &mut consumers {
            let mut read = Vec::new();
            until("all records are read", LONG, async || {
                read.extend(fills(kafka.fetch("t", 0, read.len().try_into()?).await?));
                Ok((read.len() >= written.len()).then_some(()))
            })
            .await?;
            assert_eq!(read, written);
        }
        drop(consumers);
        until_metric(rig, KEPT, 0).await
    })
}
