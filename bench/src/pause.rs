//! How soon many producers write again after their broker was paused, on one client and on eight.
//!
//! Each producer has one record in flight all the time. The figure is the time from SIGCONT until the last producer has the
//! acknowledgement of a record that it sent after SIGCONT. One client should need at most twice as long as eight.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use qute_client::{Client, Producer, ProducerConfig, Record};
use qute_load::latency::{as_millis, rounded};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::target;

const TOPIC: &str = "bench-pause";
const PARTITIONS: u32 = 6;
const WARM_UP: Duration = Duration::from_secs(3);
const ROUNDS: usize = 3;

/// How to measure.
#[derive(Args, Clone, Debug)]
pub struct PauseArgs {
    /// Producers of all clients together
    #[arg(long, default_value_t = 1500)]
    pub producers: usize,
    /// How long the broker is stopped
    #[arg(long, value_parser = humantime::parse_duration, default_value = "1500ms")]
    pub pause: Duration,
}

/// Measures one client and eight in turn, and compares the medians.
///
/// # Errors
/// When the broker misbehaves or a write fails.
pub fn measure(args: &PauseArgs) -> Result<Value> {
    let (mut one, mut eight) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        one.push(as_millis(round(args, 1)?));
        eight.push(as_millis(round(args, 8)?));
    }
    one.sort_by(f64::total_cmp);
    eight.sort_by(f64::total_cmp);
    let ratio = rounded(one[ROUNDS / 2] / eight[ROUNDS / 2]);
    Ok(json!({
        "bench": "pause",
        "settings": { "producers": args.producers, "pause_s": args.pause.as_secs_f64() },
        "one_client_ms": one,
        "eight_clients_ms": eight,
        "median_ratio": ratio,
    }))
}

fn round(args: &PauseArgs, client_count: usize) -> Result<Duration> {
    eprintln!("{} producers, clients: {client_count}", args.producers);
    let mut cluster = target::own(1)?;
    cluster.create_topic(TOPIC, PARTITIONS, 1)?;
    let runtime = tokio::runtime::Runtime::new()?;
    let resumed = Arc::new(OnceLock::new());
    let bootstrap = cluster.bootstrap();
    let mut clients = Vec::new();
    let mut writers = JoinSet::new();
    runtime.block_on(async {
        for _ in 0..client_count {
            clients.push(Client::connect(&bootstrap).await?);
        }
        for client in clients.iter().cycle().take(args.producers) {
            let producer = client.producer(ProducerConfig::default())?;
            writers.spawn(write(producer, Arc::clone(&resumed)));
        }
        tokio::time::sleep(WARM_UP).await;
        anyhow::Ok(())
    })?;
    cluster.node(0)?.pause()?;
    qute_e2e::wait::rest_until(Instant::now() + args.pause);
    resumed.get_or_init(Instant::now);
    cluster.node(0)?.resume()?;
    let mut slowest = Duration::ZERO;
    // The producers stay until here: one that ended would make room for the streams of others.
    for written in runtime.block_on(writers.join_all()) {
        let (took, _producer) = written?;
        slowest = slowest.max(took);
    }
    cluster.stop()?;
    Ok(slowest)
}

async fn write(
    producer: Producer,
    resumed: Arc<OnceLock<Instant>>,
) -> Result<(Duration, Producer)> {
    let value = bytes::Bytes::from(vec![b'x'; 1024]);
    loop {
        let resumed_at = resumed.get().copied();
        producer
            .send(Record::to(TOPIC).value(value.clone()))
            .await?;
        if let Some(at) = resumed_at {
            return Ok((at.elapsed(), producer));
        }
    }
}
