//! `workload`: workload files of the OpenMessaging Benchmark, run on Qute, with the figures that it gives.
//!
//! | module | holds |
//! | --- | --- |
//! | [`mod@file`] | reading and checking a file |
//! | [`rate`] | when records are due, and the search for the highest rate |
//! | `load` | the producers and consumers, and what they count |
//!
//! A run: create the topics, start consumers and producers, wait until a record of each producer has gone through, warm up,
//! build and drain the backlog if the file wants one, measure, delete the topics.

pub mod file;
mod load;
pub mod rate;

use std::convert::Infallible;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use clap::Args;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use qute_client::{Client, ClientConfig, TopicSpec};
use qute_load::Latencies;
use qute_load::latency::rounded;
use rand::distr::{Alphanumeric, SampleString as _};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::file::Workload;
use self::load::{Counts, Phase, WorkloadRun, group_name};
use self::rate::RateSearch;
use crate::target::{Target, TargetArgs};

/// Requests for topics and groups at once.
const AT_ONCE: usize = 16;
/// One record of each producer has gone through by then.
const READY: Duration = Duration::from_secs(60);
/// Between two lines of figures.
const PERIOD: Duration = Duration::from_secs(10);
/// Between two rates, while the highest is looked for.
const TRIAL: Duration = Duration::from_secs(3);
/// A backlog has to get smaller within this time.
const PROGRESS: Duration = Duration::from_secs(60);

/// So few waiting records are no backlog.
const BACKLOG_NONE: f64 = 1000.0;

/// What to run, and where.
#[derive(Args, Clone, Debug)]
pub struct WorkloadArgs {
    /// Workload files (YAML), run one after the other
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Replicas of each topic [default: automatic]
    #[arg(long)]
    pub replicas: Option<u32>,
    /// Where to run them
    #[command(flatten)]
    pub target: TargetArgs,
}

/// Runs all files. Brokers of its own are new for each.
///
/// # Errors
/// A file makes no sense, which is found before the first one runs, or the load fails.
pub fn measure(args: &WorkloadArgs) -> Result<Value> {
    let mut workloads = Vec::new();
    for file in &args.files {
        let workload = Workload::read(file)?;
        let payloads = workload.payloads()?;
        workloads.push((workload, payloads));
    }
    let runtime = tokio::runtime::Runtime::new()?;
    let mut results = Vec::new();
    for (workload, payloads) in workloads {
        let target = Target::open(&args.target)?;
        let config = ClientConfig::new(&target.bootstrap())?.tls(target.tls());
        let config = config.client_name("qute-bench").call_timeout(READY);
        results.push(runtime.block_on(run(config, &workload, payloads, args.replicas))?);
        target.close()?;
    }
    Ok(json!({ "bench": "workload", "workloads": results }))
}

/// Runs a workload on topics of its own, which are deleted whatever becomes of it.
async fn run(
    config: ClientConfig,
    workload: &Workload,
    payloads: Vec<Bytes>,
    replicas: Option<u32>,
) -> Result<Value> {
    eprintln!("workload {:?}", workload.name);
    let client = Client::connect_with(config).await?;
    let run = Alphanumeric.sample_string(&mut rand::rng(), 8);
    let topics: Vec<String> = (0..workload.topics)
        .map(|number| format!("workload-{run}-{number}"))
        .collect();
    let create = async |topic: &String| {
        let mut spec = TopicSpec::new(topic).partitions(workload.partitions_per_topic);
        if let Some(replicas) = replicas {
            spec = spec.replicas(replicas);
        }
        client.create_topic(spec).await.map(drop)
    };
    let created = stream::iter(&topics).map(create).buffer_unordered(AT_ONCE);
    let measured = match created.try_collect::<()>().await {
        Ok(()) => measure_on(&client, &topics, workload, payloads).await,
        Err(error) => Err(error.into()),
    };
    let delete = async |topic: &String| {
        for group in 0..workload.subscriptions_per_topic {
            // A group that never had a member is not there.
            let _ = client.groups().delete(&group_name(topic, group)).await;
        }
        client.delete_topic(topic).await
    };
    let deleted = stream::iter(&topics).map(delete).buffer_unordered(AT_ONCE);
    let deleted = deleted.try_collect::<()>().await;
    let measured = measured?;
    deleted.context("the topics of this run can't be deleted")?;
    Ok(measured)
}

