//! Writes records: collects them in batches per partition, keeps their order, sends again without duplicates, and
//! follows leaders.
//!
//! | file | holds |
//! | --- | --- |
//! | `config.rs` | settings |
//! | `accept.rs` | how a record is accepted: topic, partition, space, batch |
//! | `topics.rs` | per topic incarnation, its partitions; where records without a key go; missing topics |
//! | `kafka_partitioner.rs` | the partitions that Kafka's clients choose for keys |
//! | `buffer.rs` | [`buffer::SendBuffer`]: the bytes of records without a result |
//! | `queue.rs` | per partition, what waits: the open batch and full ones |
//! | `window.rs` | per partition, what is in flight: sequences, rounds, what may be written (pure) |
//! | `writer.rs` | per partition, the task that compresses batches and sends them through the window |
//! | `stream.rs` | per broker, the produce stream |
//! | `streams.rs` | whether a producer has its own streams, or shares those of its client |
//! | `turns.rs` | per broker, which partitions wait and collect more records while it is busy (pure) |
//! | `conditional.rs` | batches with a condition, which take a way of their own |
//! | `unique.rs` | records that are stored once in a period, which take that way too |
//! | `registrations.rs` | the ids under which a producer makes transactions, and its name |
//! | `attempt.rs` | one attempt at a transaction: its batches, which take that way too, and its end |
//! | `dead_letter_topics.rs` | registers the topics that get dead letters |
//! | `result.rs` | tickets, and failures that no ticket reports |
//!
//! The path of a record: [`Producer::enqueue`] chooses the partition, waits for buffer space and encodes the record into
//! the partition's open batch. The writer compresses the batch, seals it with producer id, epoch and sequence, and sends
//! it down the leader's stream (at most five in flight, in order). The acknowledgement resolves the batch's tickets.
//! After any failure the writer begins again with the lowest batch without an acknowledgement, under the same sequences,
//! so the broker answers what it already has with the original offset (S11, S12).

mod accept;
mod answer_times;
pub(crate) mod attempt;
mod buffer;
pub(crate) mod conditional;
mod config;
pub(crate) mod dead_letter_topics;
mod kafka_partitioner;
mod queue;
mod registrations;
mod result;
pub(crate) mod stream;
pub(crate) mod streams;
mod topics;
mod turns;
mod unique;
pub(crate) mod window;
#[cfg(test)]
mod window_model;
mod writer;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{timeout, timeout_at};
use tokio_util::task::TaskTracker;

use crate::client::{Client, Close, Shared};
use crate::env;
use crate::error::{Result, SendError, Undelivered};
use crate::record::{Record, Written};
use accept::Inner;
#[cfg(feature = "raw")]
pub(crate) use accept::{LONG_DELAY, is_due_too_late};
pub use conditional::Append;
pub use config::{ProducerConfig, TopicTemplate};
pub use kafka_partitioner::KafkaPartitioner;
pub use result::Ticket;
pub use unique::Unique;

/// How long before the limit of a close what is left is given up, at most: its tickets need their results by then.
const STOP_MARGIN: Duration = Duration::from_millis(200);
/// How long stopped tasks may take, if the runtime is that busy (they never wait for anything then): at least, and at
/// most, the limit of the close permitting.
const STOP_MIN: Duration = Duration::from_millis(100);
const STOP_MAX: Duration = Duration::from_secs(1);

/// An idempotent producer for any topic. It is cheap to clone, and all clones are one producer.
///
/// Dropping the last clone fails all undelivered records and their tickets. Call [`Producer::flush`] or
/// [`Producer::close`] first to deliver them. Otherwise [`Client::close`] reports the failures that no ticket has reported.
#[derive(Clone)]
pub struct Producer {
    inner: Arc<Inner>,
}

impl Client {
    /// Makes a producer with its own settings.
    ///
    /// # Errors
    /// [`crate::ErrorKind::Invalid`].
    pub fn producer(&self, config: ProducerConfig) -> Result<Producer> {
        Producer::new(Arc::clone(&self.shared), config)
    }
}

