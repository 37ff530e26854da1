//! Where reading ends.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::{FutureExt, StreamExt};
use qute_client::{Client, ErrorKind, Position, ProducerConfig, Record, Topics};

use super::fake::{Fake, TOPIC};
use super::{all, fill, next, read_all, write};

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    now.as_millis() as u64
}

fn at(unix_ms: u64) -> Position {
    Position::Time(UNIX_EPOCH + Duration::from_millis(unix_ms))
}

#[tokio::test(start_paused = true)]
async fn bound_at_an_offset_waits_for_it_and_ends_before_it() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    fill(&client, 0..100).await;
    let consumer = client.consumer(TOPIC).until(Position::Offset(42));
    let values = read_all(consumer.open().await.unwrap()).await;
    assert_eq!(all(&values), (0..42).collect::<Vec<_>>());
    // Not written yet.
    let consumer = client.consumer(TOPIC).until(Position::Offset(101));
    let mut consumer = consumer.open().await.unwrap();
    for _ in 0..100 {
        next(&mut consumer).await.unwrap();
    }
    assert!(consumer.next().now_or_never().is_none());
    fill(&client, 100..110).await;
    assert_eq!(next(&mut consumer).await.unwrap().offset, 100);
    assert!(consumer.next().await.is_none());
    // Before its start.
    let consumer = client.consumer(TOPIC).start(Position::Offset(50));
    let consumer = consumer.until(Position::Offset(50)).open().await.unwrap();
    assert!(read_all(consumer).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn bound_in_time_ends_before_the_first_batch_of_that_time() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    for time_ms in [1000, 2000, 3000] {
        fake.state.lock().clock_ms = Some(time_ms);
        write(&client, 0, time_ms).await;
    }
    for (bound, expected) in [
        (at(0), &[][..]),
        (at(2000), &[1000]),
        (at(2001), &[1000, 2000]),
        // Passed, and nothing was written since.
        (at(4000), &[1000, 2000, 3000]),
    ] {
        let consumer = client.consumer(TOPIC).until(bound).open().await.unwrap();
        assert_eq!(all(&read_all(consumer).await), expected, "{bound:?}");
    }
    let consumer = client.consumer(TOPIC).start(at(2000));
    let consumer = consumer.until(at(3000)).open().await.unwrap();
    assert_eq!(all(&read_all(consumer).await), [2000]);
}

#[tokio::test(start_paused = true)]
async fn bound_in_the_future_ends_with_the_first_later_batch() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    let end_ms = now_ms() + 3_600_000;
    write(&client, 0, 1).await;
    let consumer = client.consumer(TOPIC).until(at(end_ms));
    let mut consumer = consumer.open().await.unwrap();
    next(&mut consumer).await.unwrap();
    fake.state.lock().clock_ms = Some(end_ms - 1);
    write(&client, 0, 2).await;
    next(&mut consumer).await.unwrap();
    assert!(consumer.next().now_or_never().is_none());
    fake.state.lock().clock_ms = Some(end_ms);
    write(&client, 0, 3).await;
    assert!(consumer.next().await.is_none());
    assert_eq!(super::position(&consumer.control(), 0), Some(2));
}

#[tokio::test(start_paused = true)]
async fn bound_in_the_future_ends_an_idle_partition_once_it_has_passed() {
    let fake = Fake::start(1, 2).await;
    let client = fake.client().await;
    write(&client, 0, 1).await;
    let consumer = client.consumer(TOPIC).until(at(now_ms() + 300));
    let consumer = consumer.open().await.unwrap();
    let read = tokio::time::timeout(Duration::from_secs(20), consumer.collect::<Vec<_>>());
    assert_eq!(read.await.expect("an end").len(), 1);
}

/// A client with a view from before a second topic and a second partition were made, each with one record.
async fn client_with_old_view(fake: &Fake) -> Client {
    fake.change(|state| state.metadata.watch_is_dead = true);
    let client = fake.client().await;
    drop(client.consumer(Topics::all()).open().await.unwrap());
    write(&client, 0, 0).await;
    fake.add_topic("late", 1);
    let other = fake.client().await;
    other.add_partitions(TOPIC, 2).await.unwrap();
    write(&other, 1, 1).await;
    let producer = other.producer(ProducerConfig::default()).unwrap();
    producer.send(Record::to("late").value("2")).await.unwrap();
    client
}

#[tokio::test(start_paused = true)]
async fn s28_read_to_the_end_includes_what_an_old_view_lacks() {
    for (topics, records) in [
        (Topics::all(), 3),
        (Topics::from(TOPIC), 2),
        (Topics::from((TOPIC, 1)), 1),
    ] {
        let fake = Fake::start(1, 1).await;
        let client = client_with_old_view(&fake).await;
        let consumer = client.consumer(topics.clone()).until(Position::End);
        let read: Vec<_> = consumer.open().await.unwrap().collect().await;
        assert_eq!(read.len(), records, "{topics:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn s28_start_at_the_end_applies_to_what_an_old_view_lacks() {
    let fake = Fake::start(1, 1).await;
    let client = client_with_old_view(&fake).await;
    let consumer = client.consumer(Topics::all()).start(Position::End);
    let mut consumer = consumer.open().await.unwrap();
    write(&fake.client().await, 1, 3).await;
    assert_eq!(super::value(&next(&mut consumer).await.unwrap()), 3);
}

#[tokio::test(start_paused = true)]
async fn read_to_the_end_goes_on_without_a_controller() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    write(&client, 0, 7).await;
    fake.change(|state| state.controller = 0);
    let consumer = client.consumer(TOPIC).until(Position::End);
    assert_eq!(all(&read_all(consumer.open().await.unwrap()).await), [7]);
}

#[tokio::test(start_paused = true)]
async fn s28_deleted_topic_that_an_old_view_has_is_not_found() {
    for is_bounded in [false, true] {
        let fake = Fake::start(1, 1).await;
        let client = client_with_old_view(&fake).await;
        fake.client().await.delete_topic(TOPIC).await.unwrap();
        let consumer = match is_bounded {
            true => client.consumer(TOPIC).until(Position::End),
            false => client.consumer(TOPIC).start(Position::End),
        };
        let error = consumer.open().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
    }
}
