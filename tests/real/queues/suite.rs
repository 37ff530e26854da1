//! What programs rely on, in their unit tests and in production alike.

#![allow(clippy::unwrap_used, reason = "test code")]

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use qute_client::group::{QueueSummary, ResetPlan, ResetTo};
use qute_client::{
    Append, AppendError, Client, ConsumedRecord, Consumer, Delivery, ErrorKind, Failure,
    HandlerError, Position, ProducerConfig, Record, RunPolicy, TopicSpec,
};
use qute_e2e::poll::LONG;
use tokio::sync::{Barrier, Notify};
use tokio::time::{sleep, timeout};

pub(super) const MS: Duration = Duration::from_millis(1);

/// Runs each scenario in memory and with a real broker. Its topics `in`, `out` and `dead` have 1, 2 and 1 partitions.
macro_rules! on_both {
    ($($scenario:ident),* $(,)?) => {
        mod in_memory {
            $(#[tokio::test]
            async fn $scenario() -> anyhow::Result<()> {
                let cluster = qute_client::testing::Cluster::new();
                super::play(cluster.client(), super::$scenario).await
            })*
        }
        mod with_a_broker {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $scenario() -> anyhow::Result<()> {
                let cluster = qute_testkit::Cluster::start(1).await?;
                super::play(cluster.client().await?, super::$scenario).await?;
                cluster.stop().await;
                Ok(())
            })*
        }
    };
}

pub(super) use on_both;

on_both!(
    append_is_stored_whole_at_its_offset_or_not_at_all,
    queue_keeps_more_workers_busy_than_it_has_partitions,
    attempts_and_pauses_pass_to_the_next_worker,
    delayed_record_takes_no_slot_and_is_not_early,
    failing_and_undeliverable_records_become_dead_letters,
    reset_lends_done_records_again,
    queues_and_groups_do_not_mix,
    transform_that_is_cancelled_stores_each_result_once,
    transform_sets_aside_what_fails_and_ends_without_its_output,
    transform_that_cannot_store_commits_no_input_of_a_slow_handler,
);

pub(super) async fn play(
    client: Client,
    scenario: impl AsyncFn(&Client) -> Result<()>,
) -> Result<()> {
    for (name, partitions) in [("in", 1), ("out", 2), ("dead", 1)] {
        client
            .create_topic(TopicSpec::new(name).partitions(partitions))
            .await?;
    }
    timeout(LONG, scenario(&client))
        .await
        .context("the scenario hangs")?
}

pub(super) fn input(value: impl ToString) -> Record {
    Record::to("in").value(value.to_string())
}

pub(super) async fn send(client: &Client, records: impl IntoIterator<Item = Record>) -> Result<()> {
    let producer = client.producer(ProducerConfig::default())?;
    for record in records {
        drop(producer.enqueue(record).await?);
    }
    Ok(producer.flush().await?)
}

pub(super) async fn read(client: &Client, topic: &str) -> Result<Vec<ConsumedRecord>> {
    let mut reader = client
        .consumer(topic)
        .start(Position::Start)
        .until(Position::End)
        .open()
        .await?;
    let mut records = Vec::new();
    while let Some(record) = reader.next().await {
        records.push(record?.split().0);
    }
    Ok(records)
}

pub(super) fn values(records: &[ConsumedRecord]) -> Vec<&str> {
    records.iter().map(|it| it.value_str().unwrap()).collect()
}

pub(super) async fn worker(client: &Client, slots: usize) -> Result<Consumer> {
    Ok(client.consumer("in").queue("q").slots(slots).open().await?)
}

pub(super) async fn next(worker: &mut Consumer) -> Result<Delivery> {
    Ok(worker.next().await.context("the worker has ended")??)
}

async fn summary(client: &Client) -> Result<QueueSummary> {
    client
        .groups()
        .describe("q")
        .await?
        .listing
        .queue
        .context("it is no queue")
}

/// Completes when the group has committed this offset.
async fn committed(client: &Client, group: &str, offset: u64) {
    while !client
        .groups()
        .offsets(group)
        .await
        .is_ok_and(|all| all.iter().any(|it| it.offset == offset))
    {
        sleep(10 * MS).await;
    }
}

