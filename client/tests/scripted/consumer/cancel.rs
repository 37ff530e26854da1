//! Futures and polls dropped at any point lose nothing and leave nothing behind.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::StreamExt;
use qute_client::{ConsumedRecord, Error, Event, Position};

use super::fake::{Fake, TOPIC, tick};
use super::{fill, next, until};

/// Polls a future `polls` times, letting others run in between, then drops it. Gives what it gave.
async fn poll_times<F: Future>(future: F, polls: usize) -> Option<F::Output> {
    let mut future = pin!(future);
    for _ in 0..polls {
        let mut context = Context::from_waker(Waker::noop());
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return Some(output);
        }
        tokio::task::yield_now().await;
    }
    None
}

#[tokio::test(start_paused = true)]
async fn polls_dropped_after_any_number_lose_no_record() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    fill(&client, 0..600).await;
    let consumer = client.consumer(TOPIC).until(Position::End).buffer_bytes(1);
    let mut consumer = consumer.open().await.unwrap();
    let mut expected = 0;
    for polls in (0..5).cycle() {
        if polls == 3 && expected % 7 == 0 {
            fake.change(|state| state.fetch_cuts += 1);
        }
        match poll_times(consumer.next(), polls).await {
            None => tick().await,
            Some(None) => break,
            Some(Some(record)) => {
                assert_eq!(record.unwrap().offset, expected);
                expected += 1;
            }
        }
    }
    assert_eq!(expected, 600);
}

#[tokio::test(start_paused = true)]
async fn batches_and_events_dropped_after_any_number_of_polls_lose_no_record() {
    let fake = Fake::start(1, 2).await;
    let client = fake.client().await;
    fill(&client, 0..600).await;
    let consumer = client.consumer(TOPIC).until(Position::End).buffer_bytes(1);
    let mut consumer = consumer.open().await.unwrap();
    let mut next = BTreeMap::from([(0, 0), (1, 0)]);
    let mut take = |records: &[ConsumedRecord]| {
        for record in records {
            assert_eq!(record.offset, next[&record.partition]);
            next.insert(record.partition, record.offset + 1);
        }
        next.values().sum::<u64>()
    };
    for round in 0.. {
        let wait = Duration::from_secs(round % 2);
        let polls = round as usize % 5;
        // A batch that was being collected comes with whichever call is next.
        let done = match round % 3 {
            0 => poll_times(consumer.next_event(), polls)
                .await
                .map(|event| match event {
                    Some(Ok(Event::Batch(batch))) => take(&batch),
                    event => u64::from(event.is_none()) * 600,
                }),
            1 => poll_times(consumer.next_batch(50, wait), polls)
                .await
                .map(|batch| match batch {
                    Some(batch) => take(&batch.unwrap()),
                    None => 600,
                }),
            _ => poll_times(consumer.next(), polls)
                .await
                .map(|record| match record {
                    Some(record) => take(&[record.unwrap().split().0]),
                    None => 600,
                }),
        };
        if done == Some(600) {
            break;
        }
        tick().await;
    }
    assert_eq!(take(&[]), 600);
}

#[tokio::test(start_paused = true)]
async fn seek_takes_back_a_batch_that_was_being_collected() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    fill(&client, 0..100).await;
    let mut consumer = client.consumer(TOPIC).open().await.unwrap();
    let hour = Duration::from_secs(3600);
    while super::position(&consumer.control(), 0) < Some(100) {
        assert!(
            poll_times(consumer.next_batch(1000, hour), 3)
                .await
                .is_none()
        );
    }
    let control = consumer.control();
    control.seek(TOPIC, Position::Offset(40)).await.unwrap();
    assert_eq!(next(&mut consumer).await.unwrap().offset, 40);
}

#[tokio::test(start_paused = true)]
async fn open_dropped_after_any_number_of_polls_leaves_nothing_behind() {
    let fake = Fake::start(1, 4).await;
    let client = fake.client().await;
    fill(&client, 0..10).await;
    for polls in 0.. {
        let opening = client.consumer(TOPIC).until(Position::End).open();
        let opened = poll_times(opening, polls).await;
        match opened {
            None => until(&fake, "no stream", |state| state.fetch.sessions == 0).await,
            Some(consumer) => {
                assert_eq!(consumer.unwrap().count().await, 10);
                break;
            }
        }
    }
    until(&fake, "no stream", |state| state.fetch.sessions == 0).await;
}

#[tokio::test(start_paused = true)]
async fn seek_dropped_after_any_number_of_polls_has_taken_place_or_not() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    fill(&client, 0..100).await;
    for polls in 0.. {
        let consumer = client.consumer(TOPIC).until(Position::End);
        let mut consumer = consumer.open().await.unwrap();
        let control = consumer.control();
        for expected in 0..10 {
            assert_eq!(next(&mut consumer).await.unwrap().offset, expected);
        }
        let sought = poll_times(control.seek(TOPIC, Position::Tail(5)), polls).await;
        let first = next(&mut consumer).await.unwrap().offset;
        if sought.is_some() {
            assert_eq!(first, 95);
            assert_eq!(consumer.count().await, 4);
            break;
        }
        assert_eq!(first, 10, "after {polls} polls");
        assert_eq!(consumer.count().await, 89);
    }
}

#[test]
fn consumer_whose_runtime_is_gone_says_so_and_ends() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut consumer = runtime.block_on(async {
        let fake = Fake::start(1, 1).await;
        let client = fake.client().await;
        fill(&client, 0..10).await;
        client.consumer(TOPIC).open().await.unwrap()
    });
    drop(runtime);
    futures::executor::block_on(async move {
        let mut last = None;
        while let Some(item) = consumer.next().await {
            last = Some(item);
        }
        let error = Error::from(last.unwrap().unwrap_err());
        assert_eq!(error.code(), "closed");
        assert!(error.message().contains("runtime"), "{error}");
    });
}

#[test]
fn handles_go_where_the_program_wants_them() {
    fn checked<T: Send + Sync + 'static>() {}
    checked::<qute_client::Consumer>();
    checked::<qute_client::Delivery>();
    checked::<qute_client::Batch>();
    checked::<qute_client::ConsumerControl>();
    checked::<qute_client::ConsumerBuilder>();
    checked::<qute_client::Event>();
    checked::<qute_client::ReadError>();
    fn cheap<T: Clone>() {}
    cheap::<qute_client::ConsumerControl>();
}
