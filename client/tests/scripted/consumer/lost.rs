//! Offsets are reset only when the leader proves them out of range (S18), and the program
//! is told.

use futures::StreamExt;
use qute_client::{
    ErrorKind, Event, OffsetBounds, OutOfRange, Position, ReadError, TopicPartition,
};

use super::fake::{Fake, TOPIC};
use super::{event, fill, next, position, until, value, write};

/// Deletes the first batch of a partition, and gives the new log start.
fn delete_first(fake: &Fake, partition: usize) -> u64 {
    fake.change(|state| {
        let partition = state.partition(partition);
        partition.log_start = partition.batches[1].0;
        partition.batches.remove(0);
        partition.log_start
    })
}

#[tokio::test(start_paused = true)]
async fn s18_deleted_offset_continues_at_the_log_start_or_stops_the_consumer() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    fill(&client, 0..50).await;
    fill(&client, 50..100).await;
    let log_start = delete_first(&fake, 0);
    let open = async |policy| {
        let consumer = client.consumer(TOPIC).start(Position::Offset(0));
        let consumer = consumer.until(Position::End).out_of_range(policy);
        consumer.open().await.unwrap()
    };
    let mut consumer = open(OutOfRange::Nearest).await;
    let partition = TopicPartition::from((TOPIC, 0));
    assert!(matches!(event(&mut consumer).await, Event::Assigned(_)));
    match event(&mut consumer).await {
        Event::OffsetReset {
            partition: at,
            from,
            to,
        } => assert_eq!((at, from, to), (partition, 0, log_start)),
        other => panic!("{other:?}"),
    }
    let offsets = consumer.map(|record| record.unwrap().offset);
    assert!(
        offsets
            .collect::<Vec<_>>()
            .await
            .into_iter()
            .eq(log_start..100)
    );

    let mut consumer = open(OutOfRange::Fail).await;
    let Some(Err(ReadError::Fatal(error))) = consumer.next().await else {
        panic!("it has to stop");
    };
    assert_eq!(
        (error.kind(), error.offset()),
        (ErrorKind::OutOfRange, Some(0))
    );
    let bounds = OffsetBounds {
        log_start_offset: log_start,
        high_watermark: 100,
    };
    assert_eq!(error.bounds(), Some(bounds));
    assert!(consumer.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn leader_that_refuses_the_offset_it_named_is_asked_until_it_makes_sense() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    // What it says is below its log start, and its log start beyond its end.
    fake.change(|state| state.partition(0).log_start = 10);
    let consumer = client.consumer(TOPIC).start(Position::Offset(0));
    let mut consumer = consumer.open().await.unwrap();
    until(&fake, "asked again", |state| {
        state.fetch.of_partition(0).len() >= 6
    })
    .await;
    fake.change(|state| state.partition(0).next_offset = 10);
    write(&client, 0, 7).await;
    let record = next(&mut consumer).await.unwrap();
    assert_eq!((record.offset, value(&record)), (10, 7));
}

#[tokio::test(start_paused = true)]
async fn s18_offset_beyond_the_end_continues_at_the_end() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    fill(&client, 0..10).await;
    for start in [11, 1000, u64::MAX] {
        let consumer = client.consumer(TOPIC).start(Position::Offset(start));
        let mut consumer = consumer.open().await.unwrap();
        assert!(matches!(event(&mut consumer).await, Event::Assigned(_)));
        assert!(matches!(
            event(&mut consumer).await,
            Event::OffsetReset { to: 10, .. }
        ));
        assert_eq!(position(&consumer.control(), 0), Some(10));
        let consumer = client.consumer(TOPIC).start(Position::Offset(start));
        let consumer = consumer.until(Position::End).open().await.unwrap();
        assert_eq!(consumer.count().await, 0, "{start}");
    }
    let consumer = client.consumer(TOPIC).start(Position::Offset(1000));
    let mut consumer = consumer.open().await.unwrap();
    until(&fake, "refused", |_| {
        position(&consumer.control(), 0) == Some(10)
    })
    .await;
    write(&client, 0, 10).await;
    assert_eq!(value(&next(&mut consumer).await.unwrap()), 10);
}