async fn append_is_stored_whole_at_its_offset_or_not_at_all(client: &Client) -> Result<()> {
    let producer = client.producer(ProducerConfig::default())?;
    let append =
        async |offset, records: Vec<Record>| producer.append_at(("in", 0), offset, records).await;
    assert_eq!(
        append(0, vec![input("a"), input("b")]).await?,
        Append::Stored { end: 2 }
    );
    for offset in [0, 1, 3, u64::MAX] {
        assert_eq!(
            append(offset, vec![input("late")]).await?,
            Append::Conflict { end: 2 }
        );
    }
    send(client, [input("c")]).await?;
    assert_eq!(
        append(2, vec![input("late")]).await?,
        Append::Conflict { end: 3 }
    );
    let large = Record::to("in").value(vec![0; 900 << 10]);
    for wrong in [vec![], vec![input("d"), Record::to("out")], vec![large; 10]] {
        let refused = append(3, wrong).await;
        ensure!(
            matches!(refused, Err(AppendError::NotWritten(_))),
            "{refused:?}"
        );
    }
    let refused = producer
        .append_at(("in", 1), 0, [input("d")])
        .await
        .unwrap_err();
    assert_eq!(refused.cause().code(), "unknown_partition");
    assert_eq!(
        append(3, vec![input("d")]).await?,
        Append::Stored { end: 4 }
    );
    assert_eq!(values(&read(client, "in").await?), ["a", "b", "c", "d"]);
    Ok(())
}

async fn queue_keeps_more_workers_busy_than_it_has_partitions(client: &Client) -> Result<()> {
    const WORKERS: usize = 20;
    send(client, (0..3 * WORKERS).map(input)).await?;
    // No job ends before every worker has one.
    let all_busy = Arc::new(Barrier::new(WORKERS));
    let runs = (0..WORKERS).map(async |_| {
        let all_busy = Arc::clone(&all_busy);
        let handle = move |_| {
            let all_busy = Arc::clone(&all_busy);
            async move {
                all_busy.wait().await;
                Ok::<_, HandlerError>(())
            }
        };
        let done = committed(client, "q", 3 * WORKERS as u64);
        anyhow::Ok(
            worker(client, 1)
                .await?
                .run(RunPolicy::default(), handle, done)
                .await?
                .handled,
        )
    });
    assert_eq!(futures::future::try_join_all(runs).await?, [3; WORKERS]);
    Ok(())
}

async fn attempts_and_pauses_pass_to_the_next_worker(client: &Client) -> Result<()> {
    send(client, ["fails", "waits", "done"].map(input)).await?;
    let mut first = worker(client, 3).await?;
    let (fails, waits, done) = (
        next(&mut first).await?,
        next(&mut first).await?,
        next(&mut first).await?,
    );
    fails.retry_after(Duration::ZERO);
    waits.retry_after(Duration::from_secs(3600));
    ensure!(done.ack());
    first.close(LONG).await?;

    let mut second = worker(client, 3).await?;
    let again = next(&mut second).await?;
    assert_eq!((again.value_str()?, again.attempt), ("fails", 2));
    let queue = summary(client).await?;
    assert_eq!(
        (queue.unfinished, queue.held, queue.delayed, queue.suspects),
        (2, 1, 1, 0)
    );
    again.ack();
    second.control().commit().await?;
    let lag = client.groups().lag("q").await?.remove(0);
    assert_eq!((lag.committed, lag.lag), (Some(1), Some(0)));
    Ok(())
}

async fn delayed_record_takes_no_slot_and_is_not_early(client: &Client) -> Result<()> {
    let mut worker = worker(client, 1).await?;
    let (soon, later) = (
        SystemTime::now() + 700 * MS,
        SystemTime::now() + Duration::from_secs(3600),
    );
    send(
        client,
        [
            input("later").deliver_at(later),
            input("soon").deliver_at(soon),
            input("now"),
        ],
    )
    .await?;
    let mut seen = BTreeSet::new();
    for _ in 0..2 {
        let job = next(&mut worker).await?;
        ensure!(job.attempt == 1 && (job.value_str()? == "now" || SystemTime::now() >= soon));
        seen.insert(job.value_str()?.to_owned());
        job.ack();
    }
    assert_eq!(Vec::from_iter(seen), ["now", "soon"]);
    Ok(())
}

