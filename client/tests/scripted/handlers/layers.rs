//! Tower layers around typed handlers.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::mpsc;
use std::task::{Context, Poll};

use qute_client::{Handled, Message, Next};
use tokio::time::Instant;
use tower::buffer::BufferLayer;
use tower::layer::layer_fn;
use tower::limit::{ConcurrencyLimitLayer, RateLimitLayer};
use tower::load_shed::LoadShedLayer;
use tower::timeout::TimeoutLayer;
use tower::util::MapRequestLayer;
use tower::{Service, ServiceBuilder, ServiceExt as _, service_fn};

use super::typed::{ORDERS, Sum, add, letters, with_values};
use super::*;

type Order = Message<u64>;

#[derive(Default)]
struct Load {
    running: AtomicU64,
    peak: AtomicU64,
    starts: Mutex<Vec<Instant>>,
}

async fn take_a_second(_: Order, load: Arc<Load>) -> anyhow::Result<()> {
    load.starts.lock().push(Instant::now());
    let running = load.running.fetch_add(1, SeqCst) + 1;
    load.peak.fetch_max(running, SeqCst);
    sleep(SECOND).await;
    load.running.fetch_sub(1, SeqCst);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn layers_are_built_once_and_the_first_is_the_outermost() {
    let (cluster, client) = with_values(0..20, true).await;
    let (built, passed) = (Sum::default(), Arc::new(Mutex::new(String::new())));
    let noting = |name: char| {
        let (built, passed) = (Arc::clone(&built), Arc::clone(&passed));
        layer_fn(move |next: Next<Order>| {
            built.fetch_add(1, SeqCst);
            let passed = Arc::clone(&passed);
            next.map_request(move |order| {
                passed.lock().push(name);
                order
            })
        })
    };
    let worker = client.group(ORDERS, GROUP).state(Sum::default());
    let worker = worker.layer(noting('a')).layer(noting('b'));
    worker.run(add, cluster.until_read_by(GROUP)).await.unwrap();
    assert_eq!(built.load(SeqCst), 2);
    assert_eq!(*passed.lock(), "ab".repeat(20));
}

#[tokio::test(start_paused = true)]
async fn concurrency_limit_holds_for_the_whole_worker_also_behind_a_buffer() {
    let (cluster, client) = with_values(0..20, false).await;
    let load = Arc::new(Load::default());
    let worker = client.queue(ORDERS, GROUP).state(Arc::clone(&load));
    let worker = worker.layer(BufferLayer::new(4));
    let worker = worker.layer(ConcurrencyLimitLayer::new(2));
    let run = worker.run(take_a_second, cluster.until_read_by(GROUP));
    let report = run.await.unwrap();
    assert_eq!((report.handled, report.failed_attempts), (20, 0));
    assert_eq!(load.peak.load(SeqCst), 2);
}

#[tokio::test(start_paused = true)]
async fn waiting_for_a_rate_limit_costs_no_attempt_even_beyond_the_attempt_timeout() {
    for is_queue in [false, true] {
        let (cluster, client) = with_values(0..6, false).await;
        let (load, stop) = (Arc::new(Load::default()), cluster.until_read_by(GROUP));
        let limit = RateLimitLayer::new(1, LIMIT);
        let report = if is_queue {
            let worker = client.queue(ORDERS, GROUP).state(Arc::clone(&load));
            let worker = worker.attempts_max(1).attempt_timeout(LIMIT / 2);
            worker.layer(limit).run(take_a_second, stop).await
        } else {
            // A service that is not `Clone` is a handler, too.
            let load = Arc::clone(&load);
            let service = ServiceBuilder::new().layer(limit);
            let service = service.service_fn(move |order| take_a_second(order, load.clone()));
            let worker = client.group(ORDERS, GROUP).attempts_max(1);
            worker.attempt_timeout(LIMIT / 2).run(service, stop).await
        };
        let report = report.unwrap();
        assert_eq!((report.handled, report.failed_attempts), (6, 0));
        let starts = load.starts.lock();
        assert!(starts[5] - starts[0] > 4 * LIMIT);
    }
}

#[tokio::test(start_paused = true)]
async fn stop_and_close_do_not_wait_for_a_layer_that_is_not_ready() {
    for closes in [false, true] {
        let (_cluster, client) = with_values(0..6, false).await;
        let worker = client.queue(ORDERS, GROUP).state(Sum::default());
        let worker = worker.layer(RateLimitLayer::new(1, 60 * LIMIT));
        let (began, stop) = (Instant::now(), if closes { LIMIT } else { 5 * SECOND });
        let (report, ()) = tokio::join!(worker.run(add, sleep(stop)), async {
            if closes {
                sleep(5 * SECOND).await;
                client.close(LIMIT).await.unwrap();
            }
        });
        let report = report.unwrap();
        assert_eq!((report.handled, report.failed_attempts), (1, 0));
        assert!(began.elapsed() < 10 * SECOND);
    }
}

#[tokio::test(start_paused = true)]
async fn messages_that_wait_for_a_layer_do_not_hold_up_a_rebalance() {
    let cluster = Cluster::new().topic(ORDERS, 2);
    let client = cluster.client();
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for partition in [0, 0, 1, 1] {
        let record = ORDERS.record(&1).unwrap().partition(partition);
        producer.send(record).await.unwrap();
    }
    let worker = || client.group(ORDERS, GROUP).state(Sum::default());
    let limited = worker().layer(RateLimitLayer::new(1, 60 * LIMIT));
    let (_, second) = tokio::join!(limited.run(add, sleep(LIMIT)), async {
        sleep(SECOND).await;
        worker().run(add, sleep(15 * SECOND)).await
    });
    assert_ne!(second.unwrap().handled, 0);
}

#[tokio::test(start_paused = true)]
async fn shed_messages_are_retried() {
    let (cluster, client) = with_values(0..6, false).await;
    let load = Arc::new(Load::default());
    let layers = ServiceBuilder::new().load_shed().concurrency_limit(1);
    let worker = client.group(ORDERS, GROUP).state(Arc::clone(&load));
    let run = (worker.layer(layers)).run(take_a_second, cluster.until_read_by(GROUP));
    let report = run.await.unwrap();
    assert!(report.failed_attempts >= 5);
    assert_eq!((report.handled, load.peak.load(SeqCst)), (6, 1));
}

#[tokio::test(start_paused = true)]
async fn failures_keep_their_meaning_through_layers_that_box_errors() {
    let (cluster, client) = with_values(0..3, false).await;
    let calls = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&calls);
    let handler = async move |order: Order| -> anyhow::Result<()> {
        noted.lock().push((*order, Instant::now()));
        match (*order, order.attempt()) {
            (0, _) => Err(Failure::never_retry("out of tea"))?,
            (1, 1) => Err(Failure::retry_after(LIMIT, "closed"))?,
            (1, _) => Ok(()),
            _ => pending().await,
        }
    };
    let worker = client.queue(ORDERS, GROUP).attempts_max(3);
    let worker = worker.layer(LoadShedLayer::new());
    let worker = worker.layer(BufferLayer::new(8));
    let worker = worker.layer(TimeoutLayer::new(SECOND)).dead_letters(DEAD);
    let run = worker.run(handler, cluster.until_read_by(GROUP));
    assert_eq!(run.await.unwrap().handled, 1);
    let calls = calls.lock();
    let of = |value| Vec::from_iter(calls.iter().filter(|it| it.0 == value).map(|it| it.1));
    assert_eq!([0, 1, 2].map(|value| of(value).len()), [1, 2, 3]);
    assert!(of(1)[1] - of(1)[0] >= LIMIT);
    let causes = Vec::from_iter(letters(&cluster).into_iter().map(|it| it.1));
    assert_eq!(causes, ["out of tea", "request timed out"]);
}

