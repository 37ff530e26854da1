//! Fixed work on the paths that every record takes. `bench/instructions` runs each case under callgrind, which counts the
//! instructions of `counted` and of everything that it calls on its thread. Whatever else a case needs runs before
//! that, or on other threads.
//!
//! A case does the same work each time: batches have the same records, and a broker gets one batch after the other.

use std::hint::black_box;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::ValueEnum;
use qute_broker::{Broker, Config};
use qute_client::{Client, Consumer, Producer, ProducerConfig, TopicSpec};
use qute_log::{Log, LogConfig, LogEntry, ReplicaKey, Store, StoreConfig};
use qute_proto::batch::{BatchBuilder, BatchHeader, BatchView, ProducerStamp, Push, RecordRef};
use qute_proto::ids::{PartitionId, ProducerId, ReplicaId};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use crate::client::{AcknowledgingBroker, Source, TOPIC, write};

const BATCH_BYTES: usize = 88 << 10;
/// Long enough for a batch to fill up, also under callgrind.
const LINGER: Duration = Duration::from_secs(30);
const PATIENCE: Duration = Duration::from_secs(60);
/// Batches of the cases that count them.
const BATCHES: u32 = 200;
/// Records of 1 KiB that fit a batch.
const BATCH_RECORDS: u32 = 84;
const READ_BYTES_MAX: usize = 1 << 20;

/// What is counted.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Case {
    /// Client: write records of 100 bytes with keys, until they are acknowledged
    #[value(name = "client-produce-100b")]
    ClientProduceSmall,
    /// Client: the same with records of 1 KiB
    #[value(name = "client-produce-1k")]
    ClientProduce,
    /// Client: read records of 100 bytes
    #[value(name = "client-consume-100b")]
    ClientConsumeSmall,
    /// Client: the same with records of 1 KiB
    #[value(name = "client-consume-1k")]
    ClientConsume,
    /// Put records of 100 bytes into batches
    BatchEncode,
    /// Check batches, and take records of 100 bytes out
    BatchDecode,
    /// Broker: from a produce request to its acknowledgement
    BrokerProduce,
    /// Broker: the same while it serves `/metrics`, which installs the recorder
    BrokerProduceMetrics,
    /// Three brokers: the same with a leader and two followers
    BrokerReplicate,
    /// Broker: read batches for a consumer
    BrokerFetch,
    /// Log: append batches
    LogAppend,
    /// Log: read batches from segment files
    LogRead,
}

/// Runs one case; one JSON object that says how many records or batches were counted. Without a case, the object has their
/// names.
///
/// # Errors
/// The work has failed.
pub fn run(case: Option<Case>) -> Result<Value> {
    let Some(case) = case else {
        let names = Case::value_variants()
            .iter()
            .filter_map(Case::to_possible_value);
        let names: Vec<String> = names.map(|name| name.get_name().to_owned()).collect();
        return Ok(json!({ "cases": names }));
    };
    let (count, unit) = match case {
        Case::ClientProduceSmall => (client_produce(100, 100_000)?, "record"),
        Case::ClientProduce => (client_produce(1024, 20_000)?, "record"),
        Case::ClientConsumeSmall => (client_consume(100)?, "record"),
        Case::ClientConsume => (client_consume(1024)?, "record"),
        Case::BatchEncode => (batch_encode()?, "record"),
        Case::BatchDecode => (batch_decode()?, "record"),
        Case::BrokerProduce => (broker_produce(1, "")?, "batch"),
        Case::BrokerProduceMetrics => (broker_produce(1, "127.0.0.1:0")?, "batch"),
        Case::BrokerReplicate => (broker_produce(3, "")?, "batch"),
        Case::BrokerFetch => (broker_fetch()?, "batch"),
        Case::LogAppend => (log_append()?, "batch"),
        Case::LogRead => (log_read()?, "batch"),
    };
    Ok(json!({ "count": count, "unit": unit }))
}

/// Callgrind counts from the call of this function to its return. `bench/instructions` knows its name.
#[inline(never)]
fn counted<T>(work: impl FnOnce() -> T) -> T {
    work()
}

/// A runtime whose tasks all run on the thread that waits for one of them.
fn single_thread() -> Result<Runtime> {
    Ok(Builder::new_current_thread().enable_all().build()?)
}

