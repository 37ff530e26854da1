//! The load of `qute-load` on NATS JetStream.
//!
//! A stream stands for a partition: it is what NATS replicates on its own. Every stream is written through a connection to
//! the server that leads it. Of few streams, each has a connection of its own, and the leaders are spread evenly; of many, NATS
//! chooses the leaders.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use async_nats::jetstream::consumer::{DeliverPolicy, pull};
use async_nats::jetstream::context::ContextBuilder;
use async_nats::jetstream::{Context, stream};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use jetstream_extra::batch_publish_fast::FastPublishExt as _;
use qute_load::schedule::{STAMP_BYTES, Schedule, filler};
use qute_load::{Control, Latencies, Load, Report};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// How long an attempt to write may take. While a stream changes its leader, acknowledgements get lost.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Attempts for a record or a batch.
const ATTEMPTS: usize = 12;
/// Acknowledgements that a batch may wait for: the most that the client allows.
const ACKNOWLEDGEMENTS: u16 = 3;
/// Streams that get connections of their own, and that are created at once.
const CONNECTIONS: usize = 6;
/// How long reading may take.
const READ: Duration = Duration::from_secs(60);

/// Streams that stand for partitions.
#[derive(Debug)]
pub struct Nats {
    streams: Arc<[NatsStream]>,
}

#[derive(Clone, Debug)]
struct NatsStream {
    /// Connected to the leader.
    jetstream: Context,
    /// Name of the stream and of its only subject.
    name: String,
}

impl Nats {
    /// Creates the streams. Fails as long as the servers are no cluster yet.
    pub async fn create(servers: &[String], partitions: usize) -> Result<Self> {
        let mut connections = Vec::new();
        for server in servers.iter().cycle().take(CONNECTIONS) {
            connections.push(connect(server).await?);
        }
        let any = &connections[0];
        let create = async |number: usize| {
            let name = format!("p{number}");
            let config = stream::Config {
                name: name.clone(),
                num_replicas: servers.len(),
                allow_batch_publish: true,
                ..stream::Config::default()
            };
            let created = any.create_stream(config).await?;
            let connection = if partitions <= CONNECTIONS {
                lead(any, &name, &format!("n{}", number % servers.len())).await?;
                number
            } else {
                let cluster = created.cached_info().cluster.as_ref();
                let leader = cluster.and_then(|it| it.leader.as_deref()?.strip_prefix('n'));
                let leader: usize = leader.context("a stream has no leader")?.parse()?;
                (leader + number * servers.len()) % CONNECTIONS
            };
            let jetstream = connections[connection].clone();
            anyhow::Ok(NatsStream { jetstream, name })
        };
        let created = futures::stream::iter(0..partitions).map(create);
        let streams: Vec<_> = created.buffered(CONNECTIONS).try_collect().await?;
        Ok(Self {
            streams: streams.into(),
        })
    }

    /// Writes records one by one, each with an acknowledgement of its own; [`Load::concurrency`] are in flight.
    pub async fn produce(&self, load: &Load, control: &Control) -> Result<Report> {
        let job = Arc::new(PublishJob::new(load, control)?);
        let mut senders = JoinSet::new();
        for _ in 0..load.concurrency {
            senders.spawn(publish(Arc::clone(&job), Arc::clone(&self.streams)));
        }
        finish(senders).await?;
        job.report(load)
    }

    /// Each of [`Load::producers`] writes to one of few streams, through a connection of its own to that stream's leader.
    pub async fn produce_apart(
        &self,
        servers: &[String],
        load: &Load,
        control: &Control,
    ) -> Result<Report> {
        let mut writers = Vec::new();
        let led = self.streams.iter().zip(servers.iter().cycle());
        for (stream, leader) in led.cycle().take(load.producers) {
            let (jetstream, name) = (connect(leader).await?, stream.name.clone());
            writers.push(Arc::from([NatsStream { jetstream, name }]));
        }
        let job = Arc::new(PublishJob::new(load, control)?);
        finish(
            writers
                .into_iter()
                .map(|it| publish(Arc::clone(&job), it))
                .collect(),
        )
        .await?;
        job.report(load)
    }