/// A layer that calls once more after an error.
fn twice(
    next: Next<Order>,
) -> impl Service<Order, Response = Handled, Error = HandlerError, Future: Send> + Send {
    service_fn(move |order: Order| {
        let (first, second) = (next.clone().oneshot(order.clone()), next.clone());
        async move {
            if let Ok(handled) = first.await {
                return Ok(handled);
            }
            second.oneshot(order).await
        }
    })
}

#[tokio::test(start_paused = true)]
async fn retries_of_a_layer_are_part_of_one_attempt() {
    let (cluster, client) = with_values([7], false).await;
    let attempts = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&attempts);
    let fail = async move |order: Order| {
        noted.lock().push(order.attempt());
        Err("out of tea")
    };
    let worker = client.queue(ORDERS, GROUP).layer(layer_fn(twice));
    let worker = worker.layer(ConcurrencyLimitLayer::new(1));
    let worker = worker.attempts_max(2).dead_letters(DEAD);
    let run = worker.run(fail, cluster.until_read_by(GROUP));
    run.await.unwrap();
    assert_eq!(*attempts.lock(), [1, 1, 2, 2]);
    assert_eq!(letters(&cluster).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn panic_of_a_layer_fails_only_its_message() {
    let (cluster, client) = with_values(1..=3, false).await;
    let sum = Sum::default();
    let worker = client.group(ORDERS, GROUP).state(Arc::clone(&sum));
    let worker = worker.layer(ConcurrencyLimitLayer::new(1));
    let worker = worker.layer(MapRequestLayer::new(|order: Order| {
        assert_ne!(*order, 2);
        order
    }));
    let worker = worker.attempts_max(2).dead_letters(DEAD);
    worker.run(add, cluster.until_read_by(GROUP)).await.unwrap();
    assert_eq!((sum.load(SeqCst), letters(&cluster).len()), (4, 1));
}

/// It serves so many calls, each after its own `poll_ready`, and then breaks.
struct Breaking {
    next: Next<Order>,
    calls_left: u32,
    is_ready: bool,
}

impl Service<Order> for Breaking {
    type Response = Handled;
    type Error = HandlerError;
    type Future = <Next<Order> as Service<Order>>::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), HandlerError>> {
        self.is_ready = self.calls_left > 0;
        match self.is_ready {
            true => self.next.poll_ready(cx),
            false => Poll::Ready(Err("the pool is closed".into())),
        }
    }

    fn call(&mut self, order: Order) -> Self::Future {
        assert!(std::mem::take(&mut self.is_ready));
        self.calls_left -= 1;
        self.next.call(order)
    }
}

