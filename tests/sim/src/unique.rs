//! Unique jobs, beside the other work of a seed. Their senders share a few texts and are killed, while the topic grows and its
//! replicas move.
//!
//! S44: the periods of a text's records do not overlap, each answer names a stored record with that text, and a duplicate is
//! answered only within that record's period. The verdict reads the log, and measures by the clock of the simulation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use parking_lot::Mutex;
use qute_client::{
    Client, ClientConfig, ErrorKind, Position, Producer, ProducerConfig, Record, SendError,
    TopicSpec, Unique,
};
use qute_env::random::rng;
use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use tokio::time::{Instant, sleep, timeout};

use crate::jobs::{one_of, up_to};
use crate::until;
use crate::world::{Host, Process};

const TOPIC: &str = "unique.jobs";
/// The period of each text. The longest ones outlast the work of most seeds.
const PERIODS_MS: [u64; 6] = [500, 3000, 8000, 20_000, 60_000, 600_000];
/// Brokers count in milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);
/// For anything that a healed cluster owes.
const WITHIN: Duration = Duration::from_mins(4);

/// A partition and an offset.
type Place = (u32, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Stored(Place),
    Duplicate(Place),
    NotWritten,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    text: usize,
    began: Instant,
    /// `None` if it may be written, or its sender was killed.
    ended: Option<(Instant, Outcome)>,
}

#[derive(Clone, Copy, Debug)]
struct Stored {
    /// The index of its send, which is its value.
    number: usize,
    time_ms: u64,
}

pub(crate) struct UniqueJobs {
    config: ClientConfig,
    hosts: [Arc<Host>; 2],
    sent: Arc<Mutex<Vec<Sent>>>,
}

impl UniqueJobs {
    /// The topic whose first partition is moved.
    pub(crate) const MOVED: &str = TOPIC;

    /// Creates the topic.
    pub(crate) async fn start(config: ClientConfig, hosts: [Arc<Host>; 2]) -> Result<Self> {
        let spec = TopicSpec::new(TOPIC).partitions(one_of([1, 1, 2]));
        let admin = Client::lazy(config.clone())?.admin();
        admin
            .create_topic(spec.config("retention_ms", "-1"))
            .await?;
        Ok(Self {
            config,
            hosts,
            sent: Arc::default(),
        })
    }

    /// Sends and disturbs for about so long.
    pub(crate) async fn work(&self, length: Duration) -> Result<()> {
        let end = Instant::now() + length;
        let [one, other] = self.hosts.each_ref().map(|it| self.keep_sender(it, end));
        let (operated, ..) = tokio::join!(self.operate(end), one, other);
        operated
    }

    async fn keep_sender(&self, host: &Arc<Host>, end: Instant) {
        while Instant::now() < end {
            let process = Process::new(host, "sender");
            let sending = send_for_ever(self.config.clone(), Arc::clone(&self.sent));
            process.spawn(async move {
                let ended = sending.await;
                assert!(ended.is_ok(), "a sender has failed: {ended:?}");
            });
            sleep(up_to(12_000)).await;
            process.kill();
        }
    }

    /// Its calls can fail in an outage, and are not repeated.
    async fn operate(&self, end: Instant) -> Result<()> {
        let admin = Client::lazy(self.config.clone())?.admin();
        while Instant::now() < end {
            sleep(up_to(5000)).await;
            let mut brokers = admin.brokers().await.unwrap_or_default();
            brokers.shuffle(&mut rng());
            let brokers = Vec::from_iter(brokers.iter().take(3).map(|it| it.id));
            let done = match (one_of([false, true]), brokers.first()) {
                (true, Some(_)) => admin.move_replicas(TOPIC, 0, &brokers).await,
                _ => admin.grow_topic(TOPIC, one_of([2, 3])).await.map(drop),
            };
            tracing::info!(?done, "the topic of unique jobs was changed");
        }
        Ok(())
    }

    /// Sends each text once more when the cluster is healed, checks the topic, and deletes it. Returns the number of records.
    pub(crate) async fn judge(self, has_wrong_clocks: bool) -> Result<usize> {
        let client = Client::lazy(self.config.clone())?;
        let producer = client.producer(ProducerConfig::default())?;
        for text in 0..PERIODS_MS.len() {
            let is_answered = async || Ok(send(&producer, &self.sent, text).await?.then_some(()));
            until("a unique job is answered", WITHIN, is_answered).await?;
        }
        let read = async || Ok(Some(timeout(WITHIN / 4, read(&client)).await??));
        let log = until("the unique jobs are read", WITHIN, read).await?;
        judge(&self.sent.lock(), &log, has_wrong_clocks)?;
        let remove = async || match client.admin().delete_topic(TOPIC).await {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
            _ => Ok(Some(())),
        };
        until("the unique jobs are deleted", WITHIN, remove).await?;
        Ok(log.len())
    }
}

async fn send_for_ever(config: ClientConfig, sent: Arc<Mutex<Vec<Sent>>>) -> Result<()> {
    let limit = Duration::from_secs(one_of([2, 30]));
    let client = Client::lazy(config)?;
    let producer = client.producer(ProducerConfig::default().delivery_timeout(limit))?;
    loop {
        sleep(up_to(800)).await;
        // Two sends at once meet in the append queue.
        let text = rng().random_range(0..PERIODS_MS.len());
        tokio::try_join!(send(&producer, &sent, text), send(&producer, &sent, text))?;
    }
}

