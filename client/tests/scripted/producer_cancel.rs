//! Every public future of the producer, dropped after k polls for each k until it completes: what
//! was accepted is delivered once and in order, sequences have no hole, and the buffer is whole.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::cast_possible_truncation,
    reason = "test code"
)]

use crate::fake;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use fake::{Fake, TOPIC, outcome};
use qute_client::{Client, ClientConfig, Producer, ProducerConfig, Record, TopicTemplate};

const BUFFER: usize = 8 << 20;
/// No call takes more polls.
const POLLS_MAX: usize = 500;

/// Polls a future at most so often; `None`: dropped before it was complete.
async fn polled<F: Future>(future: F, polls: usize) -> Option<F::Output> {
    let mut future = pin!(future);
    let mut left = polls;
    poll_fn(|cx| {
        if left == 0 {
            return Poll::Ready(None);
        }
        left -= 1;
        match future.as_mut().poll(cx) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending if left == 0 => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

fn config() -> ProducerConfig {
    ProducerConfig::default()
        .buffer_bytes(BUFFER)
        .create_topics(TopicTemplate::default())
}

fn record(value: &str) -> Record {
    Record::to(TOPIC).key("k").value(value.to_owned())
}

/// A client that has not connected yet: its first call has everything to wait for.
fn unconnected(fake: &Fake) -> Client {
    Client::lazy(ClientConfig::new(&fake.bootstrap()).unwrap()).unwrap()
}

/// Nothing is lost, doubled, leaked or out of sequence. `certain` were accepted for sure.
async fn check(
    fake: &Fake,
    (client, producer): (&Client, &Producer),
    topic: &str,
    certain: &[&str],
) {
    let last = Record::to(topic).key("k").value("last");
    producer.send(last).await.expect("no hole in the sequence");
    producer.flush().await.unwrap();
    let values = fake.values_of(topic, 0);
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for value in &values {
        *counts.entry(value).or_default() += 1;
    }
    assert!(counts.values().all(|&count| count == 1), "{values:?}");
    for value in certain {
        assert!(counts.contains_key(value), "{value} is lost: {values:?}");
    }
    let epochs = fake.requests().iter().all(|&(_, epoch, _)| epoch == 0);
    assert!(epochs, "no sequence was given up");
    let stats = client.stats();
    assert_eq!(stats.records_acked, values.len() as u64);
    assert_eq!(stats.buffer_bytes, 0, "the buffer is whole");
}

#[tokio::test(start_paused = true)]
async fn send_and_enqueue_dropped_after_any_poll_lose_nothing() {
    for send in [true, false] {
        for polls in 1.. {
            let fake = Fake::start(1, 1).await;
            let client = unconnected(&fake);
            let producer = client.producer(config()).unwrap();
            let done = if send {
                polled(producer.send(record("a")), polls).await.map(drop)
            } else {
                let enqueued = polled(producer.enqueue(record("a")), polls).await;
                enqueued.map(|ticket| drop(ticket.unwrap()))
            };
            let certain: &[&str] = if done.is_some() { &["a"] } else { &[] };
            check(&fake, (&client, &producer), TOPIC, certain).await;
            if done.is_some() {
                assert!(polls > 1, "it had something to wait for");
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn calls_dropped_again_and_again_on_one_producer_keep_the_order() {
    for send in [true, false] {
        let fake = Fake::start(1, 1).await;
        let client = fake.client().await;
        let producer = client.producer(ProducerConfig::default()).unwrap();
        let mut certain = Vec::new();
        // In the second round, the producer knows its topic.
        for round in 0..2 {
            for polls in 0.. {
                assert!(polls < POLLS_MAX);
                let value = format!("{round} {polls:03}");
                let write = async {
                    if send {
                        producer.send(record(&value)).await.unwrap();
                    } else {
                        drop(producer.enqueue(record(&value)).await.unwrap());
                    }
                };
                if polled(write, polls).await.is_some() {
                    certain.push(value);
                    break;
                }
            }
        }
        for polls in 0.. {
            assert!(polls < POLLS_MAX);
            if let Some(flushed) = polled(producer.flush(), polls).await {
                flushed.unwrap();
                break;
            }
        }
        let mut ticket = producer.enqueue(record("awaited")).await.unwrap();
        for polls in 0.. {
            assert!(polls < POLLS_MAX);
            if let Some(written) = polled(&mut ticket, polls).await {
                assert_eq!(written.unwrap().partition, 0);
                break;
            }
        }
        let certain = [certain[0].as_str(), certain[1].as_str(), "awaited"];
        check(&fake, (&client, &producer), TOPIC, &certain).await;
        let values = fake.values(0);
        assert!(values.is_sorted(), "{values:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn enqueue_to_a_missing_topic_dropped_after_any_poll_creates_it_once() {
    for polls in 1.. {
        let fake = Fake::start(1, 1).await;
        let client = unconnected(&fake);
        let producer = client.producer(config()).unwrap();
        let record = Record::to("new").key("k").value("a");
        let done = polled(producer.enqueue(record), polls).await;
        let certain: &[&str] = if done.is_some() { &["a"] } else { &[] };
        check(&fake, (&client, &producer), "new", certain).await;
        assert_eq!(fake.state.lock().creates, 1);
        if done.is_some() {
            break;
        }
    }
}

/// A producer whose partition has no space for another record of that size, nor a leader.
async fn full(fake: &Fake) -> (Client, Producer, usize) {
    fake.set_leader(0, 0, 0);
    let client = fake.client().await;
    let producer = client.producer(config()).unwrap();
    let mut taken = 0;
    while let Ok(ticket) =
        tokio::time::timeout(Duration::from_millis(20), producer.enqueue(big(taken))).await
    {
        drop(ticket.unwrap());
        taken += 1;
    }
    (client, producer, taken)
}

fn big(number: usize) -> Record {
    let mut value = format!("{number} ");
    value.extend(std::iter::repeat_n('x', 900 * 1024));
    Record::to(TOPIC).key("k").value(value)
}

#[tokio::test(start_paused = true)]
async fn enqueue_that_waits_for_space_dropped_after_any_poll_leaks_none() {
    for polls in 1..4 {
        let fake = Fake::start(1, 1).await;
        fake.change(|state| state.partition(0).leader = (0, 0));
        let (client, producer, taken) = full(&fake).await;
        assert!(
            polled(producer.enqueue(big(99)), polls.min(1))
                .await
                .is_none()
        );
        // One that has its turn, and goes away before it takes it.
        let mut granted = Box::pin(producer.enqueue(big(98)));
        assert!(polled(&mut granted, 1).await.is_none());
        fake.set_leader(0, 1, 6);
        producer.flush().await.unwrap();
        if polls > 1 {
            drop(granted);
        } else {
            drop(granted.await.unwrap());
        }
        check(&fake, (&client, &producer), TOPIC, &[]).await;
        let stored = fake.values(0).len();
        assert_eq!(stored, taken + 1 + usize::from(polls == 1));
    }
}

#[tokio::test(start_paused = true)]
async fn flush_dropped_after_any_poll_loses_nothing() {
    for polls in 1.. {
        let fake = Fake::start(1, 1).await;
        let client = unconnected(&fake);
        let lingering = config().linger(Duration::from_secs(60));
        let producer = client.producer(lingering).unwrap();
        drop(producer.enqueue(record("a")).await.unwrap());
        drop(producer.enqueue(record("b")).await.unwrap());
        let done = polled(producer.flush(), polls).await;
        if done.is_some() {
            assert_eq!(fake.values(0), ["a", "b"]);
        }
        tokio::join!(
            check(&fake, (&client, &producer), TOPIC, &["a", "b"]),
            async {
                // What `check` sends lingers, too.
                fake.wait_for(|_| client.stats().buffer_bytes > 0).await;
                producer.flush().await.unwrap();
            }
        );
        if let Some(flushed) = done {
            flushed.unwrap();
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn close_dropped_after_any_poll_still_delivers_what_is_in() {
    for polls in 0.. {
        assert!(polls < POLLS_MAX);
        let fake = Fake::start(1, 1).await;
        let client = fake.client().await;
        let producer = client.producer(config()).unwrap();
        let tickets = [
            producer.enqueue(record("a")).await.unwrap(),
            producer.enqueue(record("b")).await.unwrap(),
        ];
        let done = polled(producer.close(Duration::from_secs(30)), polls).await;
        if polls > 0 {
            let refused = producer.enqueue(record("c")).await.unwrap_err();
            assert_eq!(refused.cause().code(), "closed");
        }
        for ticket in tickets {
            ticket.await.unwrap();
        }
        assert_eq!(fake.values(0), ["a", "b"]);
        let next = client.producer(config()).unwrap();
        assert_eq!(next.send(record("d")).await.unwrap().offset, Some(2));
        if let Some(closed) = done {
            closed.unwrap();
            break;
        }
    }
}

#[test]
fn s12_producer_whose_runtime_is_gone_says_so_and_sends_nothing_anew() {
    let runtime = || tokio::runtime::Runtime::new().unwrap();
    let (main, first) = (runtime(), runtime());
    let fake = main.block_on(Fake::start(1, 2));
    let to = |partition| Record::to(TOPIC).partition(partition).value("x");
    let producer = first.block_on(async {
        let client = fake.client().await;
        let producer = client.producer(ProducerConfig::default()).unwrap();
        producer.send(to(0)).await.unwrap();
        producer
    });
    drop(first);
    main.block_on(async {
        // One that was written to, and one that was not.
        for partition in [0, 1] {
            let error = producer.send(to(partition)).await.unwrap_err();
            assert_eq!(outcome(&error), ("closed", false));
            assert!(error.to_string().contains("runtime"), "{error}");
        }
    });
    assert_eq!(fake.values(0), ["x"]);
}
