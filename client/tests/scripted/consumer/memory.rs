//! A consumer's memory is bounded, however slow the program, however often streams break,
//! and however well batches are compressed.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use qute_client::{Client, Compression, Event, Position, ProducerConfig, Record, TopicId, Topics};
use qute_proto::batch::{BatchBuilder, ProducerStamp, RecordRef};
use qute_proto::ids::ProducerId;

use super::fake::{Fake, Partition, TOPIC, tick};
use super::{next, until};

/// Writes 400 records of 10 kB in batches of 64 KiB.
async fn fill_with_big_records(client: &Client) {
    let producer = client
        .producer(ProducerConfig::default().batch_bytes(64 * 1024))
        .unwrap();
    for _ in 0..400 {
        drop(
            producer
                .enqueue(Record::to(TOPIC).value(vec![1u8; 10_000]))
                .await
                .unwrap(),
        );
    }
    producer.flush().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn consumer_that_takes_nothing_holds_no_more_however_often_streams_break() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    fill_with_big_records(&client).await;
    let consumer = client
        .consumer(TOPIC)
        .buffer_bytes(300_000)
        .until(Position::End);
    let consumer = consumer.open().await.unwrap();
    for cuts in 1..=5 {
        let served = async {
            while fake.state.lock().served_subscriptions < cuts {
                tick().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), served)
            .await
            .expect("subscribed again");
        fake.change(|state| state.fetch_cuts += 1);
    }
    let held = fake.state.lock().fetched_bytes;
    assert!(held < 300_000 + 2 * 64 * 1024, "{held}");
    assert_eq!(consumer.collect::<Vec<_>>().await.len(), 400);
}

const DECOMPRESSED: usize = 4 * 1024 * 1024 - 4096;

/// A batch of almost 4 MiB that is about `compressed` bytes on the wire.
fn tight_batch(compressed: usize) -> Bytes {
    let mut builder = BatchBuilder::new(usize::MAX);
    let mut value = vec![0; DECOMPRESSED / 4];
    let mut state = 1u64;
    for byte in &mut value[..compressed] {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        *byte = (state >> 56) as u8;
    }
    for _ in 0..4 {
        let record = RecordRef {
            timestamp_ms: 1,
            key: None,
            value: Some(&value),
            headers: &[],
        };
        builder.push(&record).unwrap();
        value.fill(0);
    }
    let batch = builder.finish(Compression::Zstd).unwrap();
    let stamp = ProducerStamp {
        producer_id: ProducerId(0),
        epoch: 0,
        base_sequence: 0,
    };
    let batch = batch.seal(stamp);
    assert!(batch.len() < compressed + 4096, "{}", batch.len());
    batch
}

#[tokio::test(start_paused = true)]
async fn memory_is_bounded_by_credit() {
    let fake = Fake::start(1, 2).await;
    let client = fake.client().await;
    fill_with_big_records(&client).await;
    let consumer = client.consumer(TOPIC).buffer_bytes(300_000);
    let mut consumer = consumer.until(Position::End).open().await.unwrap();
    let mut records = 0;
    while let Some(batch) = consumer.next_batch(1000, Duration::ZERO).await {
        records += batch.unwrap().len();
    }
    assert_eq!(records, 400);
    let overdraft = fake.state.lock().fetch_overdraft;
    assert!(overdraft < 64 * 1024, "one batch at most: {overdraft}");
}

#[tokio::test(start_paused = true)]
async fn buffer_counts_batches_as_they_will_be_once_decompressed() {
    const PARTITIONS: usize = 8;
    const BATCHES: usize = PARTITIONS * 8;
    let fake = Fake::start(1, PARTITIONS).await;
    let batch = tight_batch(16 * 1024);
    fake.change(|state| {
        for number in 0..BATCHES {
            state.partition(number % PARTITIONS).push(batch.clone());
        }
    });
    let client = fake.client().await;
    let buffer_bytes = 2 * DECOMPRESSED;
    let consumer = client
        .consumer(TOPIC)
        .buffer_bytes(buffer_bytes)
        .until(Position::End);
    let mut consumer = consumer.open().await.unwrap();
    // What the first credit brings (256 KiB), before it is known how tight the batches are.
    let first = 256 * 1024 / batch.len() + 1;
    for records in 1..=BATCHES * 4 {
        next(&mut consumer).await.unwrap();
        // Whatever could come meanwhile has come.
        tick().await;
        let taken = records.div_ceil(4);
        let fetched = fake.state.lock().fetched_bytes / batch.len();
        // The batch in hand counts as well.
        assert!(fetched <= first.max(taken + 3), "{fetched} at {taken}");
    }
    assert!(consumer.next().await.is_none());
}

