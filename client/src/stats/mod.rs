//! What a client has done so far: counters in atomics, one set for all handles of a client.
//!
//! [`crate::Client::stats`] reads them. With the feature `metrics`, each also counts in the recorder
//! of the `metrics` crate that is installed when the client is made; `docs/METRICS.md` lists the
//! names.

mod export;
mod histogram;

use std::fmt;
use std::sync::Weak;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;

use histogram::Histogram;
pub use histogram::LatencyStats;

/// Defines each counter once: field, name of the metric, meaning.
macro_rules! counters {
    ($($(#[doc = $doc:literal])+ $field:ident = $name:literal,)+) => {
        /// The counters of one client. Relaxed: each is exact, they need not agree with each other.
        #[derive(Debug)]
        pub(crate) struct Stats {
            $(pub(crate) $field: Counter,)+
            ack_latency: Latency,
            pub(crate) handler_wait: Latency,
            pub(crate) handler_time: Latency,
            buffers: Buffers,
        }

        impl Default for Stats {
            fn default() -> Self {
                Self {
                    $($field: Counter::new($name, concat!($($doc),+)),)+
                    handler_wait: Latency::new(
                        "qute_client_handler_wait_seconds",
                        "Time from storing a record, or from its due time, to its first attempt.",
                    ),
                    handler_time: Latency::new("qute_client_handler_seconds", "Time of a handler's attempt."),
                    ack_latency: Latency::new(
                        "qute_client_ack_seconds",
                        "Time from accepting a batch's first record to its acknowledgement.",
                    ),
                    buffers: Buffers::new(export::Gauge::new(
                        "qute_client_buffer_bytes",
                        "Bytes of unacknowledged records in producer buffers.",
                    )),
                }
            }
        }

        /// Totals of a client's producers and consumers since its creation, and their current buffer
        /// use. The snapshot is not atomic, so figures may differ slightly from each other.
        #[derive(Debug, Clone, PartialEq, Eq, Default)]
        #[non_exhaustive]
        pub struct ClientStats {
            $($(#[doc = $doc])+ #[doc = concat!("\n\nMetric `", $name, "`.")] pub $field: u64,)+
            /// Bytes of unacknowledged records in the producers' buffers.
            ///
            /// Metric `qute_client_buffer_bytes`, a gauge.
            pub buffer_bytes: u64,
            /// Time from accepting a batch's first record to its acknowledgement.
            ///
            /// Metric `qute_client_ack_seconds`, a histogram.
            pub ack_latency: LatencyStats,
            /// The time from storing a record, or from its due time in a queue, to its first attempt in a run. It includes the
            /// difference between the clocks of the cluster and of this host.
            ///
            /// Metric `qute_client_handler_wait_seconds`, a histogram.
            pub handler_wait: LatencyStats,
            /// The time of each attempt in a run. This and `handler_wait` leave out the handlers of a transform that finish at once.
            ///
            /// Metric `qute_client_handler_seconds`, a histogram.
            pub handler_time: LatencyStats,
        }

        impl Stats {
            pub(crate) fn snapshot(&self) -> ClientStats {
                ClientStats {
                    $($field: self.$field.get(),)+
                    buffer_bytes: self.buffers.used(),
                    ack_latency: self.ack_latency.stats(),
                    handler_wait: self.handler_wait.stats(),
                    handler_time: self.handler_time.stats(),
                }
            }
        }
    };
}

counters! {
    /// Batches sent, retries included.
    batches_sent = "qute_client_batches_sent_total",
    /// Records in the batches sent, retries included.
    records_sent = "qute_client_records_sent_total",
    /// Bytes of the batches sent, as sent (compressed), retries included.
    bytes_sent = "qute_client_bytes_sent_total",
    /// Batches sent as retries.
    batches_retried = "qute_client_batches_retried_total",
    /// Batches refused by brokers; most are retried.
    batches_refused = "qute_client_batches_refused_total",
    /// Batches acknowledged.
    batches_acked = "qute_client_batches_acked_total",
    /// Records that are stored.
    records_acked = "qute_client_records_acked_total",
    /// Records that were accepted and not written.
    records_not_written = "qute_client_records_not_written_total",
    /// Records that may or may not be written.
    records_unknown = "qute_client_records_unknown_total",
    /// Batches received by consumers, those that arrive twice after a change of leader included.
    batches_fetched = "qute_client_batches_fetched_total",
    /// Records in the batches received.
    records_fetched = "qute_client_records_fetched_total",
    /// Bytes of the batches received, as received (compressed).
    bytes_fetched = "qute_client_bytes_fetched_total",
    /// Bytes of records decoded for programs, after decompression.
    bytes_decompressed = "qute_client_bytes_decompressed_total",
    /// Metadata refreshes started.
    metadata_refreshes = "qute_client_metadata_refreshes_total",
    /// Metadata refreshes that no broker answered.
    metadata_refresh_failures = "qute_client_metadata_refresh_failures_total",
    /// Metadata updates applied, requested or pushed.
    metadata_updates = "qute_client_metadata_updates_total",
    /// Leader hints obeyed, since their epoch was newer.
    hints_obeyed = "qute_client_hints_obeyed_total",
    /// Leader hints ignored, since their epoch was not newer, or their broker not known.
    hints_ignored = "qute_client_hints_ignored_total",
    /// Connections made.
    connections_opened = "qute_client_connections_opened_total",
    /// Failed connection attempts.
    connections_failed = "qute_client_connections_failed_total",
    /// Connections discarded as possibly half-open.
    connections_discarded = "qute_client_connections_discarded_total",
    /// Times that consecutive failures opened a broker's circuit breaker.
    breaker_openings = "qute_client_breaker_openings_total",
    /// Sessions of group members and queue workers that ended without a confirmed leave.
    sessions_lost = "qute_client_sessions_lost_total",
    /// Results of transforms that were dropped, because an earlier member had stored those of their inputs.
    results_repeated = "qute_client_results_repeated_total",
    /// Inputs for which a transform's handler is known to have chosen other partitions than before.
    inputs_rerouted = "qute_client_inputs_rerouted_total",
}

/// A histogram of times.
#[derive(Debug)]
pub(crate) struct Latency(Mutex<Histogram>, export::Histogram);

impl Latency {
    fn new(name: &'static str, meaning: &'static str) -> Self {
        Self(Mutex::default(), export::Histogram::new(name, meaning))
    }

    pub(crate) fn record(&self, time: Duration) {
        self.0.lock().record(time);
        self.1.record(time);
    }

    fn stats(&self) -> LatencyStats {
        self.0.lock().stats()
    }
}

/// A number that only grows.
#[derive(Debug)]
pub(crate) struct Counter {
    value: AtomicU64,
    exported: export::Counter,
}

impl Counter {
    fn new(name: &'static str, meaning: &'static str) -> Self {
        Self {
            value: AtomicU64::new(0),
            exported: export::Counter::new(name, meaning),
        }
    }

    pub(crate) fn add(&self, count: u64) {
        self.value.fetch_add(count, Relaxed);
        self.exported.add(count);
    }

    pub(crate) fn increment(&self) {
        self.add(1);
    }

    pub(crate) fn get(&self) -> u64 {
        self.value.load(Relaxed)
    }
}

impl Stats {
    /// A batch went into a stream.
    pub(crate) fn sent(&self, records: u32, bytes: usize, repeat: bool) {
        self.batches_sent.increment();
        self.records_sent.add(records.into());
        self.bytes_sent.add(count(bytes));
        if repeat {
            self.batches_retried.increment();
        }
    }

    /// A batch is stored, so long after its first record was accepted.
    pub(crate) fn acked(&self, records: u32, after: Duration) {
        self.batches_acked.increment();
        self.records_acked.add(records.into());
        self.ack_latency.record(after);
    }

    /// A batch has failed.
    pub(crate) fn failed(&self, records: u32, maybe_written: bool) {
        match maybe_written {
            false => self.records_not_written.add(records.into()),
            true => self.records_unknown.add(records.into()),
        }
    }

    /// A batch arrived.
    pub(crate) fn fetched(&self, records: u32, bytes: usize) {
        self.batches_fetched.increment();
        self.records_fetched.add(records.into());
        self.bytes_fetched.add(count(bytes));
    }

    /// A leader hint was judged.
    pub(crate) fn hinted(&self, obeyed: bool) {
        if obeyed {
            self.hints_obeyed.increment();
        } else {
            self.hints_ignored.increment();
        }
    }

    /// A producer has come, with this buffer.
    pub(crate) fn watch_buffer(&self, buffer: Weak<dyn Buffer>) {
        self.buffers.watch(buffer);
    }

    /// Something came into a buffer or left it; told once a batch, not once a record.
    pub(crate) fn buffer_changed(&self) {
        self.buffers.exported.set(|| self.buffers.used());
    }
}

fn count(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

/// A producer's buffer.
pub(crate) trait Buffer: fmt::Debug + Send + Sync {
    /// Bytes that are in it now.
    fn held_bytes(&self) -> usize;
}

/// The buffers of a client's producers: looked at when somebody asks, so that no record pays.
#[derive(Debug)]
struct Buffers {
    /// Each gone with the producer and its last record.
    open: Mutex<Vec<Weak<dyn Buffer>>>,
    exported: export::Gauge,
}

impl Buffers {
    fn new(exported: export::Gauge) -> Self {
        Self {
            open: Mutex::default(),
            exported,
        }
    }

    fn watch(&self, buffer: Weak<dyn Buffer>) {
        let mut open = self.open.lock();
        open.retain(|buffer| buffer.strong_count() > 0);
        open.push(buffer);
    }

    fn used(&self) -> u64 {
        let used = |buffer: &Weak<dyn Buffer>| Some(count(buffer.upgrade()?.held_bytes()));
        self.open.lock().iter().filter_map(used).sum()
    }
}
