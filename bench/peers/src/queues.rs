//! Workers with empty jobs, on a Qute queue and on a synced NATS work queue. Both have one partition of three replicas.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use async_nats::jetstream::consumer::{AckPolicy, PullConsumer, pull};
use async_nats::jetstream::stream;
use futures::{StreamExt as _, TryStreamExt as _};
use qute_client::{Client, HandlerError, ProducerConfig, Record, RunPolicy, TopicSpec};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cases::once_formed;
use crate::nats;
use crate::servers::{Servers, System};

const NAME: &str = "jobs";
const BACKLOG: u64 = 200_000;
const JOB: &[u8] = &[b'j'; 100];
/// Each has a connection of its own.
const WORKERS: usize = 4;
/// The jobs that a worker holds.
const SLOTS: [usize; 3] = [1, 16, 256];
const POLL: Duration = Duration::from_millis(50);

/// Prints a line of JSON for each round and number of slots.
pub async fn measure(
    rounds: u32,
    limit: Duration,
    broker: &Path,
    nats_server: &Path,
    data_dir: &Path,
) -> Result<()> {
    for round in 1..=rounds {
        for slots in SLOTS {
            let mut systems = [
                System::Qute(broker),
                System::Nats {
                    program: nats_server,
                    is_synced: true,
                },
            ];
            systems.rotate_left(usize::from(round % 2 == 0));
            let (mut qute, mut nats) = (0.0, 0.0);
            for system in systems {
                let servers = Servers::start(system, data_dir)?;
                let addresses = &servers.addresses;
                let failed = || format!("{system:?}\n{}", servers.log_ends());
                match system {
                    System::Qute(_) => {
                        qute = on_qute(addresses, slots, limit)
                            .await
                            .with_context(failed)?
                    }
                    _ => {
                        nats = on_nats(addresses, slots, limit)
                            .await
                            .with_context(failed)?
                    }
                }
            }
            let ratio = (qute / nats * 100.0).round() / 100.0;
            println!(
                "{}",
                json!({"round": round, "slots": slots, "qute_jobs_per_s": qute.round(), "nats_jobs_per_s": nats.round(), "ratio": ratio})
            );
        }
    }
    Ok(())
}

/// Jobs a second, from the first one that the servers count as `done` until the limit or the last one.
async fn rate(
    limit: Duration,
    workers: &mut JoinSet<Result<()>>,
    mut done: impl AsyncFnMut() -> Result<u64>,
) -> Result<f64> {
    let mut first = None;
    loop {
        if let Some(ended) = workers.try_join_next() {
            ended??;
        }
        let jobs = done().await?;
        if jobs > 0 {
            let (began, before) = *first.get_or_insert((Instant::now(), jobs));
            if jobs >= BACKLOG || began.elapsed() >= limit {
                return Ok((jobs - before) as f64 / began.elapsed().as_secs_f64());
            }
        }
        sleep(POLL).await;
    }
}

async fn on_qute(addresses: &[String], slots: usize, limit: Duration) -> Result<f64> {
    let connect = async || Client::connect(&addresses.join(",")).await;
    let client = once_formed(async || {
        let client = connect().await?;
        client
            .create_topic(TopicSpec::new(NAME).partitions(1).replicas(3))
            .await?;
        Ok(client)
    })
    .await?;
    let producer = client.producer(ProducerConfig::default())?;
    for _ in 0..BACKLOG {
        drop(producer.enqueue(Record::to(NAME).value(JOB)).await?);
    }
    producer.flush().await?;
    let mut workers = JoinSet::new();
    for _ in 0..WORKERS {
        let jobs = connect().await?.consumer(NAME).queue(NAME).open().await?;
        workers.spawn(async move {
            let handle = async |_| Ok::<_, HandlerError>(());
            jobs.run(
                RunPolicy::default().concurrency(slots),
                handle,
                std::future::pending(),
            )
            .await?;
            Ok(())
        });
    }
    let committed = async || {
        Ok(client
            .groups()
            .offsets(NAME)
            .await?
            .first()
            .map_or(0, |it| it.offset))
    };
    rate(limit, &mut workers, committed).await
}

async fn on_nats(addresses: &[String], slots: usize, limit: Duration) -> Result<f64> {
    let stream = once_formed(async || {
        let config = stream::Config {
            name: NAME.to_owned(),
            num_replicas: 3,
            retention: stream::RetentionPolicy::WorkQueue,
            ..stream::Config::default()
        };
        Ok(nats::connect(&addresses[0])
            .await?
            .create_stream(config)
            .await?)
    })
    .await?;
    let cluster = stream.cached_info().cluster.as_ref();
    let leader = cluster.and_then(|it| {
        it.leader
            .as_deref()?
            .strip_prefix('n')?
            .parse::<usize>()
            .ok()
    });
    let leader = &addresses[leader.context("the stream has no leader")?];
    let jetstream = nats::connect(leader).await?;
    let publish = async |_| anyhow::Ok(jetstream.publish(NAME, JOB.into()).await?.await?);
    let published = futures::stream::iter(0..BACKLOG)
        .map(publish)
        .buffer_unordered(4096);
    published.try_for_each(async |_| Ok(())).await?;
    let config = pull::Config {
        durable_name: Some(NAME.to_owned()),
        ack_policy: AckPolicy::Explicit,
        // As in Qute, a job's slot is free once its acknowledgement is stored.
        max_ack_pending: i64::try_from(WORKERS * slots)?,
        ..pull::Config::default()
    };
    let mut watched = stream.create_consumer(config).await?;
    let mut workers = JoinSet::new();
    for _ in 0..WORKERS {
        let consumer: PullConsumer = nats::connect(leader)
            .await?
            .get_consumer_from_stream(NAME, NAME)
            .await?;
        workers.spawn(async move {
            let mut jobs = consumer
                .stream()
                .max_messages_per_batch(slots)
                .messages()
                .await?;
            while let Some(job) = jobs.next().await {
                job?.ack().await.map_err(anyhow::Error::from_boxed)?;
            }
            Ok(())
        });
    }
    rate(limit, &mut workers, async || {
        Ok(watched.info().await?.ack_floor.stream_sequence)
    })
    .await
}
