//! Time and peak memory of `qute topic compact` on one large partition.

use std::fs::File;

use anyhow::{Result, ensure};
use clap::Args;
use qute_client::{Client, ProducerConfig, Record};
use qute_load::latency::rounded;
use serde_json::{Value, json};

use crate::archive::timed;
use crate::target;

const KEY_BYTES: usize = 16;

/// `qute-bench compaction`
#[derive(Args, Debug)]
pub struct CompactionArgs {
    /// Keys
    #[arg(long, default_value_t = 10_000_000)]
    keys: u64,
    /// Bytes of a key and its random value. The disk needs room for three copies of all records
    #[arg(long, default_value_t = 200)]
    record_bytes: usize,
    /// The compactor's memory, instead of its default
    #[arg(long, value_name = "SIZE")]
    bytes_max: Option<String>,
}

/// Measures the first round, one after a change of every 50th key, and one without changes.
///
/// # Errors
/// When a command fails, or a snapshot has another number of keys than were written.
pub fn measure(args: &CompactionArgs) -> Result<Value> {
    ensure!(args.keys > 0, "--keys has to be at least 1");
    ensure!(
        args.record_bytes >= KEY_BYTES,
        "--record-bytes has to be at least {KEY_BYTES}"
    );
    let cluster = target::own(1)?;
    let dir = tempfile::tempdir_in(cluster.dir())?;
    File::create(dir.path().join("input"))?;
    let memory = args
        .bytes_max
        .as_ref()
        .map_or_else(String::new, |it| format!("--bytes-max {it}"));
    let round = |outcome: &str, keys: u64| -> Result<Value> {
        eprintln!("compacting");
        let line = format!("topic compact t --yes --force --output json {memory}");
        let cost = timed(&cluster, dir.path(), &line)?;
        let told: Value = serde_json::from_slice(&std::fs::read(dir.path().join("output"))?)?;
        ensure!(
            told[0]["outcome"] == outcome && told[0]["keys"] == keys,
            "expected {outcome} with {keys} keys: {told}"
        );
        Ok(
            json!({"seconds": rounded(cost.seconds), "peak_mb": cost.peak_bytes / 1_000_000, "keys": keys}),
        )
    };
    timed(
        &cluster,
        dir.path(),
        "topic create t --partitions 1 --config cleanup=compact",
    )?;
    let runtime = tokio::runtime::Runtime::new()?;
    let client = runtime.block_on(Client::connect(&cluster.bootstrap()))?;
    let value_bytes = Some(args.record_bytes - KEY_BYTES);

    eprintln!("writing {} keys", args.keys);
    runtime.block_on(write(&client, args.keys, 1, value_bytes))?;
    let first = round("written", args.keys)?;
    runtime.block_on(write(&client, args.keys, 50, value_bytes))?;
    runtime.block_on(write(&client, args.keys, 100, None))?;
    let left = args.keys - args.keys.div_ceil(100);
    let changed = round("written", left)?;
    let idle = round("not_due", left)?;
    dir.close()?;
    cluster.stop()?;
    Ok(json!({
        "megabytes": args.keys * args.record_bytes as u64 / 1_000_000,
        "first": first,
        "after_changes": changed,
        "idle": idle,
    }))
}

/// Writes one in `step` of the keys. Without a size, it deletes them.
async fn write(client: &Client, keys: u64, step: usize, value_bytes: Option<usize>) -> Result<()> {
    let producer = client.producer(ProducerConfig::default())?;
    for key in (0..keys).step_by(step) {
        let mut record = Record::to("t").key(format!("{key:0KEY_BYTES$}"));
        if let Some(bytes) = value_bytes {
            let mut value = vec![0_u8; bytes];
            rand::fill(&mut value[..]);
            record = record.value(value);
        }
        drop(producer.enqueue(record).await?);
    }
    producer.flush().await?;
    Ok(())
}