/// Returns whether a leader has answered.
async fn send(producer: &Producer, sent: &Mutex<Vec<Sent>>, text: usize) -> Result<bool> {
    let (number, began) = (sent.lock().len(), Instant::now());
    sent.lock().push(Sent {
        text,
        began,
        ended: None,
    });
    let record = Record::to(TOPIC).value(number.to_string());
    let period = Duration::from_millis(PERIODS_MS[text]);
    let result = producer
        .send_unique(record, &text.to_string(), period)
        .await;
    tracing::info!(number, text, ?result, "a unique job has its result");
    let outcome = match result {
        Ok(Unique::Stored(it)) => Outcome::Stored((it.partition, it.offset.context("no offset")?)),
        Ok(Unique::Duplicate(it)) => {
            Outcome::Duplicate((it.partition, it.offset.context("no offset")?))
        }
        Err(error) if error.cause().kind() == ErrorKind::Invalid => bail!(error),
        Err(SendError::NotWritten { .. }) => Outcome::NotWritten,
        Err(SendError::MaybeWritten { .. }) => return Ok(false),
    };
    sent.lock()[number].ended = Some((Instant::now(), outcome));
    Ok(outcome != Outcome::NotWritten)
}

async fn read(client: &Client) -> Result<BTreeMap<Place, Stored>> {
    let reader = client.consumer(TOPIC).start(Position::Start);
    let mut reader = reader.until(Position::End).open().await?;
    let mut log = BTreeMap::new();
    while let Some(record) = reader.next().await {
        let record = record?;
        let stored = Stored {
            number: record.value_str()?.parse()?,
            time_ms: record.broker_time_ms,
        };
        log.insert((record.partition, record.offset), stored);
    }
    Ok(log)
}

fn judge(sent: &[Sent], log: &BTreeMap<Place, Stored>, has_wrong_clocks: bool) -> Result<()> {
    let period = |text: usize| Duration::from_millis(PERIODS_MS[text]);
    // By when each record was stored at the latest.
    let mut known_at = BTreeMap::<Place, Instant>::new();
    for (number, it) in sent.iter().enumerate() {
        let Some((at, outcome @ (Outcome::Stored(place) | Outcome::Duplicate(place)))) = it.ended
        else {
            continue;
        };
        let stored = log
            .get(&place)
            .filter(|found| sent[found.number].text == it.text);
        let stored = stored
            .with_context(|| format!("send {number} names {place:?}, which lacks its text"))?;
        ensure!(
            (stored.number == number) == (outcome == Outcome::Stored(place)),
            "send {number} has ended as {outcome:?}, which is the record of send {}",
            stored.number
        );
        let known_at = known_at.entry(place).or_insert(at);
        *known_at = at.min(*known_at);
    }
    for (number, it) in sent.iter().enumerate() {
        if let Some((_, Outcome::Duplicate(place))) = it.ended {
            // With wrong clocks, a replica counts the period from when it has applied the record, which each start repeats.
            let is_in_period = it.began <= known_at[&place] + period(it.text) + ROUNDING;
            ensure!(
                is_in_period || has_wrong_clocks,
                "send {number} is dropped as a duplicate of {place:?}, whose period was over"
            );
        }
    }
    let mut last = BTreeMap::<usize, (Place, Stored)>::new();
    for (&place, &stored) in log {
        let it = sent[stored.number];
        ensure!(
            !matches!(it.ended, Some((_, Outcome::NotWritten))),
            "the refused send {} is stored at {place:?}",
            stored.number
        );
        let Some((earlier_place, earlier)) = last.insert(it.text, (place, stored)) else {
            continue;
        };
        ensure!(
            earlier_place.0 == place.0,
            "text {} is stored at {earlier_place:?} and in another partition, at {place:?}",
            it.text
        );
        // The time of a log stands still after a clock has been ahead. Then the period has to have passed in truth.
        let by_log = Duration::from_millis(stored.time_ms - earlier.time_ms);
        let in_truth = known_at
            .get(&place)
            .map(|at| *at - sent[earlier.number].began);
        let is_apart = |gap: Duration| gap + ROUNDING >= period(it.text);
        ensure!(
            is_apart(by_log) || has_wrong_clocks && in_truth.is_none_or(is_apart),
            "text {} is stored at {earlier_place:?}, and {by_log:?} later at {place:?}, within its period",
            it.text
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_record_late_duplicate_and_wrong_answer_are_violations() {
        let began = Instant::now();
        let sent = |ms: u64, outcome: Outcome| Sent {
            text: 1,
            began: began + Duration::from_millis(ms),
            ended: Some((began + Duration::from_millis(ms), outcome)),
        };
        for (ms, outcome, second, holds) in [
            (3000, Outcome::Stored((0, 1)), Some((0, 1)), true),
            (2000, Outcome::Stored((0, 1)), Some((0, 1)), false),
            (3000, Outcome::Stored((1, 0)), Some((1, 0)), false),
            (3000, Outcome::NotWritten, Some((0, 1)), false),
            (2000, Outcome::Duplicate((0, 0)), None, true),
            (4000, Outcome::Duplicate((0, 0)), None, false),
            (2000, Outcome::Duplicate((0, 1)), None, false),
            (2000, Outcome::Stored((0, 0)), None, false),
        ] {
            let stored = |number, time_ms| Stored { number, time_ms };
            let mut log = BTreeMap::from([((0, 0), stored(0, 0))]);
            log.extend(second.map(|place| (place, stored(1, ms))));
            let sends = [sent(0, Outcome::Stored((0, 0))), sent(ms, outcome)];
            let verdict = judge(&sends, &log, false);
            assert_eq!(verdict.is_ok(), holds, "{ms} {outcome:?}: {verdict:?}");
        }
    }
}
