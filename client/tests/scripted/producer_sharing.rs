//! Many producers of one client share their streams, and each keeps its order, its results and its own end.

use std::time::Duration;

use futures::future::join_all;
use qute_client::{Client, Producer, ProducerConfig, Record};
use qute_proto::v1::ErrorCode;
use tokio::time::{Instant, timeout};

use crate::fake::{Fake, Produce, TOPIC, error, outcome, tick};

const SECOND: Duration = Duration::from_secs(1);

/// The first two have streams of their own.
fn producers<const N: usize>(client: &Client) -> [Producer; N] {
    std::array::from_fn(|_| client.producer(ProducerConfig::default()).unwrap())
}

fn record(partition: u32, value: impl Into<String>) -> Record {
    Record::to(TOPIC).partition(partition).value(value.into())
}

fn large() -> String {
    "x".repeat(20_000)
}

/// Sends a record that the broker treats in this way.
async fn provoke(fake: &Fake, producer: &Producer, fault: fn() -> Produce) -> qute_client::Ticket {
    fake.on_produce(move |_, _| fault());
    let ticket = producer.enqueue(record(0, "provoked")).await.unwrap();
    tick().await;
    fake.on_produce(|_, _| Produce::Serve);
    ticket
}

#[tokio::test(start_paused = true)]
async fn only_later_producers_with_few_small_batches_share_a_stream() {
    let fake = Fake::start(1, 8).await;
    let [first, _second, frozen, light, bulky, wide] = producers(&fake.client().await);
    for written in join_all((0..8).map(|it| wide.send(record(it, "w")))).await {
        written.unwrap();
    }
    for _ in 0..20 {
        light.send(record(1, "l")).await.unwrap();
    }
    let _unanswered = provoke(&fake, &frozen, || Produce::Freeze).await;
    let began = Instant::now();
    first.send(record(1, "f")).await.unwrap();
    bulky.send(record(1, large())).await.unwrap();
    wide.send(record(1, "w")).await.unwrap();
    assert_eq!(began.elapsed().as_secs(), 0);
    light.send(record(1, "l")).await.unwrap();
    assert_eq!(began.elapsed().as_secs(), 1, "it shares, until the silence");
}

#[tokio::test(start_paused = true)]
async fn producer_shares_again_a_minute_after_its_large_batch() {
    let fake = Fake::start(1, 2).await;
    let [_first, _second, frozen, producer] = producers(&fake.client().await);
    producer.send(record(1, large())).await.unwrap();
    tokio::time::sleep(61 * SECOND).await;
    let ticket = provoke(&fake, &frozen, || Produce::Freeze).await;
    assert!(
        timeout(SECOND / 2, producer.send(record(1, "l")))
            .await
            .is_err()
    );
    ticket.await.unwrap();
    producer.flush().await.unwrap();
    assert_eq!((fake.values(0).len(), fake.values(1).len()), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn batches_that_were_given_up_do_not_clog_the_shared_stream() {
    let fake = Fake::start(1, 2).await;
    let client = fake.client().await;
    let [_first, _second, other] = producers(&client);
    other.send(record(1, "before")).await.unwrap();
    let hasty = client
        .producer(ProducerConfig::default().delivery_timeout(SECOND / 2))
        .unwrap();
    let ticket = provoke(&fake, &hasty, || Produce::Freeze).await;
    assert!(outcome(&ticket.await.unwrap_err()).1);
    timeout(SECOND / 10, other.send(record(1, "after")))
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn large_batch_does_not_overtake_one_on_the_shared_stream_nor_hold_up_other_partitions() {
    let fake = Fake::start(2, 2).await;
    let [_first, _second, producer] = producers(&fake.client().await);
    let _unanswered = provoke(&fake, &producer, || Produce::Swallow).await;
    let ticket = producer.enqueue(record(0, large())).await.unwrap();
    tokio::time::sleep(SECOND / 2).await;
    assert_eq!(fake.requests().len(), 1);
    producer.send(record(1, "other")).await.unwrap();
    fake.set_leader(0, 2, 6);
    ticket.await.unwrap();
    assert_eq!(fake.values(0), ["provoked".to_owned(), large()]);
}

#[tokio::test(start_paused = true)]
async fn close_and_refusal_of_one_producer_cost_the_others_nothing() {
    let fake = Fake::start(2, 1).await;
    let [_first, _second, closed, refused, other] = producers(&fake.client().await);
    let lost = provoke(&fake, &closed, || Produce::Swallow).await;
    let kept = provoke(&fake, &other, || Produce::Swallow).await;
    let _ = closed.close(SECOND / 2).await;
    let lost = timeout(Duration::ZERO, lost).await.unwrap();
    assert_eq!(outcome(&lost.unwrap_err()), ("closed", true));
    let denied = provoke(&fake, &refused, || {
        Produce::Refuse(error(ErrorCode::Denied))
    })
    .await;
    assert_eq!(outcome(&denied.await.unwrap_err()), ("denied", false));
    assert_eq!(fake.requests().len(), 3, "no stream has ended");
    fake.set_leader(0, 2, 6);
    assert_eq!(kept.await.unwrap().offset, Some(0));
}

#[tokio::test(start_paused = true)]
async fn producers_keep_their_order_through_cuts_refusals_and_leaving() {
    let fake = Fake::start(1, 1).await;
    let mut count = 0;
    fake.on_produce(move |_, _| {
        count += 1;
        match count % 211 {
            50 => Produce::ServeThenCut,
            150 => Produce::Refuse(error(ErrorCode::NotReady)),
            _ => Produce::Serve,
        }
    });
    // More than one pool.
    let producers: [_; 270] = producers(&fake.client().await);
    join_all(
        producers
            .iter()
            .enumerate()
            .map(async |(writer, producer)| {
                for number in 0..4 {
                    let filler = if writer % 20 == number {
                        large()
                    } else {
                        String::new()
                    };
                    let value = format!("{writer:03} {number} {filler}");
                    drop(producer.enqueue(record(0, value)).await.unwrap());
                    tick().await;
                }
                producer.close(30 * SECOND).await.unwrap();
            }),
    )
    .await;
    let mut stored = vec![String::new(); producers.len()];
    for value in fake.values(0) {
        stored[value[..3].parse::<usize>().unwrap()] += &value[4..5];
    }
    assert_eq!(stored, ["0123"; 270]);
}
