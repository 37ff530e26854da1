//! The typed API: kinds of handlers, values that do not decode, batches, and readers.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use futures::StreamExt as _;
use qute_client::testing::received;
use qute_client::{
    ClientConfig, Codec, Group, Message, Position, Queue, RunEnd, Topic, TopicSpec, Topics,
};
use tokio::time::Instant;

use super::*;

pub(super) const ORDERS: Topic<u64> = Topic::json(TOPIC);

/// One partition with these values, and the key `ann` for all of them if they `share_key`.
pub(super) async fn with_values(
    values: impl IntoIterator<Item = impl ToString>,
    share_key: bool,
) -> (Cluster, Client) {
    let (cluster, client) = filled(0).await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for value in values {
        let record = Record::to(ORDERS).value(value.to_string());
        let record = if share_key { record.key("ann") } else { record };
        drop(producer.enqueue(record).await.unwrap());
    }
    producer.flush().await.unwrap();
    (cluster, client)
}

/// The value and the cause of each dead letter, by offset.
pub(super) fn letters(cluster: &Cluster) -> Vec<(String, String)> {
    let mut letters = cluster.records(DEAD);
    letters.sort_by_key(|letter| letter.dead_letter_origin().unwrap().offset);
    let parts = |letter: &ConsumedRecord| {
        let cause = letter.dead_letter_origin().unwrap().error;
        (letter.value_str().unwrap().to_owned(), cause)
    };
    letters.iter().map(parts).collect()
}

pub(super) type Sum = Arc<AtomicU64>;

