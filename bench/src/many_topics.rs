//! How much memory a consumer of many topics takes while its program is slow.
//!
//! Three brokers, and a backlog in each topic that other processes have written. Then this process reads all topics, a record
//! at a time, more slowly than the brokers send. The figure: by how much its memory grows, beside what the consumer may buffer.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use futures::{StreamExt, TryStreamExt, stream};
use qute_client::{Client, Position, TopicSpec, Topics};
use qute_e2e::procfs;
use rand::distr::{Alphanumeric, SampleString};
use serde_json::{Value, json};

use crate::target;

const PREFIX: &str = "bench-many-";
const RECORD_BYTES: usize = 1024;
const CREATED_AT_ONCE: usize = 16;

/// How to measure.
#[derive(Args, Clone, Debug)]
pub struct ManyTopicsArgs {
    /// Topics of one partition each
    #[arg(long, default_value_t = 500)]
    pub topics: u32,
    /// Records of 1 KiB in each topic
    #[arg(long, default_value_t = 512)]
    pub backlog: usize,
    /// Consumer buffer size in MiB
    #[arg(long, default_value_t = 32)]
    pub buffer_mib: usize,
    /// Processing time per record
    #[arg(long, value_parser = humantime::parse_duration, default_value = "1ms")]
    pub pause: Duration,
    /// How long it reads
    #[arg(long, value_parser = humantime::parse_duration, default_value = "30s")]
    pub read: Duration,
}

/// Measures the memory of this process while it reads.
///
/// # Errors
/// The brokers do not start, a topic cannot be written, or reading fails.
pub fn measure(args: &ManyTopicsArgs) -> Result<Value> {
    let cluster = target::own(3)?;
    let runtime = tokio::runtime::Runtime::new()?;
    let client = runtime.block_on(Client::connect(&cluster.bootstrap()))?;
    let name = |number: u32| format!("{PREFIX}{number}");
    let create = async |number| client.create_topic(TopicSpec::new(name(number))).await;
    let created = stream::iter(0..args.topics)
        .map(create)
        .buffer_unordered(CREATED_AT_ONCE)
        .try_collect::<Vec<_>>();
    runtime.block_on(created)?;
    eprintln!("writing the backlog");
    let mut random = rand::rng();
    let lines = (0..args.backlog).map(|_| Alphanumeric.sample_string(&mut random, RECORD_BYTES));
    let lines = lines.collect::<Vec<_>>().join("\n");
    for number in 0..args.topics {
        let produce = cluster.qute(["produce", &name(number)]);
        produce.run_with(lines.as_bytes())?.ok()?;
    }
    drop(lines);
    let read = runtime.block_on(read(&client, args))?;
    cluster.stop()?;
    Ok(json!({
        "bench": "many-topics",
        "settings": {
            "topics": args.topics,
            "backlog_bytes": args.backlog * RECORD_BYTES * usize::try_from(args.topics)?,
            "buffer_bytes": args.buffer_mib << 20,
            "pause_us": u64::try_from(args.pause.as_micros())?,
        },
        "memory_growth_bytes": read.growth,
        "records_read": read.records,
        "topics_read": read.topics,
    }))
}

struct Read {
    /// The largest resident memory of this process beyond that before it read.
    growth: u64,
    records: u64,
    topics: usize,
}

async fn read(client: &Client, args: &ManyTopicsArgs) -> Result<Read> {
    let me = std::process::id();
    let before = procfs::resident_bytes(me)?;
    let topics = Topics::matching(|name| name.starts_with(PREFIX));
    let mut consumer = client
        .consumer(topics)
        .start(Position::Start)
        .buffer_bytes(args.buffer_mib << 20)
        .open()
        .await?;
    let mut seen = BTreeSet::new();
    let (mut largest, mut records) = (before, 0);
    let end = Instant::now() + args.read;
    while Instant::now() < end {
        let delivery = consumer.next().await.context("the consumer has ended")??;
        seen.insert(delivery.topic.clone());
        delivery.ack();
        records += 1;
        largest = largest.max(procfs::resident_bytes(me)?);
        tokio::time::sleep(args.pause).await;
    }
    ensure!(records > 0, "nothing was read");
    consumer.close(Duration::from_secs(5)).await?;
    Ok(Read {
        growth: largest - before,
        records,
        topics: seen.len(),
    })
}
