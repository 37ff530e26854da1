//! The counters of one gateway. `qute_metrics::kafka` declares their names.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kafka_protocol::messages::ApiKey;
use qute_metrics::{Scrape, kafka};

use crate::error::Reason;
use crate::wire::OFFERED;

const REASONS: [(Reason, &str); 8] = [
    (Reason::Malformed, "malformed"),
    (Reason::Unsupported, "unsupported"),
    (Reason::Limit, "limit"),
    (Reason::Tls, "tls"),
    (Reason::Login, "login"),
    (Reason::Idle, "idle"),
    (Reason::Slow, "slow"),
    (Reason::Failed, "failed"),
];

#[derive(Debug, Default)]
pub(crate) struct Metrics {
    pub(crate) produced_records: Count,
    pub(crate) fetched_records: Count,
    /// Fetched records whose conversion was made for another consumer.
    pub(crate) shared_records: Count,
    /// Batches that were answered with an error.
    pub(crate) produce_errors: Count,
    /// Partitions of fetches that were answered with an error.
    pub(crate) fetch_errors: Count,
    pub(crate) groups: Count,
    pub(crate) members: Count,
    pub(crate) rebalances: Count,
    /// The living gateways, as this one sees them.
    pub(crate) gateways: Count,
    pub(crate) connections: Count,
    pub(crate) received_bytes: Count,
    pub(crate) sent_bytes: Count,
    closed: [Count; REASONS.len()],
    requests: Requests,
}

/// The number of each request, and their time in microseconds.
#[derive(Debug)]
struct Requests([(Count, Count); OFFERED.len()]);

impl Default for Requests {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Default::default()))
    }
}

impl Metrics {
    pub(crate) fn closed(&self, reason: Reason) {
        if let Some(place) = REASONS.iter().position(|it| it.0 == reason) {
            self.closed[place].add(1);
        }
    }

    pub(crate) fn completed(&self, key: ApiKey, time: Duration) {
        if let Some(place) = OFFERED.iter().position(|api| api.key == key) {
            let (count, micros) = &self.requests.0[place];
            count.add(1);
            micros.add(u64::try_from(time.as_micros()).unwrap_or_default());
        }
    }

    pub(crate) fn sample(&self, scrape: &mut Scrape) {
        for (metric, count) in [
            (&kafka::PRODUCED, &self.produced_records),
            (&kafka::FETCHED, &self.fetched_records),
            (&kafka::SHARED, &self.shared_records),
            (&kafka::PRODUCE_ERRORS, &self.produce_errors),
            (&kafka::FETCH_ERRORS, &self.fetch_errors),
            (&kafka::GROUPS, &self.groups),
            (&kafka::MEMBERS, &self.members),
            (&kafka::REBALANCES, &self.rebalances),
            (&kafka::GATEWAYS, &self.gateways),
            (&kafka::CONNECTIONS, &self.connections),
            (&kafka::RECEIVED, &self.received_bytes),
            (&kafka::SENT, &self.sent_bytes),
        ] {
            scrape.add(metric, [], count.get());
        }
        for ((_, reason), count) in REASONS.iter().zip(&self.closed) {
            scrape.add(&kafka::CLOSED, [reason], count.get());
        }
        for (api, (count, micros)) in OFFERED.iter().zip(&self.requests.0) {
            let name = format!("{:?}", api.key);
            scrape.add(&kafka::REQUESTS, [&name], count.get());
            let time = Duration::from_micros(micros.get());
            scrape.add(&kafka::REQUEST_TIME, [&name], time.as_secs_f64());
        }
    }
}

/// A counter or a gauge.
#[derive(Debug, Default)]
pub(crate) struct Count(AtomicU64);

impl Count {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn sub(&self, count: u64) {
        self.0.fetch_sub(count, Ordering::Relaxed);
    }

    pub(crate) fn set(&self, count: u64) {
        self.0.store(count, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
