//! The consumer against a scripted broker, by theme; here what it does anyway: read everything, once,
//! in order, whatever breaks.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::cast_possible_truncation,
    reason = "test code"
)]

use crate::fake;

mod bounds;
mod cancel;
mod control;
mod lost;
mod memory;
mod replicas;
mod timestamps;
mod topic;

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use fake::{Fake, TOPIC};
use futures::StreamExt;
use qute_client::{
    Client, ClientConfig, Consumer, ConsumerControl, Error, ErrorKind, Event, Position,
    ProducerConfig, Record, TopicPartition, Topics,
};

const LIMIT: Duration = Duration::from_secs(20);

/// Waits until the state is as it should be.
async fn until(fake: &Fake, what: &str, mut holds: impl FnMut(&mut fake::State) -> bool) {
    let waiting = async {
        while !holds(&mut fake.state.lock()) {
            fake::tick().await;
        }
    };
    let waited = tokio::time::timeout(LIMIT, waiting).await;
    waited.unwrap_or_else(|_| panic!("in vain: {what}"));
}

/// The next item, which has to come.
async fn next<S: futures::Stream + Unpin>(stream: &mut S) -> S::Item {
    let next = tokio::time::timeout(LIMIT, stream.next()).await;
    next.expect("an item in time").expect("an item")
}

/// Writes one record to a partition.
async fn write(client: &Client, partition: u32, value: impl ToString) {
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let record = Record::to(TOPIC).partition(partition);
    producer
        .send(record.value(value.to_string()))
        .await
        .unwrap();
}