impl Producer {
    fn new(shared: Arc<Shared>, config: ProducerConfig) -> Result<Self> {
        config.check()?;
        let mut config = config.capped();
        config.hooks = shared.config.hooks.around(&config.hooks);
        let inner = Arc::new(Inner::new(shared, config));
        inner.shared.register(&inner)?;
        inner.shared.register(&inner.results)?;
        Ok(Self { inner })
    }

    /// Accepts a void batch for the topic and the partition of `place`, in order with the records there.
    #[cfg(feature = "raw")]
    pub(crate) async fn enqueue_void(
        &self,
        place: Record,
        void: qute_proto::batch::UnsealedBatch,
    ) -> Result<Vec<Ticket>> {
        self.inner.enqueue_void(place, void).await
    }

    /// Makes one whose records no interceptor sees, not even those of the client.
    pub(crate) fn without_interceptors(shared: Arc<Shared>) -> Self {
        let config = ProducerConfig::default().capped();
        Self {
            inner: Arc::new(Inner::new(shared, config)),
        }
    }

    /// For records that are sent again if nobody reads their tickets. No flush or close reports their failures.
    pub(crate) fn without_reports(self) -> Self {
        let (no_tasks, nobody) = (TaskTracker::new(), Arc::default());
        self.inner.results.pass_to_client(no_tasks, &nobody);
        self
    }

    /// Sends a record and waits until a majority has fsynced it.
    ///
    /// # Errors
    /// [`SendError`] returns the record, and says whether it can safely be sent again.
    ///
    /// # Cancel safety
    /// Cancelling before the record is accepted has no effect. Afterwards it is still delivered, and [`Producer::flush`]
    /// reports a failure.
    #[doc(alias = "publish", alias = "produce")]
    pub async fn send(&self, record: Record) -> Result<Written, SendError> {
        self.enqueue(record).await?.await
    }

    /// Waits for buffer space only, and for the topic's metadata if it is the first record for it. The ticket is a
    /// future of the result, which comes by the delivery timeout, counted from this call. [`Producer::flush`] reports
    /// the failures of dropped tickets. Records that are enqueued one after another keep their order per partition.
    ///
    /// If [`ProducerConfig::create_topics`] is set, a topic that does not exist is created, with one call however many
    /// records wait for it.
    ///
    /// # Errors
    /// [`SendError::NotWritten`]: the record is not accepted, because the topic or partition does not exist, because
    /// it is too large, because the buffer stayed full until the delivery timeout, or because the producer is closed.
    ///
    /// # Cancel safety
    /// If cancelled, the record is not accepted. A topic creation in progress continues.
    #[doc(alias = "publish", alias = "produce", alias = "batch")]
    pub async fn enqueue(&self, record: Record) -> Result<Ticket, SendError> {
        self.inner.enqueue(record).await
    }

    /// As [`Self::enqueue`], without waiting.
    ///
    /// # Errors
    /// [`SendError::NotWritten`], also if the buffer is full ([`crate::ErrorKind::BufferFull`]), and while the client
    /// looks the topic up ([`crate::ErrorKind::Unavailable`]).
    #[doc(alias = "try_send")]
    pub fn try_enqueue(&self, record: Record) -> Result<Ticket, SendError> {
        self.inner.try_enqueue(record)
    }

    /// Sends lingering batches, waits until every record accepted so far has a result, and reports once each failure
    /// that no ticket has reported. A ticket that still exists reports its failure itself.
    ///
    /// # Errors
    /// [`Undelivered`] says for each partition what is not stored, and why.
    ///
    /// # Cancel safety
    /// Loses nothing; the records are still delivered.
    pub async fn flush(&self) -> Result<(), Undelivered> {
        self.settle().await;
        self.inner.results.take_unread()
    }

    async fn settle(&self) {
        let queues = self.inner.topics.all_queues();
        // All of them first: none lingers until another is done.
        let batches: Vec<_> = queues.iter().flat_map(|queue| queue.flush()).collect();
        for batch in batches {
            batch.await;
        }
    }

