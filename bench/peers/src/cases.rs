//! One measurement of NATS for `bench/peers/compare`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use qute_load::{Control, Load, Report};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use crate::nats::Nats;
use crate::servers::{Servers, System};

const WRITERS: usize = 128;
/// Records that are read at most.
const READ_MAX: u64 = 500_000;
/// Until the servers have formed a cluster.
const READY: Duration = Duration::from_secs(60);

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Case {
    /// As fast as possible with 4,096 records in flight, each with its own acknowledgement
    Full,
    /// The same, with what NATS calls fast batch publishing
    Batches,
    /// A fixed number of records a second
    Rate,
    /// One record in flight
    Single,
    /// Reading records that were just written
    Read,
    /// 128 writers with connections of their own, and one record in flight each
    Writers,
}

#[derive(clap::Args)]
pub struct LoadArgs {
    case: Case,
    /// Set `sync_interval: always`
    #[arg(long)]
    synced: bool,
    /// Streams, which stand for partitions
    #[arg(long, default_value_t = 6)]
    partitions: usize,
    /// How long the load lasts
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Records a second of the case `rate`
    #[arg(long, default_value_t = 5000.0)]
    rate: f64,
}

/// Starts servers and measures the load on them. Latencies are in milliseconds, and the servers' CPU time is for one record.
pub async fn measure(args: &LoadArgs, program: &Path, data_dir: &Path) -> Result<Value> {
    let is_synced = args.synced;
    let mut servers = Servers::start(System::Nats { program, is_synced }, data_dir)?;
    let measured = measure_on(&mut servers, args).await;
    measured.with_context(|| servers.log_ends())
}

async fn measure_on(servers: &mut Servers, args: &LoadArgs) -> Result<Value> {
    let addresses = servers.addresses.clone();
    let nats = once_formed(async || Nats::create(&addresses, args.partitions).await).await?;
    let run = async |case, seconds| run_case(&nats, &addresses, case, seconds, args.rate).await;
    // The first records find connections and files that are not there yet.
    run(Case::Full, 1).await?;
    if args.case == Case::Read {
        run(Case::Full, args.seconds).await?;
    }
    let before = servers.cpu_time()?;
    let report = run(args.case, args.seconds).await?;
    servers.check()?;
    let cpu = servers.cpu_time()? - before;
    let at = |quantile| report.latency.as_ref().map(|latency| latency.at(quantile));
    Ok(json!({
        "records_per_s": report.records_per_s().round(),
        "p50": at(0.5),
        "p99": at(0.99),
        "cpu_us": cpu.as_secs_f64() * 1e6 / report.records as f64,
    }))
}

/// Repeats an attempt that fails until the servers have formed a cluster.
pub async fn once_formed<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + READY;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(200)).await,
            done => return done.context("the servers don't form a cluster"),
        }
    }
}

async fn run_case(
    nats: &Nats,
    addresses: &[String],
    case: Case,
    seconds: u64,
    rate: f64,
) -> Result<Report> {
    let duration = Duration::from_secs(seconds);
    let mut load = Load::new("records");
    load.duration = Some(duration);
    load.rate = (case == Case::Rate).then_some(rate);
    (load.producers, load.concurrency) = match case {
        Case::Single => (1, 1),
        Case::Writers => (WRITERS, WRITERS),
        _ => (1, 4096),
    };
    let control = Control::new();
    let mut run = std::pin::pin!(async {
        match case {
            Case::Writers => nats.produce_apart(addresses, &load, &control).await,
            Case::Read => nats.consume(READ_MAX).await,
            Case::Batches => nats.produce_batches(&load, &control).await,
            Case::Full | Case::Rate | Case::Single => nats.produce(&load, &control).await,
        }
    });
    // A system that can't keep up with the rate would need much longer for the records that are due.
    match timeout(duration * 2, &mut run).await {
        Ok(report) => report,
        Err(_) => {
            control.stop();
            run.await
        }
    }
}