fn value(record: &qute_client::ConsumedRecord) -> u32 {
    let value = record.value.as_deref().unwrap();
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

/// Writes values 0.. in small batches, by key over all partitions.
async fn fill(client: &Client, values: std::ops::Range<u32>) {
    let producer = client
        .producer(ProducerConfig::default().batch_bytes(1024))
        .unwrap();
    let mut tickets = Vec::new();
    for value in values {
        let record = Record::to(TOPIC)
            .key(format!("k{}", value % 10))
            .value(value.to_string());
        tickets.push(producer.enqueue(record).await.unwrap());
    }
    for ticket in tickets {
        ticket.await.unwrap();
    }
}

/// Reads to the end: values per partition, offsets checked to be without holes.
async fn read_all(mut consumer: Consumer) -> BTreeMap<u32, Vec<u32>> {
    let mut next: BTreeMap<u32, u64> = BTreeMap::new();
    let mut values: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    while let Some(record) = consumer.next().await {
        let record = record.unwrap();
        let expected = next.entry(record.partition).or_insert(record.offset);
        assert_eq!(record.offset, *expected, "partition {}", record.partition);
        *expected += 1;
        values
            .entry(record.partition)
            .or_default()
            .push(value(&record));
    }
    values
}

/// The position of a partition of the topic.
fn position(consumer: &ConsumerControl, partition: u32) -> Option<u64> {
    let partitions = consumer.partitions();
    let progress = partitions.get(&TopicPartition::from((TOPIC, partition)));
    progress.map(|progress| progress.position)
}

fn all(values: &BTreeMap<u32, Vec<u32>>) -> Vec<u32> {
    let mut all: Vec<u32> = values.values().flatten().copied().collect();
    all.sort_unstable();
    all
}

#[tokio::test(start_paused = true)]
async fn consumer_reads_everything_once_and_ends_at_the_end_seen_at_its_start() {
    let fake = Fake::start(1, 4).await;
    let client = fake.client().await;
    fill(&client, 0..1000).await;
    let consumer = client
        .consumer(TOPIC)
        .until(Position::End)
        .open()
        .await
        .unwrap();
    // Behind the end that it has seen.
    fill(&client, 1000..1100).await;
    let values = read_all(consumer).await;
    assert_eq!(all(&values), (0..1000).collect::<Vec<_>>());
    for of_partition in values.values() {
        for key in 0..10 {
            let of_key: Vec<_> = of_partition.iter().filter(|v| **v % 10 == key).collect();
            assert!(of_key.is_sorted());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn consumer_of_empty_partitions_ends_at_once() {
    let fake = Fake::start(1, 4).await;
    let client = fake.client().await;
    let consumer = client
        .consumer(TOPIC)
        .until(Position::End)
        .open()
        .await
        .unwrap();
    assert!(read_all(consumer).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn consumer_over_cut_streams_and_moving_leaders_neither_skips_nor_doubles() {
    let fake = Fake::start(3, 2).await;
    let client = fake.client().await;
    fill(&client, 0..2000).await;
    // Little credit: the streams stay busy while things happen.
    let consumer = client.consumer(TOPIC).buffer_bytes(1).until(Position::End);
    let mut consumer = consumer.open().await.unwrap();
    let mut next = BTreeMap::from([(0, 0), (1, 0)]);
    let mut seen = 0u64;
    while let Some(batch) = consumer.next_batch(100, Duration::ZERO).await {
        for record in batch.unwrap().iter() {
            assert_eq!(record.offset, next[&record.partition]);
            next.insert(record.partition, record.offset + 1);
        }
        seen += 1;
        match seen % 6 {
            2 => fake.change(|state| state.cut_fetch_after = Some(1)),
            4 => fake.set_leader(0, seen % 3 + 1, 5 + seen),
            5 => fake.set_leader(1, (seen + 1) % 3 + 1, 5 + seen),
            _ => {}
        }
    }
    assert_eq!(next.values().sum::<u64>(), 2000);
}

#[tokio::test(start_paused = true)]
async fn consumer_starts_where_it_is_told() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    fill(&client, 0..100).await;
    for (position, first) in [
        (Position::Start, 0),
        (Position::Offset(42), 42),
        (Position::Tail(10), 90),
        (Position::Tail(1000), 0),
        (Position::End, 100),
    ] {
        let consumer = client
            .consumer(TOPIC)
            .start(position)
            .until(Position::End)
            .open()
            .await
            .unwrap();
        let values = all(&read_all(consumer).await);
        assert_eq!(values, (first..100).collect::<Vec<_>>(), "{position:?}");
    }
    // Unbounded from the end: only what comes.
    let mut consumer = client
        .consumer(TOPIC)
        .start(Position::End)
        .open()
        .await
        .unwrap();
    fill(&client, 100..101).await;
    let record = consumer.next().await.unwrap().unwrap();
    assert_eq!(record.offset, 100);
}

#[tokio::test(start_paused = true)]
async fn consumer_of_chosen_partitions_reads_only_those() {
    let fake = Fake::start(1, 4).await;
    let client = fake.client().await;
    for partition in 0..4 {
        write(&client, partition, partition).await;
    }
    let consumer = client
        .consumer(Topics::partitions([(TOPIC, 1), (TOPIC, 3)]))
        .until(Position::End);
    let values = read_all(consumer.open().await.unwrap()).await;
    assert!(values.keys().eq(&[1, 3]));
    let refused = client.consumer((TOPIC, 4)).open().await.unwrap_err();
    assert_eq!(
        (refused.code(), refused.partition()),
        ("unknown_partition", Some(4))
    );
    let misplaced = client.consumer(TOPIC).start_at((TOPIC, 4), Position::End);
    assert_eq!(
        misplaced.open().await.unwrap_err().code(),
        "unknown_partition"
    );
    let refused = client.consumer([TOPIC, "nope"]).open().await.unwrap_err();
    assert_eq!(
        (refused.kind(), refused.topic()),
        (ErrorKind::NotFound, Some("nope"))
    );
}

#[tokio::test(start_paused = true)]
async fn consumer_of_several_topics_reads_them_all_over_one_stream() {
    let fake = Fake::start(1, 2).await;
    fake.add_topic("other", 3);
    let client = fake.client().await;
    fill(&client, 0..100).await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for partition in 0..3 {
        let record = Record::to("other").partition(partition);
        producer.send(record.value("7")).await.unwrap();
    }
    let matching = Topics::matching(|name| name == "other");
    for (topics, records) in [
        (Topics::from([TOPIC, "other"]), 103),
        (Topics::all(), 103),
        (matching, 3),
    ] {
        let consumer = client.consumer(topics.clone()).until(Position::End);
        let consumer = consumer.open().await.unwrap();
        assert_eq!(consumer.count().await, records, "{topics:?}");
        assert!(fake.state.lock().fetch.sessions <= 1);
    }
}

#[tokio::test(start_paused = true)]
async fn corrupt_batch_is_never_delivered_and_reported_once() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    fill(&client, 0..10).await;
    fake.change(|state| state.flip_bit_in_fetch = true);
    let mut consumer = client
        .consumer(TOPIC)
        .until(Position::End)
        .open()
        .await
        .unwrap();
    let (partition, error) = failure(&mut consumer).await;
    assert_eq!((partition.partition, error.code()), (0, "corrupt_batch"));
    assert_eq!(error.offset(), Some(0));
    fake.change(|state| state.flip_bit_in_fetch = false);
    assert_eq!(consumer.count().await, 10, "it was tried again");
}

/// Waits until a partition cannot be read.
async fn failure(consumer: &mut Consumer) -> (TopicPartition, Error) {
    loop {
        match event(consumer).await {
            Event::Failed(partition, error) => return (partition, error),
            Event::Assigned(_) => {}
            other => panic!("{other:?}"),
        }
    }
}

/// The next event, which has to come.
async fn event(consumer: &mut Consumer) -> Event {
    let event = tokio::time::timeout(LIMIT, consumer.next_event()).await;
    event.expect("an event in time").expect("an event").unwrap()
}

#[tokio::test(start_paused = true)]
async fn partition_without_a_leader_delays_only_itself() {
    let fake = Fake::start(2, 3).await;
    let config = ClientConfig::new(&fake.bootstrap()).unwrap();
    let client = Client::connect_with(config.call_timeout(Duration::from_millis(300)));
    let client = client.await.unwrap();
    fill(&client, 0..100).await;
    // Nobody knows where its leader is.
    fake.set_leader(1, 99, 6);
    for start in [
        Position::Start,
        Position::Tail(1000),
        Position::Time(UNIX_EPOCH),
    ] {
        let consumer = client.consumer(TOPIC).start(start).until(Position::End);
        let mut consumer = consumer.open().await.unwrap();
        let stored = fake.values(0).len() + fake.values(2).len();
        let (mut records, mut ended, mut failed) = (0, Vec::new(), None);
        while ended.len() < 2 || failed.is_none() {
            match event(&mut consumer).await {
                Event::Batch(batch) => records += batch.len(),
                Event::Ended(partition) => ended.push(partition.partition),
                Event::Failed(partition, error) => failed = Some((partition.partition, error)),
                _ => {}
            }
        }
        ended.sort_unstable();
        assert_eq!((records, ended), (stored, vec![0, 2]), "{start:?}");
        let (partition, error) = failed.unwrap();
        assert_eq!(partition, 1);
        assert!(error.is_retriable(), "{error}");
        // It is read once it has one.
        let epoch = 7 + fake.state.lock().cluster_index;
        fake.set_leader(1, 1, epoch);
        assert_eq!(consumer.count().await, 100 - stored, "{start:?}");
        fake.set_leader(1, 99, epoch + 1);
    }
}