    /// Accepts no more records from any clone, delivers the rest within the limit, and reports as [`Producer::flush`]
    /// does. What is not delivered by then fails as not written or maybe written, so that every ticket has its result.
    ///
    /// The last fifth of the limit, at most 200 ms, is reserved for that. On an overloaded runtime, closing may take
    /// 100 ms regardless of the limit.
    ///
    /// # Errors
    /// As [`Producer::flush`].
    ///
    /// # Cancel safety
    /// If cancelled, the producer still accepts no more records, and delivers the rest as long as a handle exists.
    pub async fn close(&self, limit: Duration) -> Result<(), Undelivered> {
        let end = env::now().checked_add(limit);
        let margin = STOP_MARGIN.min(limit / 5);
        let inner = &self.inner;
        inner.close();
        let _ = timeout(limit.saturating_sub(margin), self.settle()).await;
        inner.stop.cancel();
        inner.tasks.close();
        let now = env::now();
        let stopped_by = end.map_or(now + STOP_MAX, |end| {
            end.clamp(now + STOP_MIN, now + STOP_MAX)
        });
        let _ = timeout_at(stopped_by, inner.tasks.wait()).await;
        inner.results.take_unread()
    }
}

impl Close for Inner {
    fn shut_down(self: Arc<Self>, limit: Duration) -> BoxFuture<'static, Result<()>> {
        let producer = Producer { inner: self };
        Box::pin(async move {
            if let Err(undelivered) = producer.close(limit).await {
                for failed in undelivered.partitions {
                    producer.inner.shared.unreported.add(failed);
                }
            }
            Ok(())
        })
    }

    fn settle(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move { Producer { inner: self }.settle().await })
    }
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer")
            .field("producer_id", &self.inner.producer_id)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use qute_proto::batch::Codec;
    use qute_proto::ids::TopicId;
    use qute_proto::partition::KeyRanges;

    use super::*;
    use crate::config::ClientConfig;
    use crate::error::{Code, Error};
    use crate::routing::Topic;

    fn incarnation(id: u128) -> Arc<Topic> {
        Arc::new(Topic {
            name: "t".into(),
            id: TopicId(uuid::Uuid::from_u128(id)),
            internal: false,
            record_bytes_max: 1 << 20,
            retention_ms: None,
            retention_groups: Vec::new(),
            is_compacted: false,
            is_linked: false,
            partitioner: None,
            batch_bytes: usize::MAX,
            settings: Default::default(),
            key_ranges: KeyRanges::equal(1),
            leaders: vec![None],
            voters: Vec::new(),
        })
    }

    fn producer() -> Producer {
        let client = Client::lazy(ClientConfig::new("127.0.0.1:1").unwrap()).unwrap();
        client.producer(ProducerConfig::default()).unwrap()
    }

    fn queue(producer: &Producer) -> Arc<queue::PartitionQueue> {
        let queues = producer
            .inner
            .topics
            .of(&incarnation(1), &producer.inner.shared.routing);
        queues.queue(&producer.inner, 0).unwrap()
    }

    /// Accepts a record for partition 0, without waiting.
    fn push(producer: &Producer, record: Record) -> Ticket {
        let (queue, mut record) = (queue(producer), accept::Outgoing::new(record));
        producer.inner.prepare(&mut record).unwrap();
        assert!(queue.space.try_take(record.bytes));
        queue.push(&mut record, &incarnation(1), None).unwrap()
    }

    #[test]
    fn enqueue_does_not_wait_for_compression() {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().max_blocking_threads(1).build();
        runtime
            .unwrap()
            .block_on(compress_on_the_only_blocking_thread());
    }

    async fn compress_on_the_only_blocking_thread() {
        const BYTES: usize = 900 * 1024;
        let client = Client::lazy(ClientConfig::new("127.0.0.1:1").unwrap()).unwrap();
        let config = ProducerConfig::default().compression(Codec::Lz4);
        let producer = client.producer(config).unwrap();
        let _tickets = [0; 2].map(|byte| push(&producer, Record::to("t").value(vec![byte; BYTES])));
        // The first batch is full, and nothing has compressed it yet.
        let batch = queue(&producer).take(Duration::ZERO).unwrap();
        let queue::Body::Unsealed(body) = &batch.body else {
            panic!("{batch:?}");
        };
        assert!(body.size_bytes() > BYTES);
        // Another client's permits do not matter: after a fork, nothing would return them.
        let other = Client::lazy(client.config().clone()).unwrap();
        other.shared.compressors.forget_permits(usize::MAX);
        // It happens on another thread, which is kept busy so that it cannot finish before the poll does.
        let (release, released) = std::sync::mpsc::channel::<()>();
        qute_env::task::spawn_blocking(move || released.recv());
        let mut compressing = Box::pin(writer::compress(
            client.shared,
            Arc::clone(body),
            Codec::Lz4,
        ));
        assert!(futures::poll!(&mut compressing).is_pending());
        drop(release);
        assert!(compressing.await.unwrap().size_bytes() < BYTES / 100);
    }

    /// Compiles only if it is so.
    #[allow(dead_code, reason = "not to be run")]
    fn handles_and_futures_are_send(producer: Producer, record: Record) {
        fn send(_: impl Send) {}
        fn shared(_: impl Send + Sync + 'static) {}
        send(producer.send(record.clone()));
        send(producer.enqueue(record));
        send(producer.flush());
        send(producer.close(Duration::ZERO));
        shared(producer);
        send(|ticket: Ticket| shared(ticket));
    }

    /// Programs that have many records under way keep and move one of these for each.
    #[tokio::test]
    async fn futures_of_single_records_are_small() {
        let producer = producer();
        let record = || Record::to("t");
        assert!(size_of_val(&producer.enqueue(record())) <= 640);
        assert!(size_of_val(&producer.send(record())) <= 800);
    }

    #[tokio::test(start_paused = true)]
    async fn close_with_a_task_that_does_not_end_returns_by_its_limit() {
        let producer = producer();
        producer.inner.tasks.spawn(std::future::pending::<()>());
        let (began, limit) = (env::now(), Duration::from_secs(2));
        // One whose flush takes all there is.
        let ticket = push(&producer, Record::to("t").value("x"));
        producer.close(limit).await.unwrap();
        // Timers count in milliseconds.
        assert!(began.elapsed() <= limit + Duration::from_millis(2));
        ticket.await.unwrap_err();
    }

    #[tokio::test]
    async fn s12_topic_seen_old_and_new_in_turn_has_one_writer_per_incarnation() {
        let producer = producer();
        let inner = &producer.inner;
        let (old, new) = (incarnation(1), incarnation(2));
        let queue_of = |topic| {
            inner
                .topics
                .of(topic, &inner.shared.routing)
                .queue(inner, 0)
                .unwrap()
        };
        let of_old = queue_of(&old);
        let of_new = queue_of(&new);
        // A task that looked before the topic was created again comes late.
        assert!(Arc::ptr_eq(&of_old, &queue_of(&old)));
        assert!(Arc::ptr_eq(&of_new, &queue_of(&new)));
        assert_eq!(inner.tasks.len(), 2);
        assert_eq!(inner.topics.all_queues().len(), 2, "a flush awaits both");
    }

    #[tokio::test]
    async fn queues_of_a_topic_that_is_gone_are_dropped_unless_in_use() {
        let producer = producer();
        let inner = &producer.inner;
        let in_use = inner
            .topics
            .of(&incarnation(1), &producer.inner.shared.routing);
        for topic in [
            &in_use,
            &inner.topics.of(&incarnation(2), &inner.shared.routing),
        ] {
            let gone = Error::new(Code::UnknownTopic, "gone");
            topic.queue(inner, 0).unwrap().close(&gone);
        }
        let open = incarnation(3);
        inner
            .topics
            .of(&open, &inner.shared.routing)
            .queue(inner, 0)
            .unwrap();
        inner.topics.of(&incarnation(4), &inner.shared.routing);
        assert_eq!(inner.topics.ids(), [1, 3, 4]);
    }
}
