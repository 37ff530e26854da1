//! A broker with many unanswered batches gets the next ones in turn.

#![allow(clippy::unwrap_used, reason = "test code")]

use std::time::Duration;

use futures::future::join_all;
use qute_client::{Producer, ProducerConfig, Record, Ticket};
use tokio::time::Instant;

use crate::fake::{Fake, Produce, TOPIC};

const PARTITIONS: u32 = 40;

async fn enqueue(producer: &Producer, partitions: std::ops::Range<u32>) -> Vec<Ticket> {
    let mut tickets = Vec::new();
    for partition in partitions {
        let record = Record::to(TOPIC).partition(partition).value("v");
        tickets.push(producer.enqueue(record).await.unwrap());
    }
    // Everything that can happen without time does.
    for _ in 0..1000 {
        tokio::task::yield_now().await;
    }
    tickets
}

/// A producer whose broker has not answered the batches of so many partitions, and never will.
async fn with_unanswered(partitions: u32) -> (Fake, Producer) {
    let fake = Fake::start(1, PARTITIONS as usize).await;
    let client = fake.client().await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for partition in 0..PARTITIONS {
        let record = Record::to(TOPIC).partition(partition).value("v");
        producer.send(record).await.unwrap();
    }
    fake.on_produce(|_, _| Produce::Swallow);
    drop(enqueue(&producer, 0..partitions).await);
    assert_eq!(fake.requests().len(), (PARTITIONS + partitions) as usize);
    fake.on_produce(|_, _| Produce::Serve);
    (fake, producer)
}

async fn written(tickets: Vec<Ticket>) {
    for written in join_all(tickets).await {
        written.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn broker_with_few_unanswered_batches_gets_the_next_at_once() {
    let (_fake, producer) = with_unanswered(7).await;
    let start = Instant::now();
    for partition in 20..PARTITIONS {
        written(enqueue(&producer, partition..partition + 1).await).await;
    }
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn batches_grow_until_their_turn_and_stuck_partitions_delay_others_once() {
    let (fake, producer) = with_unanswered(8).await;
    let (before, start) = (fake.requests().len(), Instant::now());
    let mut tickets = Vec::new();
    for _ in 0..3 {
        tickets.extend(enqueue(&producer, 20..26).await);
    }
    assert_eq!(fake.requests().len(), before);
    written(tickets).await;
    assert_eq!(fake.requests().len(), before + 6);
    assert!(start.elapsed() < Duration::from_millis(5));

    let start = Instant::now();
    written(enqueue(&producer, 20..26).await).await;
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn flush_does_not_wait_for_a_turn() {
    let (fake, producer) = with_unanswered(8).await;
    let tickets = enqueue(&producer, 20..21).await;
    let start = Instant::now();
    tokio::select! {
        _ = producer.flush() => panic!("eight batches have no answer"),
        () = written(tickets) => {}
    }
    assert_eq!(start.elapsed(), Duration::ZERO);
    assert_eq!(fake.values(20).len(), 2);
}
