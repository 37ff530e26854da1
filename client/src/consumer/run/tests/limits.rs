//! Rate limits, and handlers that outlast their time.

use std::future::{pending, ready};

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{DEAD, GROUP, HOUR, SECOND, Seen, TOPIC, bounded, cluster, committed, spawn};
use crate::{
    Client, ConsumedRecord, Consumer, ErrorKind, HandlerError, LateHandler, Record, RunPolicy,
    Stall, env,
};

async fn worker(client: &Client) -> Consumer {
    client.consumer(TOPIC).queue(GROUP).open().await.unwrap()
}

/// The value "bad" is late for as long as `stall` lives, "failing" fails, and all others succeed.
fn handler(
    seen: &Seen,
    stall: Option<watch::Receiver<Stall>>,
) -> impl Fn(ConsumedRecord) -> std::future::Ready<Result<(), HandlerError>> + use<> {
    let seen = seen.clone();
    move |record| {
        ready(match (seen.add(&record).as_str(), &stall) {
            ("bad", Some(stall)) if stall.has_changed().is_ok() => {
                Err(LateHandler::new(SECOND, stall.clone(), false).into())
            }
            ("failing", _) => Err("it fails".into()),
            _ => Ok(()),
        })
    }
}

#[tokio::test(start_paused = true)]
async fn rate_limit_is_kept_and_reached_without_failed_attempts() {
    for (is_queue, rate) in [(false, 10), (true, 10), (true, 1)] {
        let (_cluster, client) = cluster(&[("a", "good"); 21]).await;
        let consumer = match is_queue {
            true => worker(&client).await,
            false => bounded(&client).await,
        };
        let policy = RunPolicy::default().rate_limit(rate, SECOND);
        let policy = policy.attempt_timeout(SECOND / 100).attempts_max(1);
        let seen = Seen::default();
        let (run, stop) = spawn(consumer, policy, handler(&seen, None));
        seen.wait_for(1).await;
        let began = env::now();
        timeout(HOUR, seen.wait_for(21)).await.unwrap();
        let took = env::now() - began;
        assert!(took.abs_diff(20 * SECOND / rate) < SECOND / 20, "{took:?}");
        drop(stop);
        assert_eq!(run.await.unwrap().unwrap().handled, 21);
    }
}

#[tokio::test(start_paused = true)]
async fn rate_limit_holds_for_the_quick_handlers_of_a_transform() {
    let (_cluster, client) = cluster(&[("a", "good"); 5]).await;
    let policy = RunPolicy::default().rate_limit(1, SECOND);
    let handler = |_| ready(Ok::<Option<Record>, HandlerError>(None));
    let (consumer, began) = (bounded(&client).await, env::now());
    consumer
        .transform(policy, handler, pending())
        .await
        .unwrap();
    assert!(env::now() - began >= 4 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn worker_between_turns_holds_no_job_and_stops_at_once() {
    let (_cluster, client) = cluster(&[("a", "failing"); 5]).await;
    let policy = RunPolicy::default().rate_limit(1, HOUR);
    let policy = policy.attempts_max(1).dead_letters(DEAD);
    let seen = Seen::default();
    let (run, stop) = spawn(worker(&client).await, policy, handler(&seen, None));
    seen.wait_for(1).await;
    sleep(SECOND).await;
    let status = client.groups().queue_status(GROUP).await.unwrap();
    assert_eq!((status.ready, status.running), (4, 0));
    drop(stop);
    let report = timeout(SECOND, run).await.unwrap().unwrap().unwrap();
    assert_eq!(report.dead_lettered, 1);
}

#[tokio::test(start_paused = true)]
async fn late_handler_is_retried_only_after_its_end() {
    let (_cluster, client) = cluster(&[("a", "bad"), ("b", "good")]).await;
    let (running, stall) = watch::channel(Stall::Hanging);
    let (seen, policy) = (Seen::default(), RunPolicy::default());
    let (run, stop) = spawn(worker(&client).await, policy, handler(&seen, Some(stall)));
    sleep(10 * SECOND).await;
    assert_eq!(seen.all().len(), 2);
    drop(running);
    timeout(10 * SECOND, seen.wait_for(3)).await.unwrap();
    drop(stop);
    let report = run.await.unwrap().unwrap();
    assert_eq!((report.handled, report.failed_attempts), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn overdue_record_of_a_group_is_a_dead_letter_if_it_is_the_cause() {
    for (why, end) in [
        (Stall::Hanging, 1),
        (Stall::Blocking, 1),
        (Stall::Unknown, 0),
    ] {
        let (_cluster, client) = cluster(&[("a", "bad"), ("a", "good")]).await;
        let (_running, stall) = watch::channel(why);
        let policy = RunPolicy::default()
            .dead_letters(DEAD)
            .stop_timeout(std::time::Duration::ZERO);
        let seen = Seen::default();
        let (run, _stop) = spawn(bounded(&client).await, policy, handler(&seen, Some(stall)));
        let error = run.await.unwrap().unwrap_err();
        assert_eq!(
            (error.kind(), error.offset()),
            (ErrorKind::Timeout, Some(0))
        );
        assert_eq!(seen.all(), ["bad"]);
        assert_eq!(committed(&client).await.unwrap_or(0), end, "{why:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn worker_that_keeps_going_ends_only_with_its_last_slot() {
    for (slots, concurrency) in [(2, 2), (2, 16)] {
        let (_cluster, client) = cluster(&[("a", "bad")]).await;
        let (_running, stall) = watch::channel(Stall::Hanging);
        let policy = RunPolicy::default().concurrency(concurrency);
        let policy = policy.keep_going(true).stop_timeout(SECOND);
        let jobs = client.consumer(TOPIC).queue(GROUP).slots(slots);
        let seen = Seen::default();
        let (run, _stop) = spawn(
            jobs.open().await.unwrap(),
            policy,
            handler(&seen, Some(stall)),
        );
        sleep(5 * SECOND).await;
        let producer = client.producer(crate::ProducerConfig::default()).unwrap();
        for value in ["good", "bad"] {
            producer.send(Record::to(TOPIC).value(value)).await.unwrap();
        }
        let ended = timeout(60 * SECOND, run).await.unwrap().unwrap();
        assert_eq!(ended.unwrap_err().offset(), Some(2));
        assert_eq!(seen.all(), ["bad", "good", "bad"]);
        assert_eq!(client.groups().queue_status(GROUP).await.unwrap().parked, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn late_handlers_that_the_program_counts_keep_their_slots() {
    let (_cluster, client) = cluster(&[("a", "good")]).await;
    let (late, count) = watch::channel(1);
    let policy = RunPolicy::default().concurrency(1).late_handlers(count);
    let seen = Seen::default();
    let (_run, _stop) = spawn(worker(&client).await, policy, handler(&seen, None));
    sleep(5 * SECOND).await;
    assert!(seen.all().is_empty());
    late.send_replace(0);
    timeout(10 * SECOND, seen.wait_for(1)).await.unwrap();
}
