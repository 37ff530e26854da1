//! What a consumer holds in memory, as its credit counts it.

use std::time::Duration;

use futures::{FutureExt, StreamExt};

use crate::partitions::credit::HeldBytes;
use crate::testing::fake::{Fake, TOPIC, tick};
use crate::{Consumer, Position, ProducerConfig, Record};

const BATCH_BYTES: usize = 64 * 1024;
const BUFFER_BYTES: i64 = 2 * 1024 * 1024;

/// A consumer that has read the first of 64 records, each in a batch of its own.
async fn consumer_with_a_full_buffer(fake: &Fake) -> Consumer {
    let client = fake.client().await;
    let config = ProducerConfig::default().batch_bytes(BATCH_BYTES);
    let producer = client.producer(config).unwrap();
    for _ in 0..64 {
        let record = Record::to(TOPIC).value(vec![7; BATCH_BYTES]);
        drop(producer.enqueue(record).await.unwrap());
    }
    producer.flush().await.unwrap();
    let consumer = client.consumer(TOPIC).until(Position::End);
    let consumer = consumer.buffer_bytes(usize::try_from(BUFFER_BYTES).unwrap());
    let mut consumer = consumer.open().await.unwrap();
    consumer.next().await.unwrap().unwrap();
    until(|| consumer.partitions.credit.held().wire > BUFFER_BYTES - 128 * 1024).await;
    consumer
}

async fn until(mut holds: impl FnMut() -> bool) {
    let waiting = async {
        while !holds() {
            tick().await;
        }
    };
    let limit = Duration::from_secs(20);
    tokio::time::timeout(limit, waiting)
        .await
        .expect("it holds in time");
}

#[tokio::test(start_paused = true)]
async fn paused_partition_keeps_a_bounded_part_of_what_was_fetched() {
    let fake = Fake::start(1, 1).await;
    let mut consumer = consumer_with_a_full_buffer(&fake).await;
    let control = consumer.control();
    control.pause(TOPIC);
    assert!(consumer.next().now_or_never().is_none());
    until(|| consumer.partitions.credit.held().wire <= BUFFER_BYTES / 4).await;
    control.resume(TOPIC);
    assert_eq!(consumer.count().await, 63);
}

#[tokio::test(start_paused = true)]
async fn dropped_consumer_leaves_no_stream_and_no_memory_behind() {
    let fake = Fake::start(1, 1).await;
    let consumer = consumer_with_a_full_buffer(&fake).await;
    let partitions = std::sync::Arc::clone(&consumer.partitions);
    drop(consumer);
    until(|| fake.state.lock().fetch.sessions == 0).await;
    until(|| partitions.credit.held() == HeldBytes::default()).await;
}

#[tokio::test(start_paused = true)]
async fn returned_records_do_not_hold_the_credit_of_their_messages() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let consumer = client.consumer(TOPIC).group("g");
    let mut consumer = consumer.buffer_bytes(8 * BATCH_BYTES).open().await.unwrap();
    for _ in 0..64 {
        for bytes in [1, BATCH_BYTES] {
            let record = Record::to(TOPIC).value(vec![7; bytes]);
            drop(producer.enqueue(record).await.unwrap());
        }
        producer.flush().await.unwrap();
        let small = tokio::time::timeout(Duration::from_secs(20), consumer.next()).await;
        let small = small.expect("fetching continues").unwrap().unwrap();
        small.retry_after(Duration::from_secs(3600));
        assert!(consumer.next().await.unwrap().unwrap().ack());
    }
}

#[tokio::test(start_paused = true)]
async fn collected_records_below_the_end_of_a_shortened_log_are_delivered() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for _ in 0..10 {
        drop(producer.enqueue(Record::to(TOPIC)).await.unwrap());
    }
    producer.flush().await.unwrap();
    for builder in [client.consumer(TOPIC), client.consumer(TOPIC).group("g")] {
        let mut consumer = builder.open().await.unwrap();
        let wait = Duration::from_secs(10);
        assert!(
            tokio::time::timeout(wait / 2, consumer.next_batch(100, wait))
                .await
                .is_err()
        );
        let id = consumer.partitions.selected(|_| true).await.unwrap()[0].0;
        consumer.partitions.out_of_range(id, 0, 0, 4);
        let batch = tokio::time::timeout(wait, consumer.next_batch(100, wait)).await;
        let batch = batch.expect("records are left").unwrap().unwrap();
        assert_eq!(
            Vec::from_iter(batch.iter().map(|it| it.offset)),
            [0, 1, 2, 3]
        );
        assert!(batch.ack());
    }
}

#[tokio::test(start_paused = true)]
async fn batch_that_fills_the_buffer_waits_for_no_more_records() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for _ in 0..64 {
        let record = Record::to(TOPIC).value(vec![7; BATCH_BYTES]);
        producer.send(record).await.unwrap();
    }
    let consumer = client.consumer(TOPIC).group("g");
    let mut consumer = consumer.buffer_bytes(8 * BATCH_BYTES).open().await.unwrap();
    let wait = Duration::from_secs(60);
    for _ in 0..2 {
        let batch = tokio::time::timeout(wait / 2, consumer.next_batch(64, wait)).await;
        let batch = batch.expect("nothing more can come").unwrap().unwrap();
        assert!((4..64).contains(&batch.len()), "{}", batch.len());
        assert!(batch.ack());
    }
}