/// Writes full batches only.
fn producer(client: &Client) -> Result<Producer> {
    let config = ProducerConfig::default()
        .batch_bytes(BATCH_BYTES)
        .linger(LINGER);
    Ok(client.producer(config)?)
}

fn client_produce(record_bytes: usize, records: u32) -> Result<u32> {
    let runtime = single_thread()?;
    let broker = AcknowledgingBroker::start(TOPIC, 6, Vec::new())?;
    let client = runtime.block_on(Client::connect(&broker.address()))?;
    let producer = runtime.block_on(async { producer(&client) })?;
    let mut source = Source::new(record_bytes);
    runtime.block_on(write(&producer, &mut source, records / 10))?;
    counted(|| runtime.block_on(write(&producer, &mut source, records)))?;
    Ok(records)
}

fn client_consume(record_bytes: usize) -> Result<u32> {
    let batches = batches(record_bytes, BATCHES)?;
    let records = records_of(&batches)?;
    let runtime = single_thread()?;
    let broker = AcknowledgingBroker::start(TOPIC, 1, batches)?;
    let client = runtime.block_on(Client::connect(&broker.address()))?;
    // The consumer fetches ahead, so it is counted from its first to its last record.
    counted(|| {
        runtime.block_on(async {
            let mut consumer = client.consumer(TOPIC).open().await?;
            read(&mut consumer, records).await
        })
    })?;
    Ok(records)
}

async fn read(consumer: &mut Consumer, records: u32) -> Result<()> {
    for _ in 0..records {
        let record = consumer.next().await.transpose()?;
        record.context("the consumer has ended")?.ack();
    }
    Ok(())
}

/// Full batches of records with keys, as a producer sends them.
fn batches(record_bytes: usize, count: u32) -> Result<Vec<Bytes>> {
    let (key, value) = ([b'k'; 16], vec![b'x'; record_bytes]);
    let record = RecordRef {
        timestamp_ms: 1_700_000_000_000,
        key: Some(&key),
        value: Some(&value),
        headers: &[],
    };
    let mut builder = BatchBuilder::new(BATCH_BYTES);
    let mut stamp = ProducerStamp {
        producer_id: ProducerId(1),
        epoch: 0,
        base_sequence: 0,
    };
    let mut batches = Vec::new();
    for _ in 0..count {
        while builder.push(&record)? != Push::Full {}
        let batch = builder.take().context("a full batch has records")?;
        let records = batch.record_count();
        batches.push(batch.seal(stamp));
        stamp.base_sequence += u64::from(records);
    }
    Ok(batches)
}

fn records_of(batches: &[Bytes]) -> Result<u32> {
    let records = batches.iter().map(|batch| BatchHeader::parse(batch));
    records.map(|header| Ok(header?.record_count)).sum()
}

fn batch_encode() -> Result<u32> {
    records_of(&counted(|| batches(100, BATCHES))?)
}

fn batch_decode() -> Result<u32> {
    let encoded = batches(100, BATCHES)?;
    counted(|| {
        let mut count = 0;
        for batch in encoded {
            for record in BatchView::parse(batch)?.records()? {
                black_box(record?);
                count += 1;
            }
        }
        Ok(count)
    })
}

/// Brokers that do their work on the thread that waits for the client, which has another one.
struct Brokers {
    client: Client,
    _brokers: Vec<Broker>,
    runtime: Runtime,
    client_runtime: Runtime,
    _dir: TempDir,
}

impl Brokers {
    /// Starts brokers with a topic of one partition, of which each has a replica.
    fn start(count: u32, http: &str) -> Result<Self> {
        let dir = tempfile::tempdir().context("make a temporary directory")?;
        let runtime = single_thread()?;
        let client_runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        let brokers = runtime.block_on(start_brokers(count, http, dir.path()))?;
        let bootstrap = brokers.iter().map(Broker::address).collect::<Vec<_>>();
        let bootstrap = bootstrap.join(",");
        let connecting = client_runtime.spawn(async move {
            let client = Client::connect(&bootstrap).await?;
            let topic = TopicSpec::new(TOPIC).partitions(1).replicas(count);
            client.create_topic(topic).await?;
            anyhow::Ok(client)
        });
        Ok(Self {
            client: runtime.block_on(connecting)??,
            _brokers: brokers,
            runtime,
            client_runtime,
            _dir: dir,
        })
    }

