//! The loads, and running them on one system.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use qute_client::{Client, ClientConfig, TopicSpec};
use qute_load::{Control, Load, Report};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::nats::Nats;
use crate::servers::{Programs, ServerUse, Servers, System};

/// Partitions of the setups that get all loads.
pub const FEW_PARTITIONS: u32 = 6;
/// Different keys, where there are more partitions.
const KEYS: u64 = 100_000;
const TOPIC: &str = "records";
/// Records a second of [`LoadCase::Rate`] in the document.
pub const RATE: f64 = 5_000.0;
const WRITERS: usize = 128;
/// Records that are read at most.
const READ_MAX: u64 = 500_000;
/// Until the servers have formed a cluster.
pub const READY: Duration = Duration::from_secs(60);

/// Servers, each with a replica of every partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setup {
    pub servers: usize,
    pub partitions: u32,
}

pub const SETUPS: [Setup; 4] = [
    Setup {
        servers: 3,
        partitions: FEW_PARTITIONS,
    },
    Setup {
        servers: 3,
        partitions: 100,
    },
    Setup {
        servers: 3,
        partitions: 1000,
    },
    Setup {
        servers: 1,
        partitions: FEW_PARTITIONS,
    },
];

impl Setup {
    pub fn cases(self) -> &'static [LoadCase] {
        use LoadCase::{EndToEnd, Full, FullBatches, Rate, Read, Single, Writers};
        match self.partitions {
            FEW_PARTITIONS => &[Full, FullBatches, Rate, EndToEnd, Single, Read, Writers],
            _ => &[Full, FullBatches],
        }
    }
}

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LoadCase {
    /// As fast as possible with 4,096 records in flight.
    Full,
    /// The same, with what NATS calls fast batch publishing. Qute's client makes batches by itself.
    FullBatches,
    /// A fixed number of records a second.
    Rate,
    /// The same, until a consumer has the record.
    EndToEnd,
    /// One record in flight.
    Single,
    /// Reading what the others have written.
    Read,
    /// 128 writers with connections of their own, and one record in flight each.
    Writers,
}

/// How much each load does at most.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub seconds: u64,
    pub records: Option<u64>,
    /// Records a second, where a load has a fixed rate.
    pub rate: f64,
}

/// The figures of one load on one system.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Measured {
    pub system: System,
    /// Servers, and replicas of each partition.
    pub servers: usize,
    pub partitions: u32,
    pub case: LoadCase,
    pub records: u64,
    pub records_per_s: f64,
    pub mb_per_s: f64,
    /// Milliseconds; none for reading.
    pub p50: Option<f64>,
    pub p99: Option<f64>,
    pub p99_9: Option<f64>,
    /// CPU seconds of all servers for a gigabyte of values.
    pub cpu_s_per_gb: f64,
    /// Bytes that the servers have written to disks for each byte of a value.
    pub written_per_byte: f64,
    /// Peak of resident memory since the servers' start, all servers together.
    pub memory_mb: f64,
}

enum Cluster {
    Qute(Client),
    Nats(Nats),
}

/// Starts servers and puts one load after the other on them.
pub async fn run(
    system: System,
    setup: Setup,
    cases: &[LoadCase],
    size: Size,
    programs: &Programs,
    data_dir: &Path,
) -> Result<Vec<Measured>> {
    let mut servers = Servers::start(system, setup.servers, programs, data_dir)?;
    let measured = run_cases(system, setup, cases, &mut servers, size).await;
    if measured.is_err() {
        eprintln!("{}", servers.log_ends());
    }
    measured
}

async fn run_cases(
    system: System,
    setup: Setup,
    cases: &[LoadCase],
    servers: &mut Servers,
    size: Size,
) -> Result<Vec<Measured>> {
    let cluster = connect(system, setup.partitions, servers).await?;
    // The first records find connections and files that are not there yet.
    let mut load = Load::new(TOPIC);
    load.duration = Some(Duration::from_secs(1));
    load.records = size.records;
    if setup.partitions > FEW_PARTITIONS {
        load.keys = KEYS;
    }
    cluster
        .run(LoadCase::Full, &load, &servers.addresses)
        .await?;

    let mut measured = Vec::new();
    for &case in cases {
        if case == LoadCase::FullBatches && system == System::Qute {
            continue;
        }
        load.duration = Some(Duration::from_secs(size.seconds));
        load.rate = matches!(case, LoadCase::Rate | LoadCase::EndToEnd).then_some(size.rate);
        (load.producers, load.concurrency) = match case {
            LoadCase::Single => (1, 1),
            LoadCase::Writers => (WRITERS, WRITERS),
            _ => (1, 4096),
        };
        let before = servers.used()?;
        let report = cluster.run(case, &load, &servers.addresses).await;
        let report = report.with_context(|| format!("{case:?}"))?;
        servers.check()?;
        if let Some(error) = report.first_error {
            bail!("{case:?}: {} records failed: {error}", report.errors);
        }
        let used = servers.used()?;
        measured.push(figures((system, setup, case), &report, &before, &used));
    }
    Ok(measured)
}

