//! The Qute client: producer, consumer and administration.
//!
//! The client caches metadata, hashes keys to partitions, sends directly to each partition's leader, batches and retries. A
//! leader failover shows only as latency: no acknowledged record is lost, retries are idempotent, and the records of a key
//! keep their order.
//!
//! ```no_run
//! use qute_client::{Client, Position, ProducerConfig, Record, TopicSpec};
//!
//! # async fn example() -> qute_client::Result<()> {
//! let client = Client::connect("127.0.0.1:7700").await?;
//! client.create_topic(TopicSpec::new("flights").partitions(6)).await?;
//!
//! let producer = client.producer(ProducerConfig::default())?;
//! let written = producer.send(Record::to("flights").key("UA").value("SFO")).await?;
//! println!("at {}/{:?}", written.partition, written.offset);
//! producer.close(std::time::Duration::from_secs(10)).await?;
//!
//! let mut records = client.consumer("flights").start(Position::Start).until(Position::End).open().await?;
//! while let Some(record) = records.next().await {
//!     let record = record?;
//!     println!("{:?} = {:?}", record.key, record.value);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Recipes for at-least-once, exactly-once, low latency and more are in `docs/CLIENT.md`.
//!
//! # Module map
//!
//! | module | holds |
//! | --- | --- |
//! | `client` | [`Client`]: the entry point |
//! | `config` | [`ClientConfig`], [`Bootstrap`]: settings of a client and their defaults |
//! | `error` | [`Error`]: kind, code, location, causes; [`SendError`] and [`Undelivered`] of a producer |
//! | `record` | [`Record`], [`Written`], [`ConsumedRecord`], and their names and payloads |
//! | `retry` | [`Failure`], [`CodecError`]: handler errors that control retries |
//! | `env` | the client's only access to the clock, randomness, sockets and task spawning |
//! | `net` | connections, circuit breakers, routes, deadlines |
//! | `routing` | the metadata cache, which never goes back, and request routing |
//! | `admin` | topics, brokers, offsets |
//! | `producer` | [`Producer`]: partitions, batches, sequences, retries |
//! | `partitions` | a consumer's state for each partition |
//! | `fetch` | the task that fetches, and its streams to the brokers |
//! | `member` | a member of a consumer group: its session, its claims, the assignment |
//! | `consumer` | [`Consumer`]: topics, interceptors, deliveries, control |
//! | [`group`] | [`group::GroupAdmin`]: consumer group administration |
//! | [`table`] | [`Table`]: the latest record of each key, and compaction |
//! | `interceptor` | [`Interceptor`]: a program's hooks before send and after receive |
//! | `dead_letter` | [`DeadLetter`]: records for a dead-letter topic |
//! | `trace_context` | [`TraceContext`]: W3C trace context in headers |
//! | [`trace`] | names of the `tracing` spans and events |
//! | `stats` | [`ClientStats`]: counters and latencies |
//! | `testing` | a cluster in memory, with the feature of that name |
//!
//! # Connecting
//!
//! Pass several bootstrap addresses, of which one must answer, or use [`ClientConfig::from_env`]. Requests have a deadline,
//! and an error names the cause for each address.
//!
//! ```no_run
//! # use qute_client::{Client, ClientConfig};
//! # async fn example() -> qute_client::Result<()> {
//! let config = ClientConfig::new("qute://broker-1,broker-2:7701")?.client_name("billing");
//! let client = match Client::connect_with(config).await {
//!     Ok(client) => client,
//!     Err(error) => {
//!         for failure in error.endpoints() {
//!             eprintln!("{}: {}", failure.endpoint, failure.cause);
//!         }
//!         return Err(error);
//!     }
//! };
//! # Ok(())
//! # }
//! ```
//!
//! # Metadata and routing
//!
//! Both are automatic. Brokers push metadata; the client also refreshes it when it is old and after failures (one refresh at
//! a time), and never goes back to an older version. It follows a leader hint only with a newer epoch, and otherwise backs
//! off. Requests that need a leader go straight to it, others to the less busy of two brokers. A circuit breaker suspends
//! calls to a broker that keeps failing. To see the leaders:
//!
//! ```no_run
//! # async fn example(client: qute_client::Client) -> qute_client::Result<()> {
//! for partition in client.describe_topic("flights").await?.partitions {
//!     println!("{}: {:?} in epoch {}", partition.partition, partition.leader, partition.leader_epoch);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Partitions
//!
//! A record goes to the partition that it names, else to that of its key ([`TopicDescription::partition_of`]), else to the
//! least loaded one. You can also set a partitioner:
//!
//! ```no_run
//! use qute_client::{Client, KeyRanges, ProducerConfig, Record};
//!
//! /// Keys read `tenant/rest`: a tenant's records stay together.
//! fn by_tenant(record: &Record, keys: &KeyRanges) -> Option<u32> {
//!     let tenant = record.key.as_deref()?.split(|byte| *byte == b'/').next()?;
//!     Some(keys.partition_of(tenant))
//! }
//!
//! # fn example(client: Client) -> qute_client::Result<()> {
//! let producer = client.producer(ProducerConfig::default().partitioner(by_tenant))?;
//! # Ok(())
//! # }
//! ```
//!
//! # Producing
//!
//! [`Producer::send`] waits for the acknowledgement, [`Producer::enqueue`] for buffer space only, and
//! [`Producer::try_enqueue`] for nothing. A record that fails comes back in a [`SendError`], which says whether it may be
//! stored. [`Producer::flush`] and [`Producer::close`] report what no ticket has reported.
//!
//! ```no_run
//! use std::time::Duration;
//! use qute_client::{Compression, ProducerConfig, Record, SendError, TopicTemplate};
//!
//! # async fn example(client: qute_client::Client) -> qute_client::Result<()> {
//! let config = ProducerConfig::default()
//!     .linger(Duration::from_millis(5))
//!     .compression(Compression::Lz4)
//!     .create_topics(TopicTemplate::default().partitions(6));
//! let producer = client.producer(config)?;
//! let first = producer.enqueue(Record::to("flights").key("UA").value("SFO")).await?;
//! producer.enqueue(Record::to("flights").key("UA").value("IAH")).await?;
//! match first.await {
//!     Ok(written) => println!("at {}/{:?}", written.partition, written.offset),
//!     Err(SendError::NotWritten { record, .. }) => drop(producer.send(*record).await?),
//!     Err(error @ SendError::MaybeWritten { .. }) => return Err(error.into()),
//! }
//! producer.close(Duration::from_secs(10)).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Consuming
//!
//! Read one or many [`Topics`] by record ([`Consumer::next`]), in batches ([`Consumer::next_batch`]) or with partition
//! events ([`Consumer::next_event`]), from a [`Position`] and optionally up to another. [`ConsumerControl`] seeks, pauses
//! and commits.
//!
//! ```no_run
//! use std::time::Duration;
//! use qute_client::{Position, Topics};
//!
//! # async fn example(client: qute_client::Client) -> qute_client::Result<()> {
//! let mut consumer = client
//!     .consumer(Topics::partitions([("flights", 0), ("flights", 1)]))
//!     .start_at(("flights", 0), Position::Offset(1200))
//!     .until(Position::End)
//!     .open()
//!     .await?;
//! let control = consumer.control();
//! control.pause(("flights", 1));
//! while let Some(batch) = consumer.next_batch(500, Duration::from_millis(50)).await {
//!     println!("{} records; now at {:?}", batch?.len(), control.partitions());
//!     control.resume(("flights", 1));
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Groups
//!
//! A consumer with [`ConsumerBuilder::group`] shares the partitions of its topics with the other members, and commits what
//! is acknowledged. [`Consumer::run`] calls a handler for each record: in order per key, concurrently across keys, with
//! retries and dead letters. For lag, offset resets and commits without membership, see [`Client::groups`].
//!
//! ```no_run
//! use qute_client::{ConsumedRecord, HandlerError, RunPolicy, shutdown_signal};
//!
//! async fn charge(order: ConsumedRecord) -> Result<(), HandlerError> {
//!     println!("{}", order.value_str()?);
//!     Ok(())
//! }
//!
//! # async fn example(client: qute_client::Client) -> qute_client::Result<()> {
//! let orders = client.consumer("orders").group("billing").open().await?;
//! let policy = RunPolicy::default().dead_letters("orders-failed");
//! orders.run(policy, charge, shutdown_signal()).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Administration
//!
//! ```no_run
//! use qute_client::{OffsetSpec, TopicChanges, TopicSpec};
//!
//! # async fn example(client: qute_client::Client) -> qute_client::Result<()> {
//! let spec = TopicSpec::new("flights").partitions(6).config("retention_ms", "86400000");
//! client.create_topic(spec).await?;
//! client.add_partitions("flights", 12).await?;
//! client.alter_topic("flights", TopicChanges::new().unset("retention_ms")).await?;
//! for broker in client.brokers().await? {
//!     println!("{} at {}: {}", broker.name, broker.address, broker.state);
//! }
//! let ends = client.list_offsets("flights", &[(0, OffsetSpec::End)]).await?;
//! println!("{ends:?}");
//! client.delete_topic("flights").await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Values
//!
//! Keys and values are text or bytes, or JSON (feature `json`, on by default): [`Record::json`],
//! [`ConsumedRecord::json`], [`ConsumedRecord::value_str`].
//!
//! # Hooks
//!
//! An [`Interceptor`] sees every record before it is sent, its result, and every record that is read. [`TraceContextLayer`]
//! is one. [`DeadLetter`] builds records for a dead-letter topic.
//!
//! ```no_run
//! use qute_client::{ConsumedRecord, HandlerError, Interceptor, ProducerConfig, Received, Record};
//! use qute_client::TraceContextLayer;
//!
//! /// Takes no record without a key.
//! struct Keyed;
//!
//! impl Interceptor for Keyed {
//!     fn before_send(&self, record: &mut Record) -> Result<(), HandlerError> {
//!         record.key.is_some().then_some(()).ok_or_else(|| "a record without a key".into())
//!     }
//!
//!     fn after_receive(&self, record: &mut ConsumedRecord) -> Result<Received, HandlerError> {
//!         let keyed = record.key.is_some();
//!         Ok(if keyed { Received::Deliver } else { Received::Skip })
//!     }
//! }
//!
//! # fn example(client: qute_client::Client) -> qute_client::Result<()> {
//! let config = ProducerConfig::default().interceptor(Keyed).interceptor(TraceContextLayer::new());
//! let producer = client.producer(config)?;
//! # Ok(())
//! # }
//! ```
//!
//! # Spans and statistics
//!
//! `tracing` spans and events under stable names: [`trace`]. Counters for the program, and with the
//! feature `metrics` for the `metrics` facade (`docs/METRICS.md`):
//!
//! ```no_run
//! # fn example(client: qute_client::Client) {
//! let stats = client.stats();
//! println!("{} stored, acknowledged within {:?}", stats.records_acked, stats.ack_latency.p99);
//! # }
//! ```
//!
//! # Testing
//!
//! With the feature `testing`, `testing::Cluster` keeps a cluster in memory, for unit tests with a stopped
//! clock.
//!
//! The crate `qute-testkit` runs a real cluster inside a test, with fault injection (full example in `docs/CLIENT.md`):
//!
//! ```text
//! let cluster = qute_testkit::Cluster::start(3).await?;
//! cluster.proxy(0)?.inject(Fault::drop_reply(Call::Produce).times(1));
//! let producer = cluster.client().await?.producer(ProducerConfig::default())?;
//! ```
//!
//! # Features and Rust
//!
//! | feature | enables |
//! | --- | --- |
//! | `cron` | `Schedule::cron`: [periodic jobs](Periodic) by cron expression, with `croner` and `jiff` |
//! | `json` | values as JSON, by `serde` and `serde_json` |
//! | `metrics` | [`ClientStats`] in the `metrics` facade (0.24) |
//! | `opentelemetry` | `otel`: OpenTelemetry spans for sends and handlers |
//! | `otlp` | the same, and `otel::export_otlp`, which sets up an exporter |
//! | `tls` | encrypted connections (`qutes://`); needs a C compiler |
//! | `zstd` | zstd compression and decompression; needs a C compiler |
//! | `testing` | `testing::Cluster`, an in-memory cluster for unit tests |
//!
//! `json` is on by default. Rust 1.95 or later (`rust-version`).
//!
//! # Types
//!
//! Handles are `Send + Sync`, and cheap to clone unless they are streams or sinks. Foreign types in
//! public signatures are `bytes::Bytes`, the traits of `futures` and `serde`, and OpenTelemetry's `Context` and
//! `SdkTracerProvider` in the module `otel`; errors have none.