async fn failing_and_undeliverable_records_become_dead_letters(client: &Client) -> Result<()> {
    let never = SystemTime::now() + Duration::from_secs(3650 * 86_400);
    send(
        client,
        [
            input("bad"),
            input("flaky"),
            input("never").deliver_at(never),
            input("hopeless"),
        ],
    )
    .await?;
    let handle = async |job: ConsumedRecord| match job.value_str()? {
        "bad" => Err(HandlerError::from(Failure::never_retry("it is bad"))),
        "flaky" if job.attempt > 1 => Ok(()),
        _ => Err("not now".into()),
    };
    let policy = RunPolicy::default()
        .backoff(MS, 20 * MS)
        .retry_for(200 * MS)
        .dead_letters("dead");
    let report = worker(client, 2)
        .await?
        .run(policy, handle, committed(client, "q", 4))
        .await?;
    assert_eq!((report.handled, report.dead_lettered), (1, 3));
    let letters = read(client, "dead").await?;
    let mut origins = Vec::from_iter(
        letters
            .iter()
            .filter_map(ConsumedRecord::dead_letter_origin),
    );
    origins.sort_by_key(|it| it.offset);
    let [bad, never, hopeless] = &origins[..] else {
        anyhow::bail!("{origins:?}")
    };
    ensure!(
        (bad.offset, bad.attempts, never.attempts) == (0, 1, 0) && hopeless.attempts > 1,
        "{origins:?}"
    );
    ensure!(never.error.contains("retention"), "{never:?}");
    Ok(())
}

async fn reset_lends_done_records_again(client: &Client) -> Result<()> {
    send(client, ["a", "b"].map(input)).await?;
    for round in 0..2 {
        let mut worker = worker(client, 2).await?;
        let (a, b) = (next(&mut worker).await?, next(&mut worker).await?);
        assert_eq!(
            [(a.offset, a.attempt), (b.offset, b.attempt)],
            [(0, 1), (1, 1)],
            "round {round}"
        );
        a.retry_after(Duration::from_secs(3600));
        b.ack();
        worker.close(LONG).await?;
        client
            .groups()
            .reset("q", ResetPlan::new(ResetTo::Start))
            .await?
            .execute()
            .await?;
        assert_eq!(summary(client).await?.unfinished, 0);
    }
    Ok(())
}

async fn queues_and_groups_do_not_mix(client: &Client) -> Result<()> {
    let (worker, _member) = (
        worker(client, 1).await?,
        client.consumer("in").group("g").open().await?,
    );
    let queue = || client.consumer("in").queue("q");
    let refused = [
        client.consumer("in").group("q"),
        client.consumer("in").queue("g"),
        client.consumer("in").group("h").slots(1),
        queue().slots(0),
        queue().slots(4097),
        queue().until(Position::End),
    ];
    for builder in refused {
        assert_eq!(builder.open().await.unwrap_err().kind(), ErrorKind::Invalid);
    }
    let sought = worker.control().seek("in", Position::Start).await;
    assert_eq!(sought.unwrap_err().kind(), ErrorKind::Invalid);
    let copy = async |it: ConsumedRecord| Ok::<_, HandlerError>([it.copy_to("out")]);
    let transformed = worker
        .transform(RunPolicy::default(), copy, pending())
        .await;
    assert_eq!(transformed.unwrap_err().kind(), ErrorKind::Invalid);
    Ok(())
}

async fn transform_that_is_cancelled_stores_each_result_once(client: &Client) -> Result<()> {
    const INPUTS: u64 = 600;
    send(
        client,
        (0..INPUTS).map(|number| input(number).key(format!("k{}", number % 50))),
    )
    .await?;
    // Each run but the last one is dropped without a commit, once it has stored something new.
    for stall_at in [150, 400, INPUTS] {
        let stalled = Arc::new(Notify::new());
        let told = Arc::clone(&stalled);
        let handle = move |record: ConsumedRecord| {
            let told = Arc::clone(&told);
            async move {
                if record.offset >= stall_at {
                    told.notify_one();
                    pending::<()>().await;
                }
                let keyless = Record::to("out").value(format!("-{}", record.offset + 1));
                Ok::<_, HandlerError>([record.copy_to("out"), keyless])
            }
        };
        let member = client
            .consumer("in")
            .group("g")
            .instance("only")
            .commit_interval(LONG);
        let run = member.until(Position::End).open().await?.transform(
            RunPolicy::default(),
            handle,
            pending(),
        );
        let stored = async {
            stalled.notified().await;
            while (read(client, "out").await?.len() as u64) < 2 * (stall_at - 50) {
                sleep(10 * MS).await;
            }
            anyhow::Ok(
                client
                    .add_partitions("out", 2 + u32::try_from(stall_at / 100)?)
                    .await
                    .map(drop)?,
            )
        };
        tokio::select! {
            report = run => drop(report?),
            stored = stored => stored?,
        }
    }
    let results = read(client, "out").await?;
    let mut numbers = Vec::from_iter(values(&results).iter().map(|it| it.parse::<i64>().unwrap()));
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(-600..600));
    for partition in results.chunk_by(|a, b| a.partition == b.partition) {
        let keyed = values(partition)
            .into_iter()
            .filter_map(|it| it.parse::<u64>().ok());
        ensure!(keyed.is_sorted());
    }
    Ok(())
}