#[tokio::test(start_paused = true)]
async fn layer_that_breaks_ends_the_run_and_leaves_its_messages_to_the_next() {
    for is_buffered in [false, true] {
        let (cluster, client) = with_values(1..=10, false).await;
        let sum = Sum::default();
        let worker = || {
            let worker = client.queue(ORDERS, GROUP).state(Arc::clone(&sum));
            worker.attempts_max(1).dead_letters(DEAD)
        };
        let outer = match is_buffered {
            true => worker().layer(BufferLayer::new(8)),
            false => worker().layer(LoadShedLayer::new()),
        };
        let broken = outer.layer(layer_fn(|next| Breaking {
            next,
            calls_left: 3,
            is_ready: false,
        }));
        let error = timeout(LIMIT, broken.run(add, pending())).await;
        let error = error.unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::HandlerFailed);
        assert!(error.message().contains("the pool is closed"), "{error}");
        let run = worker().run(add, cluster.until_read_by(GROUP));
        assert_eq!((run.await.unwrap().handled, sum.load(SeqCst)), (7, 55));
    }
}

/// The first call hangs until its gate is dropped. It needs the real clock.
async fn thread_outlasts_a_timeout_layer(shares_key: bool, retries_in_layer: bool) {
    let (cluster, client) = with_values(0..2, shares_key).await;
    let (gate, receiver) = mpsc::channel::<()>();
    let (receiver, load) = (
        Arc::new(Mutex::new(Some(receiver))),
        Arc::new(Load::default()),
    );
    let handler = move |_: Order, load: Arc<Load>| {
        let running = load.running.fetch_add(1, SeqCst) + 1;
        load.peak.fetch_max(running, SeqCst);
        let gate = receiver.lock().take();
        gate.map(|gate| gate.recv().unwrap_err());
        load.running.fetch_sub(1, SeqCst);
        anyhow::Ok(())
    };
    let (entered, timed_out) = (Sum::default(), Arc::new(Notify::new()));
    let (counted, noted) = (Arc::clone(&entered), Arc::clone(&timed_out));
    let mut worker = client.group(ORDERS, GROUP).state(Arc::clone(&load));
    worker = worker.concurrency(if shares_key { 16 } else { 1 });
    worker = worker.layer(MapRequestLayer::new(move |order: Order| {
        counted.fetch_add(1, SeqCst);
        order
    }));
    if retries_in_layer {
        worker = worker.layer(layer_fn(twice));
    }
    let layers = ServiceBuilder::new().map_err(move |error: HandlerError| {
        noted.notify_one();
        error
    });
    worker = worker.layer(layers.timeout(SECOND / 10));
    worker = worker.backoff(Duration::ZERO, Duration::ZERO);
    let run = worker.run_blocking(handler, cluster.until_read_by(GROUP));
    let (report, ()) = tokio::join!(timeout(LIMIT, run), async {
        timed_out.notified().await;
        sleep(SECOND / 2).await;
        assert_eq!(entered.load(SeqCst), 1);
        drop(gate);
    });
    assert_eq!(report.unwrap().unwrap().handled, 2);
    assert_eq!(load.peak.load(SeqCst), 1);
}

#[tokio::test]
async fn timeout_layer_frees_neither_key_nor_slot_while_the_thread_runs() {
    tokio::join!(
        thread_outlasts_a_timeout_layer(true, false),
        thread_outlasts_a_timeout_layer(false, false),
        thread_outlasts_a_timeout_layer(true, true),
    );
}