    /// Writes records by NATS's fast batch publishing: a publisher for each stream, and acknowledgements that cover many
    /// records. [`Load::concurrency`] are in flight at most.
    pub async fn produce_batches(&self, load: &Load, control: &Control) -> Result<Report> {
        let in_flight = load.concurrency / self.streams.len();
        let every = u16::try_from(in_flight / usize::from(ACKNOWLEDGEMENTS))?;
        let job = Arc::new(PublishJob::new(load, control)?);
        let mut senders = JoinSet::new();
        for stream in self.streams.iter() {
            let stream = stream.clone();
            let job = Arc::clone(&job);
            senders.spawn(async move {
                let mut open = VecDeque::new();
                let mut attempt = 1;
                while let Err(error) = stream.publish_batch(&job, every, &mut open).await {
                    job.check_retry(&error, attempt)?;
                    attempt += 1;
                }
                Ok(())
            });
        }
        finish(senders).await?;
        job.report(load)
    }

    /// Reads all streams side by side from their start, `records_max` records in all.
    pub async fn consume(&self, records_max: u64) -> Result<Report> {
        let start = Instant::now();
        let of_each = records_max / u64::try_from(self.streams.len())?;
        let mut readers = JoinSet::new();
        for stream in self.streams.iter() {
            let stream = stream.clone();
            readers.spawn(async move {
                let records = timeout(READ, read(&stream, of_each)).await;
                records.context("reading has not ended within a minute")?
            });
        }
        let (mut records, mut bytes) = (0, 0);
        while let Some(ended) = readers.join_next().await {
            let (read, length) = ended??;
            records += read;
            bytes += length;
        }
        Ok(Report {
            records,
            bytes,
            errors: 0,
            first_error: None,
            seconds: start.elapsed().as_secs_f64(),
            latency: None,
            acknowledged: None,
        })
    }
}

impl NatsStream {
    /// Writes a record and waits for its acknowledgement.
    async fn publish(&self, value: Bytes) -> Result<()> {
        let acknowledgement = self.jetstream.publish(self.name.clone(), value);
        acknowledgement.await?.await?;
        Ok(())
    }

    /// Begins to read. Also returns how many records there are.
    async fn open(&self) -> Result<(pull::Ordered, u64)> {
        let stream = self.jetstream.get_stream(&self.name).await?;
        let stored = stream.cached_info().state.messages;
        let consumer = stream.create_consumer(pull::OrderedConfig {
            deliver_policy: DeliverPolicy::All,
            ..pull::OrderedConfig::default()
        });
        Ok((consumer.await?.messages().await?, stored))
    }

    /// Writes a batch of all records that are left, first those in `open`: they were due then and have no acknowledgement.
    /// After an error, `open` holds what a new batch has to begin with.
    async fn publish_batch(
        &self,
        job: &PublishJob,
        every: u16,
        open: &mut VecDeque<Instant>,
    ) -> Result<()> {
        let publisher = self.jetstream.fast_publish().flow(every);
        let publisher = publisher.max_outstanding_acks(ACKNOWLEDGEMENTS);
        let mut publisher = publisher.build()?;
        let (mut sent, mut acknowledged) = (0, 0);
        loop {
            if sent == open.len() {
                match job.schedule.next().await {
                    Some((_, due)) => open.push_back(due),
                    None => break,
                }
            }
            let value = job.value(open[sent]);
            let state = publisher.add(self.name.clone(), value).await?;
            sent += 1;
            let new = usize::try_from(state.ack_sequence.saturating_sub(acknowledged))?;
            acknowledged = acknowledged.max(state.ack_sequence);
            job.acknowledged(open.drain(..new));
            sent -= new;
        }
        if publisher.size() > 0 {
            publisher.close().await?;
            job.acknowledged(open.drain(..));
        }
        Ok(())
    }
}

/// Writes one record after the other, to the streams in turn.
async fn publish(job: Arc<PublishJob>, streams: Arc<[NatsStream]>) -> Result<()> {
    while let Some((number, due)) = job.schedule.next().await {
        let stream = &streams[usize::try_from(number)? % streams.len()];
        let mut attempt = 1;
        while let Err(error) = stream.publish(job.value(due)).await {
            job.check_retry(&error, attempt)?;
            attempt += 1;
        }
        job.acknowledged([due]);
    }
    Ok(())
}

