//! Runs against a cluster in memory, with a stopped clock.

mod limits;

use std::future::pending;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinHandle;

use super::*;
use crate::record::Record;
use crate::testing::Cluster;
use crate::{ConsumerBuilder, ErrorKind, Failure, Interceptor, Position, Received, RecordHeader};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);
const TOPIC: &str = "orders";
const GROUP: &str = "workers";
const DEAD: &str = "orders-failed";

/// One partition, with a record for each pair of key and value.
async fn cluster(records: &[(&str, &str)]) -> (Cluster, Client) {
    let cluster = Cluster::new().topic(TOPIC, 1).topic(DEAD, 1);
    let client = cluster.client();
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for (key, value) in records {
        let record = Record::to(TOPIC).key(*key).value(*value);
        producer.send(record).await.unwrap();
    }
    (cluster, client)
}

async fn open(consumer: ConsumerBuilder) -> Consumer {
    consumer.group(GROUP).open().await.unwrap()
}

/// The offset that the group has stored.
async fn committed(client: &Client) -> Option<u64> {
    let lags = client.groups().lag(GROUP).await.unwrap();
    lags.iter().find_map(|lag| lag.committed)
}

/// A consumer that ends where the partition ends now.
async fn bounded(client: &Client) -> Consumer {
    open(client.consumer(TOPIC).until(Position::End)).await
}

/// The values that handlers have got, in order.
#[derive(Clone, Default)]
struct Seen(watch::Sender<Vec<String>>);

impl Seen {
    fn add(&self, record: &ConsumedRecord) -> String {
        let value = record.value_str().unwrap().to_owned();
        self.0.send_modify(|all| all.push(value.clone()));
        value
    }

    fn all(&self) -> Vec<String> {
        self.0.borrow().clone()
    }

    async fn wait_for(&self, count: usize) {
        let mut all = self.0.subscribe();
        all.wait_for(|all| all.len() >= count).await.unwrap();
    }
}

/// A run in a task of its own, until it is stopped.
fn spawn<F>(
    consumer: Consumer,
    policy: RunPolicy,
    handler: impl Fn(ConsumedRecord) -> F + Send + Sync + 'static,
) -> (JoinHandle<Result<RunReport>>, oneshot::Sender<()>)
where
    F: Future<Output = Result<(), HandlerError>> + Send + 'static,
{
    let (stop, stopped) = oneshot::channel::<()>();
    let stopped = async { stopped.await.unwrap_or(()) };
    (tokio::spawn(consumer.run(policy, handler, stopped)), stop)
}

#[tokio::test(start_paused = true)]
async fn key_keeps_its_order_beside_a_retry() {
    let records = [
        ("a", "a1"),
        ("b", "b1"),
        ("a", "a2"),
        ("b", "b2"),
        ("a", "a3"),
    ];
    let (_cluster, client) = cluster(&records).await;
    let seen = Seen::default();
    let noted = seen.clone();
    let handler = move |record: ConsumedRecord| {
        let is_early = noted.add(&record) == "a1" && record.attempt < 4;
        async move { if is_early { Err("not yet") } else { Ok(()) } }
    };
    let consumer = open(client.consumer(TOPIC).until(Position::End)).await;
    let report = consumer.run(RunPolicy::default(), handler, pending()).await;
    assert_eq!(committed(&client).await, Some(5));
    let expected = RunReport {
        end: RunEnd::EndReached,
        interrupted: 0,
        parked: 0,
        skipped: 0,
        handled: 5,
        failed_attempts: 3,
        dead_lettered: 0,
    };
    assert_eq!(report.unwrap(), expected);
    let seen = seen.all();
    assert_eq!(seen[3..], ["a1", "a1", "a1", "a2", "a3"]);
    let mut first = seen[..3].to_vec();
    first.sort();
    assert_eq!(first, ["a1", "b1", "b2"], "b does not wait for a");
}

/// Marks what is sent, and refuses to receive what has no mark.
struct Marked;

impl Interceptor for Marked {
    fn before_send(&self, record: &mut Record) -> Result<(), HandlerError> {
        record.headers.push(RecordHeader {
            name: "mark".to_owned(),
            value: None,
        });
        Ok(())
    }

    fn after_receive(&self, record: &mut ConsumedRecord) -> Result<Received, HandlerError> {
        record.value = None;
        let mark = record
            .headers
            .iter()
            .position(|header| header.name == "mark");
        record.headers.remove(mark.ok_or("no mark")?);
        Ok(Received::Deliver)
    }
}

