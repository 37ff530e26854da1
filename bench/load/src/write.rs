//! Writing: one task for each producer, with as many records in flight as are asked for.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use qute_client::{Client, Producer, ProducerConfig, Record, SendError, Written};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::schedule::{STAMP_BYTES, Schedule, filler};
use crate::{Control, Error, Latencies, Load, Report};

/// How long closing the producer may take.
const CLOSE: Duration = Duration::from_secs(30);

/// Writes records and waits for their acknowledgements.
///
/// Records that ran out of time are counted and the run goes on; one that is refused for good ends
/// it, as the others would be, too.
///
/// # Errors
/// The load makes no sense, or there can be no producer. What became of records is in the report.
///
/// # Cancel safety
/// Dropped, records in flight may still be written.
pub async fn produce(client: &Client, load: &Load, control: &Control) -> Result<Report, Error> {
    produce_through(std::slice::from_ref(client), load, control).await
}

/// As [`produce`], with the producers spread over these clients, each of which has its own connections.
///
/// # Errors
/// As [`produce`].
pub async fn produce_through(
    clients: &[Client],
    load: &Load,
    control: &Control,
) -> Result<Report, Error> {
    load.check()?;
    let schedule = Arc::new(Schedule::new(load, control.clone()));
    Ok(send_all(clients, load, schedule, control).await?.report)
}

/// What all senders saw.
pub(crate) struct SentAll {
    pub report: Report,
    /// Those of the warm-up included.
    pub acknowledged: u64,
}

/// The number of a record, when it was due, and what became of it.
type Sent = (u64, Instant, Result<Written, SendError>);

/// What the senders saw.
struct SentTotals {
    latencies: Latencies,
    records: u64,
    acknowledged: u64,
    errors: u64,
    first_error: Option<qute_client::Error>,
    first: Option<Instant>,
    last: Option<Instant>,
}

/// What every sender shares.
struct Job {
    producers: Vec<Producer>,
    schedule: Arc<Schedule>,
    control: Control,
    topic: Arc<str>,
    filler: Bytes,
    keys: u64,
    warmup: u64,
    seen: Mutex<SentTotals>,
}

/// Sends everything.
pub(crate) async fn send_all(
    clients: &[Client],
    load: &Load,
    schedule: Arc<Schedule>,
    control: &Control,
) -> Result<SentAll, Error> {
    let config = ProducerConfig::default()
        .linger(load.linger)
        .batch_bytes(load.batch_bytes)
        .compression(load.compression)
        .delivery_timeout(load.delivery_timeout);
    let producers = clients
        .iter()
        .cycle()
        .take(load.producers.max(1))
        .map(|client| client.producer(config.clone()));
    let job = Arc::new(Job {
        producers: producers.collect::<Result<_, _>>()?,
        schedule,
        control: control.clone(),
        topic: load.topic.as_str().into(),
        filler: filler(load.record_bytes - STAMP_BYTES),
        keys: load.keys,
        warmup: load.warmup,
        seen: Mutex::new(SentTotals {
            latencies: Latencies::new()?,
            records: 0,
            acknowledged: 0,
            errors: 0,
            first_error: None,
            first: None,
            last: None,
        }),
    });
    let mut senders = JoinSet::new();
    let in_flight_max = load.concurrency.max(1);
    for (number, producer) in job.producers.iter().enumerate() {
        let rest = usize::from(number < in_flight_max % job.producers.len());
        let share = in_flight_max / job.producers.len() + rest;
        senders.spawn(send(Arc::clone(&job), producer.clone(), share));
    }
    while let Some(ended) = senders.join_next().await {
        ended.map_err(|error| Error::Measuring(error.to_string()))?;
    }
    let job = Arc::into_inner(job);
    let job = job.ok_or_else(|| Error::Measuring("a sender is left".to_owned()))?;
    let all = job.seen.into_inner();
    for producer in job.producers {
        let closed = producer.close(CLOSE).await;
        closed.map_err(qute_client::Error::from)?;
    }
    let seconds = all
        .first
        .zip(all.last)
        .map_or(0.0, |(first, last)| (last - first).as_secs_f64());
    let record_bytes = u64::try_from(load.record_bytes).unwrap_or(u64::MAX);
    Ok(SentAll {
        acknowledged: all.acknowledged,
        report: Report {
            records: all.records,
            bytes: all.records.saturating_mul(record_bytes),
            errors: all.errors,
            first_error: all.first_error,
            seconds,
            latency: Some(all.latencies),
            acknowledged: None,
        },
    })
}

async fn send(job: Arc<Job>, producer: Producer, in_flight_max: usize) {
    let mut in_flight = InFlight {
        job: &job,
        tickets: FuturesUnordered::new(),
    };
    while in_flight_max > 0
        && let Some((number, due)) = in_flight.during(job.schedule.next()).await
    {
        let enqueued = producer.enqueue(job.record(number, due));
        match in_flight.during(enqueued).await {
            Ok(ticket) => in_flight
                .tickets
                .push(ticket.map(move |written| (number, due, written))),
            Err(error) => job.sent([(number, due, Err(error))]),
        }
        while in_flight.tickets.len() >= in_flight_max {
            in_flight.next().await;
        }
    }
    while !in_flight.tickets.is_empty() {
        in_flight.next().await;
    }
}

/// The records of a producer that have no result yet.
struct InFlight<'a, T> {
    job: &'a Job,
    tickets: FuturesUnordered<T>,
}

impl<T: Future<Output = Sent>> InFlight<'_, T> {
    /// Counts results until `other` is done.
    async fn during<O>(&mut self, other: impl Future<Output = O>) -> O {
        let mut other = pin!(other);
        loop {
            tokio::select! {
                biased;
                () = self.next(), if !self.tickets.is_empty() => {}
                output = &mut other => return output,
            }
        }
    }

    /// Waits for results, and counts all that are there.
    async fn next(&mut self) {
        let first = self.tickets.next().await;
        // A batch answers many at once.
        let others = std::iter::from_fn(|| self.tickets.next().now_or_never().flatten());
        self.job.sent(first.into_iter().chain(others));
    }
}

impl Job {
    fn record(&self, number: u64, due: Instant) -> Record {
        let value = self.schedule.value(due, &self.filler);
        let record = Record::to(Arc::clone(&self.topic)).value(value);
        match number.checked_rem(self.keys) {
            Some(key) => record.key(format!("key{key}")),
            None => record,
        }
    }

    /// These records have their results now.
    fn sent(&self, results: impl IntoIterator<Item = Sent>) {
        let now = Instant::now();
        let mut seen = self.seen.lock();
        let mut acknowledged = 0;
        for (number, due, written) in results {
            match written {
                Ok(_) => {
                    acknowledged += 1;
                    if number >= self.warmup {
                        seen.latencies.record(now.saturating_duration_since(due));
                        seen.records += 1;
                        seen.first = Some(seen.first.map_or(due, |first| first.min(due)));
                        seen.last = Some(now);
                    }
                }
                Err(error) => {
                    seen.errors += 1;
                    if !error.cause().is_retriable() {
                        self.control.stop();
                    }
                    seen.first_error.get_or_insert_with(|| error.into());
                }
            }
        }
        seen.acknowledged += acknowledged;
        self.control.count(acknowledged);
    }
}
