//! Tower layers around typed handlers.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::mpsc;
use std::task::{Context, Poll};

use qute_client::{Handled, Message, Next, Position};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tower::buffer::BufferLayer;
use tower::layer::layer_fn;
use tower::limit::{ConcurrencyLimitLayer, GlobalConcurrencyLimitLayer, RateLimitLayer};
use tower::load_shed::LoadShedLayer;
use tower::timeout::TimeoutLayer;
use tower::util::MapRequestLayer;
use tower::{Service, ServiceBuilder, ServiceExt as _, service_fn};
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Event, Level, Metadata, span};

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

/// A layer that is not ready until its semaphore gets a permit.
fn closed_gate() -> (GlobalConcurrencyLimitLayer, Arc<Semaphore>) {
    let permits = Arc::new(Semaphore::new(0));
    let gate = GlobalConcurrencyLimitLayer::with_semaphore(Arc::clone(&permits));
    (gate, permits)
}

#[tokio::test(start_paused = true)]
async fn waiting_for_a_layer_costs_no_attempt_even_beyond_the_attempt_timeout() {
    for is_queue in [false, true] {
        let (cluster, client) = with_values(0..6, false).await;
        let (load, (gate, permits)) = (Arc::new(Load::default()), closed_gate());
        let stop = async {
            sleep(2 * LIMIT).await;
            permits.add_permits(1);
            cluster.until_read_by(GROUP).await;
        };
        let report = if is_queue {
            let worker = client.queue(ORDERS, GROUP).state(Arc::clone(&load));
            let worker = worker.attempts_max(1).attempt_timeout(LIMIT / 2);
            worker.layer(gate).run(take_a_second, stop).await
        } else {
            let load = Arc::clone(&load);
            let service = ServiceBuilder::new().layer(gate);
            let service = service.service_fn(move |order| take_a_second(order, load.clone()));
            let worker = client.group(ORDERS, GROUP).attempts_max(1);
            worker.attempt_timeout(LIMIT / 2).run(service, stop).await
        };
        let report = report.unwrap();
        assert_eq!((report.handled, report.failed_attempts), (6, 0));
        assert_eq!(load.peak.load(SeqCst), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn rate_limit_behind_a_buffer_holds_for_the_whole_worker() {
    let (cluster, client) = with_values(0..6, false).await;
    let load = Arc::new(Load::default());
    let worker = client.queue(ORDERS, GROUP).state(Arc::clone(&load));
    let worker = worker.layer((BufferLayer::new(16), RateLimitLayer::new(1, 10 * SECOND)));
    let run = worker.run(take_a_second, cluster.until_read_by(GROUP));
    assert_eq!(run.await.unwrap().handled, 6);
    let starts = load.starts.lock();
    assert!(starts[5] - starts[0] > 40 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn message_that_is_given_back_leaves_no_claim_on_a_shared_limit() {
    let (cluster, client) = with_values([7], false).await;
    let ((gate, permits), (opened, control)) = (closed_gate(), tokio::sync::oneshot::channel());
    let worker = || client.queue(ORDERS, GROUP).state(Sum::default());
    let idle = worker().layer(gate.clone());
    let idle = idle.on_open(|control| opened.send(control).unwrap());
    let stop = async {
        let control = control.await.unwrap();
        sleep(SECOND).await;
        control.pause(ORDERS);
        sleep(LIMIT).await;
        permits.add_permits(1);
        assert_eq!(permits.available_permits(), 1);
        let other = worker().layer(gate).run(add, cluster.until_read_by(GROUP));
        assert_eq!(timeout(LIMIT, other).await.unwrap().unwrap().handled, 1);
    };
    let report = idle.run(add, stop).await.unwrap();
    assert_eq!((report.handled, report.interrupted), (0, 1));
}

/// Counts the warnings about layers that are not ready.
struct Warnings(Sum);

impl tracing::Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() == Level::WARN
    }
    fn event(&self, event: &Event<'_>) {
        event.record(
            &mut |_: &tracing::field::Field, value: &dyn std::fmt::Debug| {
                let is_meant = format!("{value:?}").starts_with("a layer is not ready");
                self.0.fetch_add(is_meant.into(), SeqCst);
            },
        );
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[tokio::test(start_paused = true)]
async fn layer_that_is_never_ready_is_warned_of_once_a_minute() {
    // With a single dispatcher, the thread of another test could turn the warning off for all.
    let _second = Dispatch::new(NoSubscriber::new());
    let warnings = Sum::default();
    let _default = tracing::subscriber::set_default(Warnings(Arc::clone(&warnings)));
    let (_cluster, client) = with_values(0..6, false).await;
    let worker = client.group(ORDERS, GROUP).state(Sum::default());
    let run = worker.layer(closed_gate().0).run(add, sleep(90 * SECOND));
    assert_eq!((run.await.unwrap().handled, warnings.load(SeqCst)), (0, 2));
}

/// How a layer gets the service that its future calls.
#[derive(Debug, Clone, Copy)]
enum Habit {
    OneshotOfClone,
    Replace,
    CallOfClone,
}

/// A layer that looks something up for a second before it calls on.
#[derive(Clone)]
struct LookUp(Next<Order>, Habit);

impl Service<Order> for LookUp {
    type Response = Handled;
    type Error = HandlerError;
    type Future = <Next<Order> as Service<Order>>::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), HandlerError>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, order: Order) -> Self::Future {
        let Self(mut next, habit) = self.clone();
        if matches!(habit, Habit::Replace) {
            std::mem::swap(&mut next, &mut self.0);
        }
        Box::pin(async move {
            sleep(SECOND).await;
            match habit {
                Habit::OneshotOfClone => next.oneshot(order).await,
                Habit::Replace | Habit::CallOfClone => next.call(order).await,
            }
        })
    }
}

#[tokio::test(start_paused = true)]
async fn layers_that_clone_their_inner_service_run_concurrently_above_other_layers() {
    for habit in [Habit::OneshotOfClone, Habit::Replace, Habit::CallOfClone] {
        let (cluster, client) = with_values(0..8, false).await;
        let load = Arc::new(Load::default());
        let worker = client.group(ORDERS, GROUP).state(Arc::clone(&load));
        let worker = worker.layer(layer_fn(move |next| LookUp(next, habit)));
        let worker = worker.layer(ConcurrencyLimitLayer::new(8)).attempts_max(1);
        let run = worker.run(take_a_second, cluster.until_read_by(GROUP));
        let handled = run.await.unwrap().handled;
        assert_eq!((handled, load.peak.load(SeqCst)), (8, 8), "{habit:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn transform_lacks_only_the_results_of_messages_that_a_layer_skips() {
    let (cluster, client) = with_values(1..=4, false).await;
    let only_even = layer_fn(|next: Next<Order>| {
        service_fn(move |order: Order| {
            let is_even = order.is_multiple_of(2);
            let called = next.clone().oneshot(order);
            async move {
                match is_even {
                    true => called.await,
                    false => Ok(Handled::skipped()),
                }
            }
        })
    });
    let copy = async |order: Order| anyhow::Ok([Record::to(RESULTS).value(format!("{order}"))]);
    let worker = client.group(ORDERS, GROUP).layer(only_even);
    let run = worker.until(Position::End).transform(copy, pending());
    assert_eq!(run.await.unwrap().handled, 4);
    let results = cluster.records(RESULTS);
    let values = results.iter().map(|record| record.value_str().unwrap());
    assert_eq!(Vec::from_iter(values), ["2", "4"]);
}

#[tokio::test(start_paused = true)]
async fn layer_that_spawns_a_blocking_call_ends_the_run_without_dead_letters() {
    let (cluster, client) = with_values(1..=3, false).await;
    let spawning = layer_fn(|next: Next<Order>| {
        service_fn(move |order: Order| {
            let task = tokio::spawn(next.clone().oneshot(order));
            async { task.await.unwrap().map_err(|_| "it has failed") }
        })
    });
    let worker = client.group(ORDERS, GROUP).layer(spawning);
    let worker = worker.attempts_max(1).dead_letters(DEAD);
    let run = worker.run_blocking(|_: Order| anyhow::Ok(()), sleep(LIMIT));
    let error = run.await.unwrap_err();
    assert!(error.message().contains("another task"), "{error}");
    assert_eq!(letters(&cluster), []);
}

#[tokio::test(start_paused = true)]
async fn stop_and_close_do_not_wait_for_a_layer_that_is_not_ready() {
    for closes in [false, true] {
        let (_cluster, client) = with_values(0..6, false).await;
        let worker = client.queue(ORDERS, GROUP).state(Sum::default());
        let worker = worker.layer(closed_gate().0);
        let (began, stop) = (Instant::now(), if closes { LIMIT } else { 5 * SECOND });
        let (report, ()) = tokio::join!(worker.run(add, sleep(stop)), async {
            if closes {
                sleep(5 * SECOND).await;
                client.close(LIMIT).await.unwrap();
            }
        });
        let report = report.unwrap();
        assert_eq!((report.handled, report.failed_attempts), (0, 0));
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
    let limited = worker().layer(closed_gate().0);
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
) -> impl Service<Order, Response = Handled, Error = HandlerError, Future: Send> + Clone {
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

/// It serves three calls, each after its own `poll_ready`, and then breaks.
#[derive(Clone)]
struct Breaking {
    next: Next<Order>,
    calls: Sum,
    panics: bool,
    is_ready: bool,
}

impl Service<Order> for Breaking {
    type Response = Handled;
    type Error = HandlerError;
    type Future = <Next<Order> as Service<Order>>::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), HandlerError>> {
        self.is_ready = self.calls.load(SeqCst) < 3;
        assert!(self.is_ready || !self.panics);
        match self.is_ready {
            true => self.next.poll_ready(cx),
            false => Poll::Ready(Err("the pool is closed".into())),
        }
    }

    fn call(&mut self, order: Order) -> Self::Future {
        assert!(std::mem::take(&mut self.is_ready));
        self.calls.fetch_add(1, SeqCst);
        self.next.call(order)
    }
}

#[tokio::test(start_paused = true)]
async fn layer_that_breaks_ends_the_run_and_leaves_its_messages_to_the_next() {
    for stack in ["shed", "buffered", "buffered in one layer", "panicking"] {
        let (cluster, client) = with_values(1..=10, false).await;
        let (sum, panics) = (Sum::default(), stack == "panicking");
        let worker = || {
            let worker = client.queue(ORDERS, GROUP).state(Arc::clone(&sum));
            worker.attempts_max(1).dead_letters(DEAD)
        };
        let breaking = layer_fn(move |next| Breaking {
            next,
            calls: Sum::default(),
            panics,
            is_ready: false,
        });
        let broken = match stack {
            "shed" => worker().layer(LoadShedLayer::new()).layer(breaking),
            "buffered" => worker().layer(BufferLayer::new(16)).layer(breaking),
            "buffered in one layer" => worker().layer((BufferLayer::new(16), breaking)),
            _ => worker().layer(breaking),
        };
        let error = timeout(LIMIT, broken.run(add, pending())).await;
        let error = error.expect(stack).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::HandlerFailed);
        let cause = if panics { "panicked" } else { "pool is closed" };
        assert!(error.message().contains(cause), "{stack}: {error}");
        let run = worker().run(add, cluster.until_read_by(GROUP));
        let handled = run.await.unwrap().handled;
        assert_eq!((handled, sum.load(SeqCst)), (7, 55), "{stack}");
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
