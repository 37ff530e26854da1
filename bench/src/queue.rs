//! Work queues: how busy their workers are, and what delayed records cost.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};
use clap::Args;
use qute_client::{Client, HandlerError, ProducerConfig, Record, RunPolicy};
use qute_e2e::cluster::Cluster;
use qute_e2e::procfs;
use qute_load::latency::rounded;
use qute_proto::queue::{Demand, Queue, UNFINISHED_MAX};
use qute_proto::v1::{self, settlement::Outcome};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::target;

const NAME: &str = "bench-jobs";

/// Workers of one job at a time, on one partition.
#[derive(Args, Clone, Debug)]
pub struct QueueArgs {
    /// Workers, each with a client of its own
    #[arg(long, default_value_t = 50)]
    pub workers: u32,
    /// How long each job takes
    #[arg(long, value_parser = humantime::parse_duration, default_value = "100ms")]
    pub job: Duration,
    /// How long to watch
    #[arg(long, value_parser = humantime::parse_duration, default_value = "10s")]
    pub duration: Duration,
}

fn prepare() -> Result<(Cluster, Runtime, Client)> {
    let cluster = target::own(3)?;
    cluster.create_topic(NAME, 1, 3)?;
    let runtime = Runtime::new()?;
    let client = runtime.block_on(Client::connect(&cluster.bootstrap()))?;
    Ok((cluster, runtime, client))
}

async fn send(client: &Client, records: impl Iterator<Item = Record>) -> Result<()> {
    let producer = client.producer(ProducerConfig::default())?;
    for record in records {
        drop(producer.enqueue(record.value(vec![b'j'; 100])).await?);
    }
    Ok(producer.flush().await?)
}

/// The share of their time that the workers spend in jobs, while there is a backlog.
///
/// # Errors
/// When the cluster misbehaves.
#[allow(clippy::cast_precision_loss, reason = "figures for people")]
pub fn busy(args: &QueueArgs) -> Result<Value> {
    const WARM_UP: Duration = Duration::from_secs(2);
    let (cluster, runtime, client) = prepare()?;
    let rounds = (2 * (args.duration + WARM_UP)).as_millis() / args.job.as_millis().max(1);
    let (done, job) = (Arc::new(AtomicU64::new(0)), args.job);
    let (jobs, seconds) = runtime.block_on(async {
        send(
            &client,
            (0..rounds * u128::from(args.workers)).map(|_| Record::to(NAME)),
        )
        .await?;
        let mut workers = JoinSet::new();
        for _ in 0..args.workers {
            let (client, done) = (
                Client::connect(&cluster.bootstrap()).await?,
                Arc::clone(&done),
            );
            let handle = move |_| {
                let done = Arc::clone(&done);
                async move {
                    sleep(job).await;
                    done.fetch_add(1, Relaxed);
                    Ok::<_, HandlerError>(())
                }
            };
            let jobs = client.consumer(NAME).queue(NAME).open().await?;
            workers.spawn(jobs.run(
                RunPolicy::default().concurrency(1),
                handle,
                std::future::pending(),
            ));
        }
        sleep(WARM_UP).await;
        let (before, began) = (done.load(Relaxed), Instant::now());
        sleep(args.duration).await;
        anyhow::Ok((
            (done.load(Relaxed) - before) as f64,
            began.elapsed().as_secs_f64(),
        ))
    })?;
    cluster.stop()?;
    // What the timer adds to a job counts as idle.
    let busy = jobs * job.as_secs_f64() / seconds / f64::from(args.workers);
    Ok(
        json!({"workers": args.workers, "jobs_per_s": rounded(jobs / seconds), "busy_percent": rounded(100.0 * busy)}),
    )
}

/// The memory of brokers, as more and more records are delayed. Each has a time of its own.
///
/// # Errors
/// When the cluster misbehaves.
#[allow(clippy::cast_precision_loss, reason = "figures for people")]
pub fn delayed(totals: &[u64]) -> Result<Value> {
    let (mut cluster, runtime, client) = prepare()?;
    let (due, mut sent, mut rows) = (SystemTime::now() + Duration::from_secs(3600), 0, Vec::new());
    let jobs = runtime.block_on(client.consumer(NAME).queue(NAME).slots(1024).open())?;
    let handle = async |_| Err::<(), HandlerError>("no job is due".into());
    let worker = runtime.spawn(jobs.run(RunPolicy::default(), handle, std::future::pending()));
    for &total in [0].iter().chain(totals) {
        let began = Instant::now();
        runtime.block_on(async {
            let records = (sent..total)
                .map(|it| Record::to(NAME).deliver_at(due + Duration::from_millis(it)));
            send(&client, records).await?;
            let delayed = async || {
                client
                    .groups()
                    .describe(NAME)
                    .await?
                    .listing
                    .queue
                    .context("it is no queue")
            };
            while delayed().await?.delayed < total.min(UNFINISHED_MAX) {
                anyhow::ensure!(!worker.is_finished(), "the worker has ended");
                sleep(Duration::from_millis(20)).await;
            }
            Ok(())
        })?;
        let (seconds, mut resident, mut state) = (began.elapsed().as_secs_f64(), Vec::new(), 0.0);
        for node in &mut cluster.nodes {
            resident.push(rounded(
                procfs::resident_bytes(node.process()?.pid())? as f64 / 1e6,
            ));
            state += node.metrics()?.sum("qute_group_state_bytes");
        }
        rows.push(json!({
            "delayed": total, "seconds": rounded(seconds), "resident_mb": resident,
            "state_bytes": state, "checkpoint_bytes": checkpoint_bytes(total),
        }));
        sent = total;
    }
    worker.abort();
    cluster.stop()?;
    Ok(rows.into())
}

/// What such a queue adds to the checkpoint of its partition of `__groups`.
fn checkpoint_bytes(delayed: u64) -> usize {
    let (mut queue, now_ms) = (Queue::default(), qute_env::time::unix_ms());
    let (topic_id, member) = (
        qute_proto::ids::TopicId::random().to_wire(),
        qute_proto::ids::MemberId::random(),
    );
    let mut request = v1::ExchangeRequest {
        slots: 1,
        ends: vec![v1::PartitionEnd {
            topic_id: topic_id.clone(),
            high_watermark: delayed,
            ..Default::default()
        }],
        ..Default::default()
    };
    for offset in 0..=delayed {
        queue.exchange(
            &request,
            &Demand::new(member, &request, |_| true, now_ms, UNFINISHED_MAX),
            |_| Some(0),
            offset + 1,
        );
        request.settlements = vec![v1::Settlement {
            topic_id: topic_id.clone(),
            partition: 0,
            start: offset,
            end: offset + 1,
            grant: offset + 1,
            outcome: Some(Outcome::DueMs(now_ms + 3_600_000 + offset)),
        }];
    }
    prost::Message::encoded_len(&queue.to_state())
}
