//! A broker's resident memory while small batches arrive, each in a call of its own.
//!
//! A third of the partitions is written by `append_at`, a third by producers that send one record and close, and the rest by a
//! transform that reads the first third.

#![allow(clippy::cast_precision_loss, reason = "figures for people")]

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use futures::future::try_join_all;
use qute_client::{
    Append, Client, ConsumedRecord, HandlerError, ProducerConfig, Record, RunPolicy,
};
use qute_e2e::cluster::Node;
use qute_load::latency::rounded;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::target;

const APPENDED: &str = "bench-appended";
const PRODUCED: &str = "bench-produced";
const TRANSFORMED: &str = "bench-transformed";
const VALUE: [u8; 100] = [b'x'; 100];

/// What `docs/BENCH.md` tells people to plan: for a broker, and for each replica that is written all the time.
const PLANNED_MB: f64 = 300.0;
const PLANNED_MB_PER_REPLICA: f64 = 0.2;
/// A partition takes so many new producers within five minutes.
const PRODUCERS_MAX: u64 = 32_768;
const SAMPLES: u64 = 20;
/// Memory has levelled off if the last quarter of the batches adds at most this share. In a straight line from zero, it adds a third.
const LEVEL_GROWTH_MAX: f64 = 0.05;
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
const CLOSE_DEADLINE: Duration = Duration::from_secs(30);

/// How to measure.
#[derive(Args, Clone, Debug)]
pub struct MemoryArgs {
    /// Batches of all three kinds together
    #[arg(long, default_value_t = 1_000_000)]
    pub batches: u64,
    /// Partitions of all three topics together
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(3..))]
    pub partitions: u32,
    /// Brokers, each with a replica of every partition; the first one is measured
    #[arg(long, default_value_t = 1)]
    pub brokers: u32,
}

#[derive(Serialize)]
struct Sample {
    seconds: f64,
    batches: u64,
    resident_mb: f64,
    tail_cache_mb: f64,
}

/// Each kind has a client of its own, which counts its batches.
struct Writers {
    appends: Client,
    producers: Client,
    transform: Client,
}

impl Writers {
    async fn connect(bootstrap: &str) -> Result<Self> {
        Ok(Self {
            appends: Client::connect(bootstrap).await?,
            producers: Client::connect(bootstrap).await?,
            transform: Client::connect(bootstrap).await?,
        })
    }

    fn batches(&self) -> [u64; 3] {
        [&self.appends, &self.producers, &self.transform].map(|it| it.stats().batches_acked)
    }

    /// Writes to this partition of two topics in step. It ends only with an error.
    async fn write(&self, partition: u32) -> Result<()> {
        let appender = self.appends.producer(ProducerConfig::default())?;
        let mut offset = 0;
        loop {
            let producer = self.producers.producer(ProducerConfig::default())?;
            let records = [Record::to(APPENDED).value(VALUE)];
            let (appended, sent) = tokio::join!(
                appender.append_at((APPENDED, partition), offset, records),
                producer.send(Record::to(PRODUCED).partition(partition).value(VALUE)),
            );
            sent?;
            producer.close(CLOSE_DEADLINE).await?;
            offset = match appended? {
                Append::Stored { end } => end,
                Append::Conflict { end } => bail!("the partition ends at {end}, not at {offset}"),
            };
        }
    }

    /// Each pair of partitions has batches of its own, so results that go round the outputs seldom share one.
    async fn run_transform(&self, outputs: u32) -> Result<()> {
        let handle = move |input: ConsumedRecord| {
            let partition = u32::try_from(input.offset % u64::from(outputs)).unwrap_or(0);
            let result = Record::to(TRANSFORMED).partition(partition).value(VALUE);
            std::future::ready(Ok::<_, HandlerError>([result]))
        };
        let member = self
            .transform
            .consumer(APPENDED)
            .group(TRANSFORMED)
            .open()
            .await?;
        member
            .transform(RunPolicy::default(), handle, std::future::pending())
            .await?;
        Ok(())
    }

    /// Samples the broker at equal numbers of batches, until there are so many.
    async fn watch(&self, broker: &Node, batches: u64) -> Result<Vec<Sample>> {
        let (began, mut samples) = (Instant::now(), Vec::new());
        let stored = || self.batches().into_iter().sum::<u64>();
        for step in 0..=SAMPLES {
            while stored() < batches * step / SAMPLES {
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
            let metrics = broker.metrics()?;
            let sample = Sample {
                seconds: rounded(began.elapsed().as_secs_f64()),
                batches: stored(),
                resident_mb: rounded(metrics.sum("process_resident_memory_bytes") / 1e6),
                tail_cache_mb: rounded(metrics.sum("qute_storage_cached_bytes") / 1e6),
            };
            ensure!(sample.resident_mb > 0.0, "the broker reports no memory");
            eprintln!("{}", serde_json::to_string(&sample)?);
            samples.push(sample);
        }
        Ok(samples)
    }
}

/// Writes the batches to brokers with default settings.
///
/// # Errors
/// When the cluster misbehaves, or the partitions are too few for so many producers.
pub fn measure(args: &MemoryArgs) -> Result<Value> {
    let third = args.partitions / 3;
    let outputs = args.partitions - 2 * third;
    ensure!(
        args.batches / 2 <= u64::from(third) * PRODUCERS_MAX,
        "a partition takes {PRODUCERS_MAX} new producers in five minutes: use more partitions or fewer batches"
    );
    let cluster = target::own(usize::try_from(args.brokers)?)?;
    for (topic, partitions) in [(APPENDED, third), (PRODUCED, third), (TRANSFORMED, outputs)] {
        cluster.create_topic(topic, partitions, args.brokers)?;
    }
    let broker = cluster.nodes.first().context("there is no broker")?;
    let (samples, [appended, produced, transformed]) = Runtime::new()?.block_on(async {
        let writers = Writers::connect(&cluster.bootstrap()).await?;
        let writes = try_join_all((0..third).map(|partition| writers.write(partition)));
        let samples = tokio::select! {
            samples = writers.watch(broker, args.batches) => samples?,
            ended = writes => bail!("the writers have ended: {ended:?}"),
            ended = writers.run_transform(outputs) => bail!("the transform has ended: {ended:?}"),
        };
        anyhow::Ok((samples, writers.batches()))
    })?;
    cluster.stop()?;

    let peak = |samples: &[Sample]| samples.iter().map(|it| it.resident_mb).fold(0.0, f64::max);
    let peak_mb = peak(&samples);
    let growth = peak_mb / peak(&samples[..=samples.len() * 3 / 4]) - 1.0;
    let planned_mb = PLANNED_MB + PLANNED_MB_PER_REPLICA * f64::from(args.partitions);
    Ok(json!({
        "bench": "memory",
        "brokers": args.brokers,
        "partitions": args.partitions,
        "batches": {"append_at": appended, "short_lived_producers": produced, "transform": transformed},
        "samples": samples,
        "peak_mb": peak_mb,
        "last_quarter_growth_percent": rounded(growth * 100.0),
        "levels_off": growth <= LEVEL_GROWTH_MAX,
        "planned_mb": rounded(planned_mb),
        "ratio_to_planned": rounded(peak_mb / planned_mb),
    }))
}