async fn measure_on(
    client: &Client,
    topics: &[String],
    workload: &Workload,
    payloads: Vec<Bytes>,
) -> Result<Value> {
    let mut search = RateSearch::new();
    let rate = match workload.producer_rate {
        0 => search.rate,
        rate => f64::from(rate),
    };
    let load = Arc::new(WorkloadRun::new(workload, payloads, rate)?);
    let mut tasks = load.start(client, topics, workload).await?;
    let measured = tokio::select! {
        measured = run_phases(&load, workload, rate) => measured,
        error = first_failure(&mut tasks) => Err(error),
        never = adjust_rate(&load, &mut search, workload), if workload.producer_rate == 0 => match never {},
    };
    load.phase.send_replace(Phase::Ended);
    // Each ends within its own limit. What fails now comes after the figures.
    while tasks.join_next().await.is_some() {}
    measured
}

/// Waits until a producer or consumer fails.
async fn first_failure(tasks: &mut JoinSet<Result<()>>) -> anyhow::Error {
    while let Some(ended) = tasks.join_next().await {
        match ended {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return error,
            Err(error) => return error.into(),
        }
    }
    std::future::pending().await
}

/// Follows the highest rate that the cluster sustains.
async fn adjust_rate(
    load: &WorkloadRun,
    search: &mut RateSearch,
    workload: &Workload,
) -> Infallible {
    let mut phase = load.phase.subscribe();
    // It fails only with the load, which ends this, too.
    let _ = phase.wait_for(|phase| *phase == Phase::Running).await;
    let (mut start, mut before) = (Instant::now(), load.counts());
    loop {
        sleep(TRIAL).await;
        let (now, counts) = (Instant::now(), load.counts());
        let seconds = (now - start).as_secs_f64();
        let acknowledged = counts.acknowledged - before.acknowledged;
        search.adjust(
            seconds,
            float(acknowledged),
            float(backlog(&counts, workload)),
        );
        load.pace.change(search.rate);
        (start, before) = (now, counts);
    }
}