#![warn(missing_docs)]
#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        clippy::disallowed_types,
        reason = "test code"
    )
)]

mod admin;
pub mod archive;
mod client;
mod config;
mod consumer;
mod dead_letter;
#[allow(clippy::disallowed_methods, reason = "this is the place for them")]
mod env;
mod error;
mod fetch;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzz;
pub mod group;
mod interceptor;
mod loans;
mod member;
mod net;
#[cfg(feature = "opentelemetry")]
pub mod otel;
#[cfg(not(feature = "opentelemetry"))]
#[path = "otel/off.rs"]
mod otel;
mod partitions;
mod producer;
mod queue;
#[cfg(feature = "raw")]
#[doc(hidden)]
pub mod raw;
mod record;
mod retry;
mod retry_share;
mod routing;
mod stats;
pub mod table;
#[cfg(feature = "testing")]
pub mod testing;
pub mod trace;
mod trace_context;
mod transform;
mod typed;

// It comes last, and so do its methods in the documentation of `Client`.
mod released;

pub use admin::{
    AccessDescription, AccessRule, Admin, BrokerDescription, BrokerState, BrokerStatus,
    ClockReading, ClusterInfo, CopyProgress, Drained, Greeting, ListedOffset, OffsetQuery,
    OffsetSpec, PartitionDescription, ProposedMove, Quota, ReplicaCounts, ReplicaDescription,
    ReplicaRole, StorageSpace, TopicChanges, TopicDescription, TopicSpec, UnreadyBroker,
    UnsettledPartition, UserDescription,
};
pub use client::{Client, shutdown_signal};
pub use config::{Bootstrap, ClientConfig, Tls};
pub use consumer::{
    Ack, Batch, Consumer, ConsumerBuilder, ConsumerControl, Delivery, Event, OrderBy, OutOfRange,
    Periodic, ReadError, RunEnd, RunPolicy, RunReport, Schedule, Topics,
};
#[doc(hidden)]
pub use consumer::{LateHandler, Stall};
pub use dead_letter::{DeadLetter, DeadLetterOrigin};
pub use error::{
    AppendError, EndpointFailure, Error, ErrorKind, FailedWrites, OffsetBounds, Result, SendError,
    Undelivered,
};
pub use interceptor::{Interceptor, Received};
pub use partitions::{Progress, SourceWait};
pub use producer::{Append, KafkaPartitioner, Producer, ProducerConfig, Ticket, TopicTemplate};
pub use qute_proto::batch::{Codec as Compression, RecordHeader};
pub use qute_proto::ids::{BrokerId, ClusterId, TopicId};
pub use qute_proto::partition::{
    Barrier, KeyRanges, KeySource, partition_of, remainder_partition_of,
};
pub use record::{ConsumedRecord, Name, Payload, Position, Record, TopicPartition, Written};
pub use retry::{CodecError, Failure, HandlerError};
pub use stats::{ClientStats, LatencyStats};
pub use table::Table;
pub use trace_context::{TraceContext, TraceContextLayer};
pub use typed::{
    BlockingHandler, Codec, Group, Handled, Handler, Message, Messages, Next, Queue, Reader, Topic,
};
