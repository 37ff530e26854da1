//! The Qute client: producer, consumer and administration.
//!
//! The client is the smart half of Qute: it caches metadata, hashes keys to partitions, talks to
//! the leader of each partition directly, batches, retries and follows leaders. A leader's
//! failover is invisible to a program apart from latency: nothing acknowledged is lost, retries
//! make no duplicates, and the records of a key keep their order.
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
//! How to get at-least-once, exactly-once, low latency and the like: `docs/CLIENT.md`, the cookbook.
//!
//! # Module map
//!
//! | module | holds |
//! | --- | --- |
//! | `client` | [`Client`]: the connected handle that everything starts from |
//! | `config` | [`ClientConfig`], [`Bootstrap`]: settings of a client and their defaults |
//! | `error` | [`Error`]: kind, exact code, place, causes; [`SendError`] and [`Undelivered`] of a producer |
//! | `record` | [`Record`], [`Written`], [`ConsumedRecord`], and their names and payloads |
//! | `retry` | [`Failure`], [`CodecError`]: what the error of a handler says about the next attempt |
//! | `env` | clock, random numbers, sockets, start of tasks: nothing else in the client reaches for them |
//! | `net` | connections, breakers, routes: everything with a deadline |
//! | `routing` | the view of the cluster, which never goes back (S28), and who serves a request |
//! | `admin` | topics, brokers, offsets |
//! | `producer` | [`Producer`]: partitions, batches, sequences, retries |
//! | `partitions` | where each partition of a consumer stands |
//! | `fetch` | the task that fetches, and its streams to the brokers |
//! | `member` | a member of a consumer group: its session, its claims, the assignment |
//! | `consumer` | [`Consumer`]: topics, interceptors, deliveries, control |
//! | [`group`] | [`group::GroupAdmin`]: consumer groups from outside |
//! | `interceptor` | [`Interceptor`]: a program's hooks before send and after receive |
//! | `dead_letter` | [`DeadLetter`]: records set aside |
//! | `trace_context` | [`TraceContext`]: W3C trace context in headers |
//! | [`trace`] | names of the `tracing` spans and events |
//! | `stats` | [`ClientStats`]: what a client has done, in numbers |
//! | `testing` | a cluster in memory, with the feature of that name |
//!
//! # Connecting
//!
//! Several addresses, of which one has to answer; or what the environment says
//! ([`ClientConfig::from_env`]). Every call ends by its deadline, and an error names the cause for each
//! address.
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
//! Nothing to call: views of the cluster are pushed, refreshed with age and after failures (one refresh
//! in flight, however many callers wait), and never go back. A leader's hint is obeyed only with a
//! newer epoch; else the client backs off. What only a leader can do goes straight to it, what any
//! broker can serve to the less busy one of two; a broker that fails again and again is left alone for
//! a while. To see it:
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
//! By key ([`TopicDescription::key_ranges`]), or where the record says, or, without either, wherever the least is
//! waiting. Or by a rule of the program's:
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
//! Records of one or many [`Topics`], one by one ([`Consumer::next`]), in batches ([`Consumer::next_batch`]) or with
//! everything that happens to partitions ([`Consumer::next_event`]), from one [`Position`] to another or for ever,
//! steered by a [`ConsumerControl`].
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
//! A consumer with [`ConsumerBuilder::group`] shares the partitions of its topics with the other members of the group, which
//! stores what they have acknowledged. [`Consumer::run`] calls a function for each record: in order for each key, and for
//! many keys at the same time, with retries and dead letters. Lag, resets, and commits of programs that are no members:
//! [`Client::groups`].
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
//! An [`Interceptor`] sees every record before it is sent, its fate, and every record that was read.
//! [`TraceContextLayer`] is one; [`DeadLetter`] sets records aside.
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
//! The crate `qute-testkit` runs a real cluster inside a test, with faults on demand (whole and compiled in
//! `docs/CLIENT.md`):
//!
//! ```text
//! let cluster = qute_testkit::Cluster::start(3).await?;
//! cluster.proxy(0)?.inject(Fault::drop_reply(Call::Produce).times(1));
//! let producer = cluster.client().await?.producer(ProducerConfig::default())?;
//! ```
//!
//! # Features and Rust
//!
//! | feature | brings |
//! | --- | --- |
//! | `json` | values as JSON, by `serde` and `serde_json` |
//! | `metrics` | [`ClientStats`] in the `metrics` facade (0.24) |
//! | `testing` | `testing::Cluster`, a cluster in memory for unit tests |
//!
//! `json` is on by default. Rust 1.95 or later (`rust-version`).
//!
//! # Types
//!
//! Handles are `Send + Sync`, and cheap to clone unless they are streams or sinks. Foreign types in
//! public signatures are `bytes::Bytes` and the traits of `futures`; errors have none.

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
mod member;
mod net;
#[cfg(feature = "opentelemetry")]
pub mod otel;
#[cfg(not(feature = "opentelemetry"))]
#[path = "otel/off.rs"]
mod otel;
mod partitions;
mod producer;
mod record;
mod retry;
mod routing;
mod stats;
#[cfg(feature = "testing")]
pub mod testing;
pub mod trace;
mod trace_context;

pub use admin::{
    AccessDescription, AccessRule, BrokerDescription, BrokerState, BrokerStatus, ClockReading,
    ClusterInfo, CopyProgress, Drained, Greeting, ListedOffset, OffsetQuery, OffsetSpec,
    PartitionDescription, ProposedMove, Quota, ReplicaCounts, ReplicaDescription, ReplicaRole,
    StorageSpace, TopicChanges, TopicDescription, TopicSpec, UnreadyBroker, UnsettledPartition,
    UserDescription,
};
pub use client::{Client, shutdown_signal};
pub use config::{Bootstrap, ClientConfig, Tls};
pub use consumer::{
    Ack, Batch, Consumer, ConsumerBuilder, ConsumerControl, Delivery, Event, OrderBy, OutOfRange,
    ReadError, RunPolicy, RunReport, Topics,
};
pub use dead_letter::{DeadLetter, DeadLetterOrigin};
pub use error::{
    EndpointFailure, Error, ErrorKind, FailedWrites, OffsetBounds, Result, SendError, Undelivered,
};
pub use interceptor::{Interceptor, Received};
pub use partitions::Progress;
pub use producer::{Producer, ProducerConfig, Ticket, TopicTemplate};
pub use qute_proto::batch::{Codec as Compression, RecordHeader};
pub use qute_proto::ids::{BrokerId, ClusterId, TopicId};
pub use qute_proto::partition::{KeyRanges, partition_of, remainder_partition_of};
pub use record::{ConsumedRecord, Name, Payload, Position, Record, TopicPartition, Written};
pub use retry::{CodecError, Failure, HandlerError};
pub use stats::{ClientStats, LatencyStats};
pub use trace_context::{TraceContext, TraceContextLayer};