#[tokio::test(start_paused = true)]
async fn refused_record_becomes_a_dead_letter() {
    let (cluster, _) = cluster(&[("a", "as stored")]).await;
    let config = crate::ClientConfig::new(&cluster.bootstrap()).unwrap();
    let client = Client::lazy(config.interceptor(Marked)).unwrap();
    let consumer = bounded(&client).await;
    let policy = RunPolicy::default().dead_letters(DEAD);
    let handler = move |record: ConsumedRecord| -> BoxFuture<'static, Result<(), HandlerError>> {
        panic!("a handler got {record:?}")
    };
    let report = consumer.run(policy, handler, pending()).await.unwrap();
    assert_eq!((report.dead_lettered, report.handled), (1, 0));
    let letters = cluster.records(DEAD);
    assert_eq!(letters[0].value_str().unwrap(), "as stored");
    assert!(
        letters[0]
            .headers
            .iter()
            .all(|header| header.name != "mark")
    );
    let origin = letters[0].dead_letter_origin().unwrap();
    assert_eq!((&*origin.topic, origin.offset), (TOPIC, 0));
    assert!(origin.error.contains("no mark"), "{}", origin.error);
}

#[tokio::test(start_paused = true)]
async fn key_that_fails_for_an_hour_neither_delays_others_nor_fills_the_memory() {
    const ROUNDS: usize = 300;
    const BUFFER_BYTES: usize = 1024 * 1024;
    let (_cluster, client) = cluster(&[]).await;
    let consumer = client.consumer(TOPIC).buffer_bytes(BUFFER_BYTES);
    let consumer = open(consumer).await;
    let credit = Arc::clone(&consumer.partitions.credit);
    let partitions = Arc::clone(&consumer.partitions);
    let (begin, seen) = (env::now(), Seen::default());
    let (noted, stuck) = (seen.clone(), Seen::default());
    let noted_stuck = stuck.clone();
    let handler = move |record: ConsumedRecord| {
        let is_stuck = record.key_str().unwrap() == "stuck";
        if is_stuck && env::now() < begin + HOUR {
            return async { Err("not yet".into()) }.boxed();
        }
        if is_stuck { &noted_stuck } else { &noted }.add(&record);
        async { Ok(()) }.boxed()
    };
    let (run, stop) = spawn(consumer, RunPolicy::default().retry_for(2 * HOUR), handler);
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let filler = "x".repeat(2000);
    for round in 0..ROUNDS {
        let stuck = Record::to(TOPIC).key("stuck").value(round.to_string());
        let others = (0..20).map(|other| {
            let key = (20 * round + other) % 1000;
            Record::to(TOPIC).key(key.to_string()).value(&filler)
        });
        for record in std::iter::once(stuck).chain(others) {
            drop(producer.enqueue(record).await.unwrap());
        }
        producer.flush().await.unwrap();
        seen.wait_for(20 * (round + 1)).await;
        let held = usize::try_from(credit.held().charge).unwrap();
        assert!(
            held < BUFFER_BYTES / 2,
            "{held} bytes are held in round {round}"
        );
        tokio::time::sleep(10 * SECOND).await;
    }
    assert!(env::now() < begin + HOUR && stuck.all().is_empty());
    partitions.commit().await.unwrap();
    assert_eq!(
        committed(&client).await,
        Some(0),
        "no commit passes the first record"
    );
    stuck.wait_for(ROUNDS).await;
    let expected: Vec<_> = (0..ROUNDS).map(|round| round.to_string()).collect();
    assert_eq!(stuck.all(), expected);
    stop.send(()).unwrap();
    assert_eq!(run.await.unwrap().unwrap().handled, 21 * ROUNDS as u64);
    assert_eq!(committed(&client).await, Some(21 * ROUNDS as u64));
}

#[tokio::test(start_paused = true)]
async fn handler_that_panics_has_failed() {
    let (cluster, client) = cluster(&[("a", "bomb"), ("a", "next")]).await;
    let seen = Seen::default();
    let noted = seen.clone();
    let handler = move |record: ConsumedRecord| {
        assert_ne!(noted.add(&record), "bomb", "boom");
        async { Ok::<_, HandlerError>(()) }
    };
    let policy = RunPolicy::default().retry_for(SECOND).dead_letters(DEAD);
    let report = bounded(&client).await.run(policy, handler, pending()).await;
    let report = report.unwrap();
    assert_eq!((report.handled, report.dead_lettered), (1, 1));
    assert!(report.failed_attempts > 1);
    assert_eq!(seen.all().last().unwrap(), "next");
    let origin = cluster.records(DEAD)[0].dead_letter_origin().unwrap();
    assert!(origin.error.contains("boom"), "{}", origin.error);
    assert_eq!(u64::from(origin.attempts), report.failed_attempts);
}