/// Reads a stream's first records and returns how many there were, and their bytes.
async fn read(partition: &NatsStream, records_max: u64) -> Result<(u64, u64)> {
    let mut attempt = 1;
    let (mut messages, stored) = loop {
        match partition.open().await {
            Err(error) if attempt < ATTEMPTS => {
                eprintln!("{} is not open for reading yet: {error:#}", partition.name);
                attempt += 1;
            }
            opened => break opened?,
        }
    };
    let (mut records, mut bytes) = (0, 0);
    while records < records_max.min(stored) {
        let message = messages.next().await.context("the stream has ended")??;
        records += 1;
        bytes += u64::try_from(message.payload.len())?;
    }
    Ok((records, bytes))
}

pub async fn connect(server: &str) -> Result<Context> {
    let client = async_nats::connect(format!("nats://{server}")).await?;
    Ok(ContextBuilder::new().timeout(TIMEOUT).build(client))
}

/// Makes a server the leader of a stream.
async fn lead(jetstream: &Context, stream: &str, server: &str) -> Result<()> {
    let chosen = async {
        loop {
            let info = jetstream.get_stream(stream).await?.cached_info().clone();
            let leader = info.cluster.and_then(|cluster| cluster.leader);
            if leader.as_deref() == Some(server) {
                return anyhow::Ok(());
            }
            // It is refused while there is no leader, and then tried again.
            let body = json!({"placement": {"preferred": server}});
            let _: Value = jetstream
                .request(format!("STREAM.LEADER.STEPDOWN.{stream}"), &body)
                .await?;
            sleep(Duration::from_millis(300)).await;
        }
    };
    timeout(Duration::from_secs(30), chosen)
        .await
        .with_context(|| format!("{server} doesn't become the leader of {stream}"))?
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn finish(mut senders: JoinSet<Result<()>>) -> Result<()> {
    while let Some(ended) = senders.join_next().await {
        ended??;
    }
    Ok(())
}

/// What all senders of a run share.
struct PublishJob {
    schedule: Schedule,
    filler: Bytes,
    has_retried: AtomicBool,
    seen: Mutex<Seen>,
}

struct Seen {
    latencies: Latencies,
    first: Option<Instant>,
    last: Option<Instant>,
}

impl PublishJob {
    fn new(load: &Load, control: &Control) -> Result<Self> {
        let length = load.record_bytes.checked_sub(STAMP_BYTES);
        Ok(Self {
            schedule: Schedule::new(load, control.clone()),
            filler: filler(length.context("records are too small")?),
            has_retried: AtomicBool::new(false),
            seen: Mutex::new(Seen {
                latencies: Latencies::new()?,
                first: None,
                last: None,
            }),
        })
    }

    fn value(&self, due: Instant) -> Bytes {
        self.schedule.value(due, &self.filler)
    }

    /// Returns the error if there were enough attempts. Otherwise the next one may begin.
    fn check_retry(&self, error: &anyhow::Error, attempt: usize) -> Result<()> {
        ensure!(attempt < ATTEMPTS, "{error:#}, after {attempt} attempts");
        if !self.has_retried.swap(true, Relaxed) {
            eprintln!("the first write that has to be repeated: {error:#}");
        }
        Ok(())
    }

    /// Counts records that were due then and have been acknowledged now.
    fn acknowledged(&self, due: impl IntoIterator<Item = Instant>) {
        let now = Instant::now();
        let mut seen = lock(&self.seen);
        for due in due {
            seen.latencies.record(now.saturating_duration_since(due));
            seen.first = Some(seen.first.map_or(due, |first| first.min(due)));
            seen.last = Some(now);
        }
    }

    fn report(self: Arc<Self>, load: &Load) -> Result<Report> {
        let job = Arc::into_inner(self).ok_or_else(|| anyhow!("a sender is left"))?;
        let seen = job
            .seen
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner);
        let records = seen.latencies.count();
        ensure!(records > 0, "no record was acknowledged");
        let span = seen.first.zip(seen.last);
        Ok(Report {
            records,
            bytes: records * u64::try_from(load.record_bytes)?,
            errors: 0,
            first_error: None,
            seconds: span.map_or(0.0, |(first, last)| (last - first).as_secs_f64()),
            latency: Some(seen.latencies),
            acknowledged: None,
        })
    }
}