    /// Has the client do something, and the brokers meanwhile what that takes.
    fn serve<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        self.runtime.block_on(self.client_runtime.spawn(work))?
    }

    /// Writes so many batches, one after the other.
    fn write(&self, producer: &Producer, batches: u32) -> Result<()> {
        let producer = producer.clone();
        self.serve(async move {
            let mut source = Source::new(1024);
            for _ in 0..batches {
                write(&producer, &mut source, BATCH_RECORDS).await?;
            }
            Ok(())
        })
    }
}

async fn start_brokers(count: u32, http: &str, dir: &Path) -> Result<Vec<Broker>> {
    let mut brokers: Vec<Broker> = Vec::new();
    for number in 0..count {
        let name = format!("broker-{number}");
        // The first one founds the cluster, and the others join it.
        let first = brokers.first().map(|first| first.address().to_owned());
        let broker = Broker::start(Config {
            data_dir: dir.join(&name),
            name,
            listen: "127.0.0.1:0".to_owned(),
            http: http.to_owned(),
            seeds: first.into_iter().collect(),
            ..Config::default()
        });
        let broker = broker.await?;
        let waits = broker.ready(PATIENCE).await.err().unwrap_or_default();
        ensure!(waits.is_empty(), "a broker waits for {}", waits.join(", "));
        brokers.push(broker);
    }
    Ok(brokers)
}

fn broker_produce(count: u32, http: &str) -> Result<u32> {
    let brokers = Brokers::start(count, http)?;
    let client = brokers.client.clone();
    let producer = brokers.serve(async move { producer(&client) })?;
    brokers.write(&producer, BATCHES / 10)?;
    // Enough for several rounds of the recorder's upkeep, of which a short run has one or none.
    let batches = if count == 1 { 20 * BATCHES } else { BATCHES };
    counted(|| brokers.write(&producer, batches))?;
    Ok(batches)
}

fn broker_fetch() -> Result<u32> {
    let brokers = Brokers::start(1, "")?;
    let client = brokers.client.clone();
    let producer = brokers.serve(async move { producer(&client) })?;
    brokers.write(&producer, BATCHES)?;
    let client = brokers.client.clone();
    counted(|| {
        brokers.serve(async move {
            let mut consumer = client.consumer(TOPIC).open().await?;
            read(&mut consumer, BATCHES * BATCH_RECORDS).await
        })
    })?;
    Ok(BATCHES)
}

/// A log in a temporary directory.
struct TemporaryLog {
    log: Arc<Log>,
    _store: Store,
    _dir: TempDir,
}

impl TemporaryLog {
    fn create() -> Result<Self> {
        let dir = tempfile::tempdir().context("make a temporary directory")?;
        let store = Store::open(StoreConfig {
            // What is stored is read from files.
            tail_cache_bytes: 0,
            ..StoreConfig::new(dir.path())
        })?;
        let key = ReplicaKey {
            partition: PartitionId::CLUSTER,
            replica: ReplicaId(1),
        };
        Ok(Self {
            log: store.create_log(key, LogConfig::default())?,
            _store: store,
            _dir: dir,
        })
    }

    /// Appends the batches one by one, without waiting for the disk.
    fn append(&self, batches: Vec<Bytes>) -> Result<()> {
        for batch in batches {
            let records = BatchHeader::parse(&batch)?.record_count;
            let entry = LogEntry {
                index: self.log.next_index(),
                ..LogEntry::batch(batch, records, 1_700_000_000_000)
            };
            // If the disk fails, so does the next call.
            self.log.append(vec![entry], |_| ())?;
        }
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        Ok(single_thread()?.block_on(self.log.sync())?)
    }
}

fn log_append() -> Result<u32> {
    let log = TemporaryLog::create()?;
    let batches = batches(1024, BATCHES)?;
    counted(|| log.append(batches))?;
    log.sync()?;
    Ok(BATCHES)
}

fn log_read() -> Result<u32> {
    let log = TemporaryLog::create()?;
    log.append(batches(1024, BATCHES)?)?;
    log.sync()?;
    // The last one stays in memory.
    log.append(batches(1024, 1)?)?;
    log.sync()?;
    ensure!(!log.log.is_cached(0), "the batches are still in memory");
    counted(|| {
        let (mut offset, mut count) = (0, 0);
        while count < BATCHES {
            let entries = log.log.read_offsets(offset, u64::MAX, READ_BYTES_MAX)?;
            offset = entries.last().context("batches are missing")?.end_offset();
            count += u32::try_from(entries.len())?;
        }
        Ok(count)
    })
}