async fn run_phases(load: &WorkloadRun, workload: &Workload, rate: f64) -> Result<Value> {
    let producers = u64::from(workload.topics) * u64::from(workload.producers_per_topic);
    let ready = async {
        loop {
            let counts = load.counts();
            if counts.acknowledged == producers && backlog(&counts, workload) == 0 {
                return;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    let ready = timeout(READY, ready).await;
    ready.context("the first records have not reached all consumers within a minute")?;
    load.pace.change(rate);
    load.phase.send_replace(Phase::Running);
    let minutes = |minutes: f64| sleep(Duration::from_secs_f64(minutes * 60.0));
    watch(load, workload, "warm-up", async {
        minutes(workload.warmup_duration_minutes).await;
        Ok(())
    })
    .await?;
    load.take_latencies()?;
    let (start, before) = (Instant::now(), load.counts());
    let mut phases = json!({});
    let periods = watch(load, workload, "test", async {
        if workload.consumer_backlog_size_gb > 0.0 {
            phases = build_and_drain(load, workload).await?;
        }
        minutes(workload.test_duration_minutes).await;
        Ok(())
    })
    .await?;
    let mut report = rates(&before, &load.counts(), start.elapsed(), workload);
    let latencies = load.take_latencies()?;
    report["workload"] = json!(workload.name);
    report["settings"] = serde_json::to_value(workload)?;
    report["publish_latency_ms"] = percentiles(&latencies.publish);
    report["publish_delay_ms"] = percentiles(&latencies.publish_delay);
    report["end_to_end_latency_ms"] = percentiles(&latencies.end_to_end);
    report["backlog_phases"] = phases;
    report["periods"] = json!(periods);
    Ok(report)
}

/// Stops the consumers until the backlog is there, then lets them read it. Returns how long both took.
async fn build_and_drain(load: &WorkloadRun, workload: &Workload) -> Result<Value> {
    let bytes = workload.consumer_backlog_size_gb * f64::from(1 << 30);
    let wanted = bytes / float(u64::try_from(workload.message_size)?);
    let left = (wanted * (1.0 - workload.backlog_drain_ratio)).max(BACKLOG_NONE);
    let waiting = || float(backlog(&load.counts(), workload));
    let start = Instant::now();
    load.phase.send_replace(Phase::Backlog);
    while waiting() < wanted {
        sleep(Duration::from_millis(100)).await;
    }
    let built = start.elapsed();
    load.phase.send_replace(Phase::Running);
    let (mut lowest, mut at) = (f64::INFINITY, Instant::now());
    loop {
        let now = waiting();
        if now <= left {
            break;
        }
        if now < lowest {
            (lowest, at) = (now, Instant::now());
        }
        ensure!(
            at.elapsed() < PROGRESS,
            "the consumers don't catch up: {now} records wait, and for a minute there have not been fewer; lower producerRate"
        );
        sleep(Duration::from_millis(100)).await;
    }
    let drained = start.elapsed() - built;
    Ok(json!({
        "build_s": rounded(built.as_secs_f64()),
        "drain_s": rounded(drained.as_secs_f64()),
    }))
}

/// Prints and collects the rates of each period until `phase` is over.
async fn watch(
    load: &WorkloadRun,
    workload: &Workload,
    name: &str,
    phase: impl Future<Output = Result<()>>,
) -> Result<Vec<Value>> {
    let mut phase = pin!(phase);
    let mut periods = Vec::new();
    loop {
        let (start, before) = (Instant::now(), load.counts());
        let over = timeout(PERIOD, &mut phase).await;
        let period = rates(&before, &load.counts(), start.elapsed(), workload);
        eprintln!("{name}: {period}");
        periods.push(period);
        if let Ok(over) = over {
            return over.map(|()| periods);
        }
    }
}

/// Records that have been written and not read, each counted for every group.
fn backlog(counts: &Counts, workload: &Workload) -> u64 {
    match workload.has_consumers() {
        true => (counts.acknowledged * u64::from(workload.subscriptions_per_topic))
            .saturating_sub(counts.received),
        false => 0,
    }
}

fn rates(before: &Counts, after: &Counts, time: Duration, workload: &Workload) -> Value {
    let a_second = |before: u64, after: u64| float(after - before) / time.as_secs_f64();
    #[allow(clippy::cast_precision_loss)]
    let megabytes = workload.message_size as f64 / 1e6;
    let published = a_second(before.acknowledged, after.acknowledged);
    let consumed = a_second(before.received, after.received);
    json!({
        "seconds": rounded(time.as_secs_f64()),
        "publish_rate": rounded(published),
        "publish_mb_per_s": rounded(published * megabytes),
        "publish_error_rate": rounded(a_second(before.failed, after.failed)),
        "consume_rate": rounded(consumed),
        "consume_mb_per_s": rounded(consumed * megabytes),
        "backlog": backlog(after, workload),
    })
}

fn percentiles(latencies: &Latencies) -> Value {
    json!({
        "avg": rounded(latencies.mean()),
        "p50": latencies.at(0.5),
        "p75": latencies.at(0.75),
        "p95": latencies.at(0.95),
        "p99": latencies.at(0.99),
        "p99_9": latencies.at(0.999),
        "p99_99": latencies.at(0.9999),
        "max": latencies.at(1.0),
    })
}

#[allow(clippy::cast_precision_loss)]
fn float(records: u64) -> f64 {
    records as f64
}