#[tokio::test(start_paused = true)]
async fn stop_during_retries_finishes_what_is_being_handled_and_commits() {
    let records = [
        ("a", "done"),
        ("b", "fails"),
        ("c", "slow"),
        ("b", "behind"),
    ];
    let (_cluster, client) = cluster(&records).await;
    let consumer = open(client.consumer(TOPIC)).await;
    let seen = Seen::default();
    let noted = seen.clone();
    let handler = move |record: ConsumedRecord| {
        let value = noted.add(&record);
        async move {
            match &*value {
                "fails" => return Err(Failure::retry_after(HOUR, "later").into()),
                "slow" => tokio::time::sleep(10 * SECOND).await,
                _ => {}
            }
            Ok(())
        }
    };
    let (run, stop) = spawn(consumer, RunPolicy::default(), handler);
    seen.wait_for(3).await;
    let stopped = env::now();
    stop.send(()).unwrap();
    let report = run.await.unwrap().unwrap();
    assert_eq!((report.handled, report.failed_attempts), (2, 1));
    assert!(env::now() - stopped < 11 * SECOND);
    assert_eq!(committed(&client).await, Some(1));
    assert!(!seen.all().contains(&"behind".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn record_that_failed_for_good_ends_a_run_without_dead_letters() {
    let (_cluster, client) = cluster(&[("a", "7"), ("b", "no number"), ("a", "8")]).await;
    let consumer = open(client.consumer(TOPIC)).await;
    let handler = move |record: ConsumedRecord| async move { record.json::<u32>().map(drop) };
    let error = consumer.run(RunPolicy::default(), handler, pending()).await;
    let error = error.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::HandlerFailed);
    assert_eq!((error.topic(), error.offset()), (Some(TOPIC), Some(1)));
    assert_eq!(committed(&client).await, Some(1));
}

#[tokio::test(start_paused = true)]
async fn batch_with_a_bad_record_loses_only_that_one() {
    let values = ["0", "1", "bad", "3", "4"];
    let (cluster, client) = cluster(&values.map(|value| (value, value))).await;
    let sizes = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&sizes);
    let handler = move |records: Vec<ConsumedRecord>| {
        noted.lock().push(records.len());
        let parsed: Result<Vec<u32>, _> = records.iter().map(ConsumedRecord::json).collect();
        async { parsed.map(drop) }
    };
    let policy = RunPolicy::default().dead_letters(DEAD);
    let consumer = bounded(&client).await;
    let report = consumer
        .run_batches(policy, 500, SECOND, handler, pending())
        .await;
    let report = report.unwrap();
    assert_eq!((report.handled, report.dead_lettered), (4, 1));
    assert_eq!(*sizes.lock(), [5, 1, 1, 1, 1, 1]);
    assert_eq!(cluster.records(DEAD)[0].value_str().unwrap(), "bad");
}

#[tokio::test(start_paused = true)]
async fn limits_that_mean_for_ever_are_taken() {
    let (_cluster, client) = cluster(&[("a", "1")]).await;
    let ever = Duration::MAX;
    let policy = RunPolicy::default().retry_for(ever).backoff(SECOND, ever);
    let policy = policy.attempt_timeout(ever).stop_timeout(ever);
    let seen = Seen::default();
    let noted = seen.clone();
    let handler = move |mut records: Vec<ConsumedRecord>| {
        noted.add(&records.remove(0));
        async { Err::<(), _>(Failure::retry_after(Duration::MAX, "never")) }
    };
    let consumer = open(client.consumer(TOPIC)).await;
    let failed = async { seen.wait_for(1).await };
    let report = consumer.run_batches(policy, 1, ever, handler, failed).await;
    assert_eq!(report.unwrap().failed_attempts, 1);
}

#[tokio::test(start_paused = true)]
async fn record_that_a_seek_makes_come_again_is_handled_once() {
    let (_cluster, client) = cluster(&[("a", "0"), ("a", "1"), ("a", "2")]).await;
    let consumer = open(client.consumer(TOPIC)).await;
    let (control, seen) = (consumer.control(), Seen::default());
    let noted = seen.clone();
    let handler = move |record: ConsumedRecord| {
        let is_first = noted.all().is_empty();
        noted.add(&record);
        let retry = Failure::retry_after(60 * SECOND, "once");
        async move { if is_first { Err(retry.into()) } else { Ok(()) } }
    };
    let (run, _stop) = spawn(consumer, RunPolicy::default(), handler);
    seen.wait_for(1).await;
    control.seek(TOPIC, Position::Offset(0)).await.unwrap();
    seen.wait_for(4).await;
    tokio::time::sleep(HOUR).await;
    assert_eq!(seen.all(), ["0", "0", "1", "2"]);
    run.abort();
}

#[tokio::test(start_paused = true)]
async fn partition_that_moves_waits_only_for_what_is_being_handled() {
    let cluster = Cluster::new().topic(TOPIC, 2);
    let client = cluster.client();
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for number in 0..6 {
        let record = Record::to(TOPIC).partition(number % 2);
        let record = record
            .key(format!("{}", number % 2))
            .value(format!("{number}"));
        producer.send(record).await.unwrap();
    }
    let seen = Seen::default();
    let (noted, may_end) = (seen.clone(), Arc::new(Semaphore::new(0)));
    let ending = Arc::clone(&may_end);
    let handler = move |record: ConsumedRecord| {
        noted.add(&record);
        let ending = Arc::clone(&ending);
        async move {
            let permit = ending.acquire().await;
            permit.map(|permit| permit.forget()).map_err(Into::into)
        }
    };
    let first = open(client.consumer(TOPIC)).await;
    let (run, _stop) = spawn(first, RunPolicy::default(), handler);
    seen.wait_for(2).await;
    let mut second = open(client.consumer(TOPIC)).await;
    // The clock goes on only once nothing else is left to do, so the group knows who is to read what.
    tokio::time::sleep(SECOND).await;
    let begin = env::now();
    may_end.add_permits(2);
    let moved = second.next().await.unwrap().unwrap();
    assert_eq!(
        moved.offset, 1,
        "the next one after the one that was being handled"
    );
    assert!(env::now() - begin < SECOND);
    assert_eq!(seen.all().len(), 3, "the other partition continues");
    run.abort();
}

#[tokio::test(start_paused = true)]
async fn run_without_a_group_is_refused() {
    let (_cluster, client) = cluster(&[]).await;
    let consumer = client.consumer(TOPIC).open().await.unwrap();
    let handler = move |_| async { Ok::<_, HandlerError>(()) };
    let run = consumer.run(RunPolicy::default(), handler, pending());
    assert_eq!(run.await.unwrap_err().kind(), ErrorKind::Invalid);
}

#[tokio::test(start_paused = true)]
async fn missing_topic_for_dead_letters_fails_at_the_start() {
    let (_cluster, client) = cluster(&[("a", "1")]).await;
    let handler = move |_| async { Ok::<_, HandlerError>(()) };
    let policy = RunPolicy::default().dead_letters("missing");
    let run = bounded(&client).await.run(policy, handler, pending()).await;
    let error = run.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
    assert!(error.to_string().contains("its dead letters"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn dead_letter_without_a_known_offset_counts_as_written() {
    let (cluster, client) = cluster(&[("a", "no number")]).await;
    // The answer is lost, and the leader then reports a duplicate.
    cluster.lose_answers(1, true);
    let handler = move |record: ConsumedRecord| async move { record.json::<u32>().map(drop) };
    let policy = RunPolicy::default().dead_letters(DEAD);
    let run = bounded(&client).await.run(policy, handler, pending()).await;
    assert_eq!(run.unwrap().dead_lettered, 1);
    assert_eq!(cluster.records(DEAD).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn failing_key_with_more_open_ranges_than_a_commit_can_name_delays_no_other_key() {
    const ROUNDS: usize = 1500;
    let (_cluster, client) = cluster(&[("stuck", ""), ("other", "")].repeat(ROUNDS)).await;
    let seen = Seen::default();
    let noted = seen.clone();
    let handler = move |record: ConsumedRecord| {
        let handled = (record.key_str().unwrap() == "other").then(|| noted.add(&record));
        async { handled.map(drop).ok_or_else(|| "not yet".into()) }
    };
    let (run, stop) = spawn(bounded(&client).await, RunPolicy::default(), handler);
    let others = tokio::time::timeout(60 * SECOND, seen.wait_for(ROUNDS)).await;
    assert!(others.is_ok(), "only {} are handled", seen.all().len());
    stop.send(()).unwrap();
    run.await.unwrap().unwrap();
    // The commit that was cut skips no open record.
    let (mut again, mut stuck) = (bounded(&client).await, 0);
    while let Some(record) = again.next().await {
        let record = record.unwrap();
        stuck += usize::from(record.key_str().unwrap() == "stuck");
        record.ack();
    }
    assert_eq!(stuck, ROUNDS);
}