/// The figures of a run, and what the servers have used for it.
fn figures(
    (system, setup, case): (System, Setup, LoadCase),
    report: &Report,
    before: &ServerUse,
    after: &ServerUse,
) -> Measured {
    let bytes = report.bytes as f64;
    let written = after.written_bytes - before.written_bytes;
    let at = |quantile| report.latency.as_ref().map(|latency| latency.at(quantile));
    Measured {
        system,
        servers: setup.servers,
        partitions: setup.partitions,
        case,
        records: report.records,
        records_per_s: report.records_per_s().round(),
        mb_per_s: hundredths(report.mb_per_s()),
        p50: at(0.5),
        p99: at(0.99),
        p99_9: at(0.999),
        cpu_s_per_gb: hundredths((after.cpu_s - before.cpu_s) / bytes * 1e9),
        written_per_byte: hundredths(written as f64 / bytes),
        memory_mb: (after.memory_peak_bytes as f64 / 1e6).round(),
    }
}

fn hundredths(figure: f64) -> f64 {
    (figure * 100.0).round() / 100.0
}

/// Waits until the servers have formed a cluster that takes records.
async fn connect(system: System, partitions: u32, servers: &mut Servers) -> Result<Cluster> {
    let deadline = Instant::now() + READY;
    loop {
        servers.check()?;
        let addresses = &servers.addresses;
        let attempt = async {
            match system {
                System::Qute => {
                    let config = ClientConfig::new(&addresses.join(","))?.call_timeout(READY);
                    let client = Client::connect_with(config).await?;
                    let replicas = u32::try_from(addresses.len())?;
                    let spec = TopicSpec::new(TOPIC).partitions(partitions);
                    client.create_topic(spec.replicas(replicas)).await?;
                    anyhow::Ok(Cluster::Qute(client))
                }
                System::NatsSynced | System::NatsDefault => Ok(Cluster::Nats(
                    Nats::create(addresses, usize::try_from(partitions)?).await?,
                )),
            }
        };
        match attempt.await {
            Ok(cluster) => return Ok(cluster),
            Err(error) if Instant::now() > deadline => {
                return Err(error.context("the servers don't form a cluster"));
            }
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}

impl Cluster {
    async fn run(&self, case: LoadCase, load: &Load, addresses: &[String]) -> Result<Report> {
        let control = Control::new();
        let run = async {
            Ok(match (self, case) {
                (Self::Qute(client), LoadCase::Read) => {
                    qute_load::consume(client, TOPIC, Some(READ_MAX), &control).await?
                }
                (Self::Qute(client), LoadCase::EndToEnd) => {
                    qute_load::end_to_end(client, load, &control).await?
                }
                (Self::Qute(_), LoadCase::Writers) => {
                    let mut clients = Vec::new();
                    for _ in 0..WRITERS {
                        clients.push(Client::connect(&addresses.join(",")).await?);
                    }
                    qute_load::produce_through(&clients, load, &control).await?
                }
                (Self::Nats(nats), LoadCase::Writers) => {
                    nats.produce_apart(addresses, load, &control).await?
                }
                (Self::Qute(client), _) => qute_load::produce(client, load, &control).await?,
                (Self::Nats(nats), LoadCase::Read) => nats.consume(READ_MAX).await?,
                (Self::Nats(nats), LoadCase::FullBatches) => {
                    nats.produce_batches(load, &control).await?
                }
                (Self::Nats(nats), LoadCase::EndToEnd) => nats.end_to_end(load, &control).await?,
                (Self::Nats(nats), _) => nats.produce(load, &control).await?,
            })
        };
        // A system that can't keep up with the rate would need much longer for the records that are due.
        let limit = load.duration.unwrap_or(READY) * 2;
        let mut run = std::pin::pin!(run);
        match timeout(limit, &mut run).await {
            Ok(report) => report,
            Err(_) => {
                control.stop();
                run.await
            }
        }
    }
}