/// However many topics there are, one stream for each broker serves them all.
#[tokio::test(start_paused = true)]
async fn memory_holds_for_many_topics_on_3_brokers() {
    const BUFFER: usize = 1024 * 1024;
    const STREAM: usize = 256 * 1024;
    // At either size, one batch of each topic is more than twice the limit.
    let is_full = std::env::var_os("TEST_QUTE_FULL").is_some_and(|value| value == "1");
    let topics: usize = if is_full { 500 } else { 150 };
    let fake = Fake::start(3, 1).await;
    let client = fake.client().await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let record = Record::to(TOPIC).value(vec![1; 32 * 1024]);
    producer.send(record).await.unwrap();
    let batch = fake.state.lock().partition(0).batches[0].1.clone();
    fake.change(|state| {
        state.cluster_index += 1;
        for number in 0..topics as u64 {
            let mut partition = Partition {
                leader: (number % 3 + 1, 5),
                ..Partition::default()
            };
            (0..2).for_each(|_| partition.push(batch.clone()));
            let topic = (TopicId::random(), vec![partition]);
            state.topics.insert(format!("many-{number}"), topic);
        }
    });
    let index = fake.state.lock().cluster_index;
    client.wait_for_index(index).await.unwrap();
    let many = Topics::matching(|name| name.starts_with("many-"));
    let consumer = client.consumer(many).buffer_bytes(BUFFER);
    let mut consumer = consumer.until(Position::End).open().await.unwrap();
    let (mut read, mut most) = (0, 0);
    while let Some(record) = consumer.next().await {
        record.unwrap();
        read += 1;
        // Slow: whatever could come meanwhile has come.
        tick().await;
        let state = fake.state.lock();
        assert!(state.fetch.sessions <= 3);
        let held = state.fetched_bytes.saturating_sub(read * batch.len());
        most = held.max(most);
    }
    assert_eq!(read, topics * 2);
    let limit = BUFFER + 3 * (STREAM + batch.len()) + batch.len();
    assert!(most <= limit, "{most} of {limit}");
}

#[tokio::test(start_paused = true)]
async fn lag_is_known_without_credit_and_leaves_the_credit_as_it_was() {
    const PARTITIONS: usize = 8;
    let fake = Fake::start(1, PARTITIONS).await;
    let batch = tight_batch(16 * 1024);
    let write = |rounds: usize| {
        for number in 0..rounds * PARTITIONS {
            let batch = batch.clone();
            fake.change(|state| state.partition(number % PARTITIONS).push(batch));
        }
    };
    write(4);
    let client = fake.client().await;
    let consumer = client.consumer(TOPIC).buffer_bytes(2 * DECOMPRESSED);
    let mut consumer = consumer.open().await.unwrap();
    let control = consumer.control();
    next(&mut consumer).await.unwrap();
    write(16);
    let all = PARTITIONS as u64 * 20 * 4;
    let lag = || {
        let partitions = control.partitions().into_values();
        partitions.map(|partition| partition.lag).sum::<u64>()
    };
    until(&fake, "the lag is known", |_| lag() == all - 1).await;
    let first = 256 * 1024 / batch.len() + 1;
    for records in 2..=all as usize {
        next(&mut consumer).await.unwrap();
        tick().await;
        let fetched = fake.state.lock().fetched_bytes / batch.len();
        let most = first.max(records.div_ceil(4) + 3);
        assert!(fetched <= most, "{fetched} at {records}");
    }
}

#[tokio::test(start_paused = true)]
async fn batch_larger_than_the_prefetch_is_read_all_the_same() {
    let fake = Fake::start(1, 2).await;
    let batch = tight_batch(0);
    fake.change(|state| {
        for partition in [0, 0, 0, 1] {
            state.partition(partition).push(batch.clone());
        }
    });
    let client = fake.client().await;
    let consumer = client.consumer(TOPIC).buffer_bytes(1).until(Position::End);
    let consumer = consumer.open().await.unwrap();
    assert_eq!(consumer.count().await, 16);
}

#[tokio::test(start_paused = true)]
async fn consumer_at_its_end_leaves_no_stream_behind_while_it_is_kept() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    fill_with_big_records(&client).await;
    let mut consumer = client
        .consumer(TOPIC)
        .until(Position::End)
        .open()
        .await
        .unwrap();
    while let Some(record) = consumer.next().await {
        record.unwrap();
    }
    until(&fake, "no stream", |state| state.fetch.sessions == 0).await;
    assert!(consumer.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn batch_of_very_many_records_comes_in_pieces() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    let config = ProducerConfig::default()
        .batch_bytes(1024 * 1024)
        .linger(Duration::from_secs(5));
    let producer = client.producer(config).unwrap();
    for _ in 0..40_000 {
        drop(producer.enqueue(Record::to(TOPIC)).await.unwrap());
    }
    producer.flush().await.unwrap();
    let consumer = client.consumer(TOPIC).until(Position::End);
    let mut consumer = consumer.open().await.unwrap();
    let mut records = 0;
    while let Some(event) = consumer.next_event().await {
        if let Event::Batch(batch) = event.unwrap() {
            assert!(batch.len() <= 16 * 1024);
            records += batch.len();
        }
    }
    assert_eq!(records, 40_000);
}