async fn transform_sets_aside_what_fails_and_ends_without_its_output(
    client: &Client,
) -> Result<()> {
    send(client, ["a", "skip", "huge", "b", "astray"].map(input)).await?;
    let handle = async |record: ConsumedRecord| {
        let result = Record::to("out").partition(0);
        Ok::<_, HandlerError>(match record.value_str()? {
            "skip" => None,
            "huge" => Some(result.value(vec![0; 5 << 20])),
            "astray" => Some(Record::to("missing")),
            value => Some(result.value(value.to_owned())),
        })
    };
    let policy = RunPolicy::default()
        .dead_letters("dead")
        .order_by(qute_client::OrderBy::Partition);
    let member = client.consumer("in").group("g").open().await?;
    let error = member
        .transform(policy, handle, pending())
        .await
        .unwrap_err();
    assert_eq!(
        (error.kind(), error.topic()),
        (ErrorKind::NotFound, Some("missing"))
    );
    assert_eq!(values(&read(client, "out").await?), ["a", "b"]);
    assert_eq!(values(&read(client, "dead").await?), ["huge"]);
    assert_eq!(client.groups().offsets("g").await?[0].offset, 4);
    Ok(())
}

async fn transform_that_cannot_store_commits_no_input_of_a_slow_handler(
    client: &Client,
) -> Result<()> {
    send(client, ["first", "recreates", "slow"].map(input)).await?;
    let (admin, recreated) = (client.clone(), Arc::new(Notify::new()));
    let handle = move |record: ConsumedRecord| {
        let (admin, recreated) = (admin.clone(), Arc::clone(&recreated));
        async move {
            if record.offset == 1 {
                while read(&admin, "out").await?.is_empty() {
                    sleep(10 * MS).await;
                }
                admin.delete_topic("out").await?;
                admin.create_topic(TopicSpec::new("out")).await?;
                recreated.notify_one();
            } else if record.offset == 2 {
                recreated.notified().await;
                sleep(300 * MS).await;
            }
            Ok::<_, HandlerError>([record.copy_to("out")])
        }
    };
    let member = || client.consumer("in").group("g").until(Position::End).open();
    let failed = member()
        .await?
        .transform(RunPolicy::default(), handle, pending())
        .await;
    assert_eq!(failed.unwrap_err().kind(), ErrorKind::Recreated);
    let copy = async |it: ConsumedRecord| Ok::<_, HandlerError>([it.copy_to("dead")]);
    member()
        .await?
        .transform(RunPolicy::default(), copy, pending())
        .await?;
    assert_eq!(values(&read(client, "dead").await?), ["recreates", "slow"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn cluster_in_memory_counts_crashes_and_lets_time_pass() -> Result<()> {
    let cluster = qute_client::testing::Cluster::new()
        .topic("in", 1)
        .topic("dead", 1);
    let client = cluster.client();
    let due = SystemTime::now() + Duration::from_secs(1800);
    send(&client, [input("poison"), input("later").deliver_at(due)]).await?;
    let (crashing, began) = (cluster.clone(), tokio::time::Instant::now());
    let handle = move |job: ConsumedRecord| {
        let cluster = crashing.clone();
        async move {
            if job.value_str()? == "poison" {
                cluster.expire_members("q");
            }
            Ok::<_, HandlerError>(())
        }
    };
    let policy = RunPolicy::default().dead_letters("dead");
    let worker = client
        .consumer("in")
        .queue("q")
        .session_timeout(Duration::from_secs(300));
    worker
        .slots(1)
        .open()
        .await?
        .run(policy, handle, cluster.until_read_by("q"))
        .await?;
    assert_eq!(values(&cluster.records("dead")), ["poison"]);
    ensure!(began.elapsed() >= Duration::from_secs(1799));
    Ok(())
}