pub(super) async fn add(order: Message<u64>, sum: Sum) -> anyhow::Result<()> {
    sum.fetch_add(*order, SeqCst);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_handler_gets_each_value_once_in_a_group_and_in_a_queue() {
    async fn check(order: Message<u64>) -> std::io::Result<()> {
        assert_eq!(*order, order.record().offset + 1);
        Ok(())
    }
    fn add_blocking(order: Message<u64>, sum: Sum) -> Result<(), Failure> {
        // In a task, this would panic.
        tokio::runtime::Handle::current().block_on(async {});
        sum.fetch_add(*order, SeqCst);
        Ok(())
    }
    let (cluster, client) = with_values(1..=10, false).await;
    let sum = Sum::default();
    let captured = Arc::clone(&sum);
    let closure = async move |order: Message<u64>| -> Result<(), HandlerError> {
        tokio::task::yield_now().await;
        captured.fetch_add(order.to_string().parse()?, SeqCst);
        Ok(())
    };
    let captured = Arc::clone(&sum);
    let service = tower::service_fn(move |order| add(order, Arc::clone(&captured)));
    macro_rules! each_worker {
        ($run:ident, $name:literal, $handler:expr, $adds:literal) => {
            let (group, queue) = (concat!($name, "-group"), concat!($name, "-queue"));
            let worker = client.group(ORDERS, group).state(Arc::clone(&sum));
            let in_group = worker.$run($handler, cluster.until_read_by(group));
            assert_eq!(in_group.await.unwrap().handled, 10);
            let worker = client.queue(ORDERS, queue).state(Arc::clone(&sum));
            let in_queue = worker.$run($handler, cluster.until_read_by(queue));
            assert_eq!(in_queue.await.unwrap().handled, 10);
            assert_eq!(sum.swap(0, SeqCst), $adds, $name);
        };
    }
    each_worker!(run, "stateless", check, 0);
    each_worker!(run, "stateful", add, 110);
    each_worker!(run, "closure", closure.clone(), 110);
    each_worker!(run, "service", service.clone(), 110);
    each_worker!(run_blocking, "blocking", add_blocking, 110);
}

#[tokio::test(start_paused = true)]
async fn worker_can_be_spawned_and_stops_with_its_client() {
    fn shared<T: Send + Sync + std::fmt::Debug>() {}
    shared::<(Group<u64>, Queue<u64, Sum>, Topic<u64>, qute_client::Admin)>();
    shared::<(qute_client::Reader<u64>, qute_client::Messages<u64>)>();
    let (cluster, client) = with_values(1..=3, false).await;
    let worker = || client.queue(ORDERS, GROUP).state(Sum::default());
    let run = tokio::spawn(worker().run(add, pending()));
    cluster.until_read_by(GROUP).await;
    client.close(LIMIT).await.unwrap();
    assert_eq!(run.await.unwrap().unwrap().handled, 3);
    let late = worker().run(add, pending()).await.unwrap_err();
    assert_eq!(late.kind(), ErrorKind::Closed);
}

#[tokio::test(start_paused = true)]
async fn worker_that_has_never_reached_its_cluster_stops() {
    let config = ClientConfig::new(&crate::fake::refused_address()).unwrap();
    let client = Client::lazy(config).unwrap();
    let worker = client.group(ORDERS, GROUP).state(Sum::default());
    let report = timeout(2 * LIMIT, worker.run(add, sleep(LIMIT))).await;
    assert_eq!(report.unwrap().unwrap().handled, 0);
}

#[tokio::test(start_paused = true)]
async fn value_that_does_not_decode_is_a_dead_letter_at_once_with_its_bytes_and_its_cause() {
    for is_queue in [false, true] {
        let (cluster, client) = with_values(["1", "", "2", "\"tea\"", "[", "3"], true).await;
        let (sum, stop) = (Sum::default(), cluster.until_read_by(GROUP));
        let report = if is_queue {
            let worker = client.queue(ORDERS, GROUP).state(Arc::clone(&sum));
            worker.dead_letters(DEAD).run(add, stop).await
        } else {
            let worker = client.group(ORDERS, GROUP).state(Arc::clone(&sum));
            worker.dead_letters(DEAD).run(add, stop).await
        };
        assert_eq!((report.unwrap().failed_attempts, sum.load(SeqCst)), (3, 6));
        let (values, causes): (Vec<_>, Vec<_>) = letters(&cluster).into_iter().unzip();
        assert_eq!(values, ["", "\"tea\"", "["]);
        assert!(causes[0].ends_with("the record has no value"), "{causes:?}");
        assert!(causes[1].contains("expected u64"), "{causes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn value_that_does_not_decode_ends_a_run_without_dead_letters_and_is_not_skipped() {
    let (_cluster, client) = with_values(["1", "tea"], true).await;
    for _ in 0..2 {
        let worker = client.group(ORDERS, GROUP).state(Sum::default());
        let error = worker.run(add, pending()).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::HandlerFailed);
        assert_eq!(error.offset(), Some(1));
        assert!(error.to_string().contains("cannot be converted"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn panic_of_a_codec_fails_only_its_message() {
    struct Fragile;
    impl Codec<u64> for Fragile {
        fn encode(&self, value: &u64) -> Result<Vec<u8>, HandlerError> {
            Ok(value.to_string().into())
        }
        fn decode(&self, bytes: &[u8]) -> Result<u64, HandlerError> {
            Ok(str::from_utf8(bytes)?.parse().expect("digits"))
        }
    }
    let (cluster, client) = with_values(["1", "tea", "2"], false).await;
    let sum = Sum::default();
    let worker = client.queue(Topic::new(TOPIC, &Fragile), GROUP);
    let worker = worker.state(Arc::clone(&sum)).concurrency(1);
    let worker = worker.attempts_max(2).dead_letters(DEAD);
    worker.run(add, cluster.until_read_by(GROUP)).await.unwrap();
    assert_eq!(sum.load(SeqCst), 3);
    assert!(letters(&cluster)[0].1.contains("panicked: digits"));
}

#[tokio::test(start_paused = true)]
async fn handler_that_always_fails_backs_off_counts_its_attempts_and_is_given_up() {
    let (cluster, client) = with_values([7], false).await;
    let attempts = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&attempts);
    let fail = async move |order: Message<u64>| {
        noted.lock().push((order.attempt(), Instant::now()));
        Err(anyhow::anyhow!("out of tea").context("brewing"))
    };
    let worker = client.queue(ORDERS, GROUP).backoff(4 * SECOND, LIMIT);
    let worker = worker.attempts_max(3).dead_letters(DEAD);
    let run = worker.run(fail, cluster.until_read_by(GROUP));
    run.await.unwrap();
    let (numbers, times): (Vec<_>, Vec<_>) = attempts.lock().iter().copied().unzip();
    assert_eq!(numbers, [1, 2, 3]);
    assert!(times.windows(2).all(|pair| pair[1] - pair[0] >= SECOND));
    let letter = ("7".into(), "brewing: out of tea".into());
    assert_eq!(letters(&cluster), [letter]);
}

#[tokio::test(start_paused = true)]
async fn state_is_cloned_once_for_each_call() {
    struct Counted(Sum);
    impl Clone for Counted {
        fn clone(&self) -> Self {
            self.0.fetch_add(1, SeqCst);
            Self(Arc::clone(&self.0))
        }
    }
    let (cluster, client) = with_values(0..100, false).await;
    let clones = Sum::default();
    let worker = client.group(ORDERS, GROUP);
    let worker = worker.state(Counted(Arc::clone(&clones)));
    let handler = async |_: Message<u64>, _: Counted| anyhow::Ok(());
    let run = worker.run(handler, cluster.until_read_by(GROUP));
    assert_eq!(
        (run.await.unwrap().handled, clones.load(SeqCst)),
        (100, 100)
    );
}

#[tokio::test(start_paused = true)]
async fn batch_with_a_value_that_does_not_decode_loses_only_that_one() {
    type Batches = Arc<Mutex<Vec<Vec<u64>>>>;
    fn insert(orders: Vec<Message<u64>>, batches: Batches) -> anyhow::Result<()> {
        let values = orders.into_iter().map(Message::into_value);
        batches.lock().push(values.collect());
        Ok(())
    }
    for is_queue in [false, true] {
        let (cluster, client) = with_values(["1", "2", "3", "4", "tea", "6"], true).await;
        let (batches, stop) = (Batches::default(), cluster.until_read_by(GROUP));
        let report = if is_queue {
            let worker = client.queue(ORDERS, GROUP).state(Arc::clone(&batches));
            let worker = worker.batches(3, SECOND).dead_letters(DEAD);
            worker.run_blocking(insert, stop).await
        } else {
            let worker = client.group(ORDERS, GROUP).batches(3, SECOND);
            let worker = worker.layer(tower::timeout::TimeoutLayer::new(SECOND));
            let worker = worker.state(Arc::clone(&batches)).dead_letters(DEAD);
            let insert = async |orders, batches| insert(orders, batches);
            worker.run(insert, stop).await
        };
        assert_eq!(report.unwrap().handled, 5);
        batches.lock().sort();
        assert_eq!(*batches.lock(), [vec![1, 2, 3], vec![4], vec![6]]);
        assert_eq!(letters(&cluster)[0].0, "tea");
    }
}

#[tokio::test(start_paused = true)]
async fn value_that_does_not_decode_costs_the_rest_of_its_batch_no_attempt() {
    async fn fail_once(orders: Vec<Message<u64>>) -> Result<(), &'static str> {
        let is_first = orders.iter().any(|order| order.attempt() == 1);
        if is_first { Err("busy") } else { Ok(()) }
    }
    for is_queue in [false, true] {
        let (cluster, client) = with_values(["1", "tea", "3"], false).await;
        let stop = cluster.until_read_by(GROUP);
        let report = if is_queue {
            let worker = client.queue(ORDERS, GROUP).batches(3, SECOND);
            let worker = worker.attempts_max(2).dead_letters(DEAD);
            worker.run(fail_once, stop).await
        } else {
            let worker = client.group(ORDERS, GROUP).batches(3, SECOND);
            let worker = worker.attempts_max(2).dead_letters(DEAD);
            worker.run(fail_once, stop).await
        };
        let report = report.unwrap();
        assert_eq!((report.handled, report.failed_attempts), (2, 3));
        assert_eq!(letters(&cluster).len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn codec_that_asks_for_a_retry_gets_it() {
    static CALLS: AtomicU64 = AtomicU64::new(0);
    struct Loading;
    impl Codec<u64> for Loading {
        fn encode(&self, value: &u64) -> Result<Vec<u8>, HandlerError> {
            Ok(value.to_string().into())
        }
        fn decode(&self, bytes: &[u8]) -> Result<u64, HandlerError> {
            match CALLS.fetch_add(1, SeqCst) {
                0 => Err(Failure::retry_after(LIMIT, "no schema yet").into()),
                _ => Ok(str::from_utf8(bytes)?.parse()?),
            }
        }
    }
    let (cluster, client) = with_values(["7", "tea"], true).await;
    let (sum, began) = (Sum::default(), Instant::now());
    let worker = client.group(Topic::new(TOPIC, &Loading), GROUP);
    let worker = worker.state(Arc::clone(&sum)).dead_letters(DEAD);
    worker.run(add, cluster.until_read_by(GROUP)).await.unwrap();
    assert!(began.elapsed() >= LIMIT);
    assert_eq!((sum.load(SeqCst), CALLS.load(SeqCst)), (7, 3));
    assert_eq!(letters(&cluster)[0].0, "tea");
}

#[tokio::test(start_paused = true)]
async fn further_topic_keeps_its_own_codec() {
    static PLAIN: Topic<String> = Topic::text(TOPIC);
    const QUOTED: Topic<String> = Topic::json(RESULTS);
    let (_cluster, client) = with_values(["tea"], false).await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let record = QUOTED.record(&"tea".into()).unwrap();
    producer.send(record).await.unwrap();
    let pattern = Topics::matching(|name| name == TOPIC);
    for reader in [client.reader(&PLAIN), client.reader(&PLAIN).topics(pattern)] {
        let lines = reader.also(QUOTED).until(Position::End).open();
        let lines = lines.await.unwrap().map(|line| line.unwrap().into_value());
        assert_eq!(lines.collect::<Vec<_>>().await, ["tea", "tea"]);
    }
    let check = async |line: Message<String>| (*line == "tea").then_some(()).ok_or("no tea");
    let worker = client.group(&PLAIN, GROUP).also(QUOTED).attempts_max(1);
    let run = worker.until(Position::End).run(check, pending());
    assert_eq!(run.await.unwrap().handled, 2);
    let mixed = client.reader(&PLAIN).topics((TOPIC, 0).into()).also(QUOTED);
    assert_eq!(mixed.open().await.unwrap_err().kind(), ErrorKind::Invalid);
}

#[tokio::test(start_paused = true)]
async fn ensured_topic_is_created_once_and_then_left_as_it_is() {
    let (admin, name) = (Cluster::new().client().admin(), String::from(TOPIC));
    for partitions in [2, 5] {
        let ensured = admin.ensure_topic(TopicSpec::new(ORDERS).partitions(partitions));
        assert_eq!(ensured.await.unwrap().partitions.len(), 2);
    }
    let wrong = admin.ensure_topic(TopicSpec::new("no name")).await;
    assert_eq!(wrong.unwrap_err().kind(), ErrorKind::Invalid);
    let topic = ORDERS;
    assert_eq!(admin.describe_topic(&topic).await.unwrap().name, name);
    assert_eq!(admin.describe_topic(&name).await.unwrap().name, name);
    admin.delete_topic(name).await.unwrap();
    let gone = admin.describe_topic(ORDERS).await.unwrap_err();
    assert_eq!(gone.kind(), ErrorKind::NotFound);
}

#[tokio::test(start_paused = true)]
async fn batches_after_a_layer_are_refused() {
    let (_cluster, client) = filled(0).await;
    let worker = client.group(ORDERS, GROUP);
    let worker = worker.layer(tower::timeout::TimeoutLayer::new(SECOND));
    let handler = async |_: Vec<Message<u64>>| anyhow::Ok(());
    let run = worker.batches(3, SECOND).run(handler, pending());
    let error = run.await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert!(error.message().contains("`batches` before `layer`"));
}

#[tokio::test(start_paused = true)]
async fn transform_stores_its_results_in_order_through_layers_and_ends_at_the_end() {
    const INVOICES: Topic<String> = Topic::text(RESULTS);
    async fn invoice(order: Message<u64>, unit: &str) -> anyhow::Result<Option<Record>> {
        let record = INVOICES.record(&format!("{} {unit}", *order))?;
        Ok((*order != 2).then_some(record))
    }
    let (cluster, client) = with_values(["1", "2", "tea", "3"], false).await;
    cluster.lose_answers(1, true);
    let worker = client.group(ORDERS, GROUP).state("EUR").dead_letters(DEAD);
    let worker = worker.layer(tower::timeout::TimeoutLayer::new(SECOND));
    let run = worker.until(Position::End).transform(invoice, pending());
    assert_eq!(run.await.unwrap().end, RunEnd::EndReached);
    let value = |record| INVOICES.decode(record).unwrap().into_value();
    let results = cluster.records(RESULTS);
    assert_eq!(
        Vec::from_iter(results.iter().map(value)),
        ["1 EUR", "3 EUR"]
    );
    assert_eq!(letters(&cluster).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn worker_is_paused_and_resumed_by_its_control() {
    let (cluster, client) = with_values(1..=3, false).await;
    let (sum, (opened, control)) = (Sum::default(), tokio::sync::oneshot::channel());
    let worker = client.group(ORDERS, GROUP).state(Arc::clone(&sum));
    let worker = worker.on_open(|control| opened.send(control).unwrap());
    let stop = async {
        let control = control.await.unwrap();
        cluster.until_read_by(GROUP).await;
        control.pause(ORDERS);
        let producer = client.producer(ProducerConfig::default()).unwrap();
        producer.send(ORDERS.record(&4).unwrap()).await.unwrap();
        sleep(LIMIT).await;
        assert_eq!(sum.load(SeqCst), 6);
        control.resume(ORDERS);
        cluster.until_read_by(GROUP).await;
    };
    assert_eq!(worker.run(add, stop).await.unwrap().handled, 4);
}

#[tokio::test(start_paused = true)]
async fn reader_reports_a_value_that_does_not_decode_and_goes_on() {
    let (_cluster, client) = with_values(["1", "tea", "3"], false).await;
    let reader = client.reader(ORDERS).until(Position::End);
    let mut orders = reader.open().await.unwrap();
    assert_eq!(*orders.next().await.unwrap().unwrap(), 1);
    let error = orders.next().await.unwrap().unwrap_err();
    assert_eq!((error.code(), error.offset()), ("codec", Some(1)));
    assert_eq!(error.record().unwrap().value_str().unwrap(), "tea");
    assert!(error.to_string().contains("line 1"), "{error}");
    let control = orders.control();
    control.seek(ORDERS, Position::Start).await.unwrap();
    let again = orders.map(|order| order.ok().map(Message::into_value));
    assert_eq!(again.collect::<Vec<_>>().await, [Some(1), None, Some(3)]);
}

#[tokio::test(start_paused = true)]
async fn topic_serves_administration_producers_and_tables() {
    const PRICES: Topic<Option<u64>> = Topic::json("prices");
    let (client, prices) = (Cluster::new().client(), PRICES.named("eu-prices"));
    let spec = TopicSpec::new(prices.clone()).config("cleanup", "compact");
    client.admin().create_topic(spec).await.unwrap();
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let record = prices.record(&Some(3)).unwrap().key("tea");
    producer.send(record.header("by", "ann")).await.unwrap();
    let table = client.table(&prices).open().await.unwrap();
    let price = prices.decode(&table.get("tea").unwrap().unwrap()).unwrap();
    assert_eq!((*price, price.key_str().unwrap()), (Some(3), "tea"));
    assert_eq!(price.header("by"), Some(&b"ann"[..]));
    let deletion = received(Record::to(&prices).key("tea"));
    assert_eq!(*prices.decode(&deletion).unwrap(), None);
}
