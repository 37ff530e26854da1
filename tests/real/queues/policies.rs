//! Bad jobs never stop good ones, and outages and deletions leave the counts true.

#![allow(clippy::unwrap_used, reason = "test code")]

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use qute_client::group::{JobFilter, JobState, QueueStatus};
use qute_client::{
    Client, ConsumedRecord, ErrorKind, Event, Failure, HandlerError, Record, RunPolicy, TopicSpec,
};
use tokio::time::{Instant, sleep};

use super::suite::{MS, input, on_both, play, send, worker};

on_both!(
    failing_job_does_not_keep_the_others_of_its_batch,
    job_that_is_given_up_ends_one_worker_and_gets_new_attempts_from_an_operator,
    run_that_keeps_going_parks_what_cannot_be_a_dead_letter,
    deleted_jobs_leave_the_queue_before_they_are_due,
);

async fn until(client: &Client, holds: impl Fn(QueueStatus) -> bool) {
    while !client.groups().queue_status("q").await.is_ok_and(&holds) {
        sleep(20 * MS).await;
    }
}

async fn only_good(job: ConsumedRecord) -> Result<(), HandlerError> {
    match job.value_str()? {
        "good" => Ok(()),
        "failing" => Err("it fails".into()),
        _ => Err(Failure::never_retry("it is bad").into()),
    }
}

async fn job_that_is_given_up_ends_one_worker_and_gets_new_attempts_from_an_operator(
    client: &Client,
) -> Result<()> {
    let policy = || RunPolicy::default().attempts_max(3).backoff(MS, MS);
    send(client, [input("failing")]).await?;
    let error = worker(client, 1)
        .await?
        .run(policy(), only_good, pending())
        .await
        .unwrap_err();
    ensure!(
        error.kind() == ErrorKind::HandlerFailed && error.to_string().contains("3 attempts"),
        "{error}"
    );
    send(client, [input("good")]).await?;
    let report = worker(client, 1)
        .await?
        .run(policy(), only_good, until(client, |it| it.finished == 1))
        .await?;
    assert_eq!((report.handled, report.failed_attempts), (1, 0));
    assert_eq!(
        client
            .groups()
            .run_jobs_now("q", JobFilter::state(JobState::Parked))
            .await?
            .changed,
        1
    );
    let report = worker(client, 1)
        .await?
        .run(
            policy().keep_going(true),
            only_good,
            until(client, |it| it.parked == 1),
        )
        .await?;
    assert_eq!((report.parked, report.failed_attempts), (1, 3));
    assert_eq!(
        (
            client.stats().handler_wait.count,
            client.stats().handler_time.count
        ),
        (3, 7)
    );
    Ok(())
}

async fn run_that_keeps_going_parks_what_cannot_be_a_dead_letter(client: &Client) -> Result<()> {
    let unreadable = input("good").header("qute-deliver-at", "tomorrow");
    send(
        client,
        [input("x".repeat((1 << 20) - 50)), unreadable, input("good")],
    )
    .await?;
    let policy = RunPolicy::default().dead_letters("dead").keep_going(true);
    let report = worker(client, 1)
        .await?
        .run(
            policy,
            only_good,
            until(client, |it| (it.parked, it.finished) == (1, 2)),
        )
        .await?;
    assert_eq!(
        (report.parked, report.dead_lettered, report.handled),
        (1, 1, 1)
    );
    Ok(())
}

async fn failing_job_does_not_keep_the_others_of_its_batch(client: &Client) -> Result<()> {
    send(client, ["good", "failing", "good"].map(input)).await?;
    let handle = async |jobs: Vec<ConsumedRecord>| {
        ensure!(jobs.iter().all(|it| it.offset != 1), "it fails");
        Ok(())
    };
    let stop = until(client, |it| it.finished == 2);
    let report = worker(client, 3)
        .await?
        .run_batches(RunPolicy::default(), 3, 500 * MS, handle, stop)
        .await?;
    assert_eq!(report.handled, 2);
    Ok(())
}

async fn deleted_jobs_leave_the_queue_before_they_are_due(client: &Client) -> Result<()> {
    let due = SystemTime::now() + Duration::from_secs(3600);
    send(client, (0..20).map(|it| input(it).deliver_at(due))).await?;
    let mut worker = worker(client, 4).await?;
    let trim = async {
        until(client, |it| it.scheduled == 20).await;
        client.trim("in", 0, 15).await
    };
    let (event, trimmed) = tokio::join!(worker.next_event(), trim);
    trimmed?;
    ensure!(
        matches!(
            event,
            Some(Ok(Event::OffsetReset {
                from: 0,
                to: 15,
                ..
            }))
        ),
        "{event:?}"
    );
    assert_eq!(client.groups().offsets("q").await?[0].offset, 15);
    until(client, |it| (it.scheduled, it.dropped) == (5, 15)).await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn slow_failing_records_leave_half_of_the_time_to_good_ones() -> Result<()> {
    for (is_queue, slots) in [(true, 1), (true, 4), (false, 1), (false, 4)] {
        let client = qute_client::testing::Cluster::new().topic("in", 1).client();
        send(
            &client,
            (0..2000).map(|it| input(if it < 10 { "failing" } else { "good" })),
        )
        .await?;
        let times = Arc::new(Mutex::new([0, 0]));
        let (counted, warm) = (Arc::clone(&times), Instant::now() + 20_000 * MS);
        let handle = move |job: ConsumedRecord| {
            let ms = if job.offset < 10 { 1000 } else { 100 };
            counted.lock().unwrap()[usize::from(job.offset < 10)] +=
                ms * u32::from(Instant::now() > warm);
            async move {
                sleep(ms * MS).await;
                only_good(job).await
            }
        };
        let consumer = if is_queue {
            client.consumer("in").queue("q")
        } else {
            client.consumer("in").group("q")
        };
        let policy = RunPolicy::default().concurrency(slots).backoff(MS, MS);
        consumer
            .open()
            .await?
            .run(policy, handle, sleep(50_000 * MS))
            .await?;
        let [good, failing] = *times.lock().unwrap();
        ensure!(
            (45..80).contains(&(100 * good / (good + failing))),
            "{is_queue} {slots}: {good} and {failing} ms"
        );
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn worker_stays_with_a_large_batch() -> Result<()> {
    let client = qute_client::testing::Cluster::new().client();
    client
        .create_topic(TopicSpec::new("wide").partitions(8))
        .await?;
    send(
        &client,
        (0..320).map(|it| Record::to("wide").partition(it % 8).value(vec![7; 2000])),
    )
    .await?;
    let jobs = client
        .consumer("wide")
        .queue("q")
        .slots(1)
        .buffer_bytes(200_000)
        .open()
        .await?;
    jobs.run(
        RunPolicy::default(),
        async |_| Ok::<_, HandlerError>(()),
        until(&client, |it| it.finished == 320),
    )
    .await?;
    ensure!(
        client.stats().records_fetched <= 640,
        "{:?}",
        client.stats()
    );
    Ok(())
}
