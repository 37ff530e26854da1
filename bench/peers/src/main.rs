//! Qute and NATS JetStream under the same load, in turn, and the document that shows the figures.
//!
//! | module | holds |
//! | --- | --- |
//! | [`servers`] | the processes of the system under test, and what they use |
//! | [`cases`] | the loads, and running them on one system |
//! | [`nats`] | the load on NATS; `qute-load` has it for Qute |
//! | [`queues`] | work queues on both |
//! | [`disk_limit`] | what the disk takes without any server |
//! | [`document`] | `docs/PERFORMANCE.md`, from the results |
//! | [`plot`] | its pictures |
//!
//! `bench/peers/run` builds and fetches what this needs. `bench/peers/compare` gets its figures of NATS from `--only`.

mod cases;
#[path = "../../src/disk_limit.rs"]
mod disk_limit;
mod document;
mod nats;
mod plot;
#[allow(dead_code)]
#[path = "../../../tests/src/procfs.rs"]
mod procfs;
mod queues;
mod servers;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;

use crate::cases::{FEW_PARTITIONS, LoadCase, Measured, RATE, SETUPS, Setup, Size};
use crate::document::Machine;
use crate::servers::{Programs, System};

/// Measures Qute and NATS JetStream under the same load, in turn, and writes docs/PERFORMANCE.md
#[derive(Parser)]
#[command(name = "bench/peers/run")]
struct Args {
    /// How often each system is measured
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// How long each load lasts at most
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Records of each load at most [default: as many as the time allows]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    records: Option<u64>,
    /// Only write the document anew, from the results of the last run
    #[arg(long)]
    document_only: bool,
    /// Compare work queues instead, and print the figures as JSON
    #[arg(long, conflicts_with_all = ["document_only", "records"])]
    queues: bool,
    /// Compare only 128 writers on three servers, and print the figures as JSON
    #[arg(long, conflicts_with_all = ["document_only", "queues"])]
    writers: bool,
    /// Measure only this system once, with three servers and the load of --case, and print the figures as JSON
    #[arg(long, value_name = "SYSTEM", requires = "case", conflicts_with_all = ["document_only", "queues", "writers"])]
    only: Option<System>,
    /// With --only: the load
    #[arg(long, requires = "only")]
    case: Option<LoadCase>,
    /// With --only: the partitions
    #[arg(long, requires = "only", default_value_t = FEW_PARTITIONS)]
    partitions: u32,
    /// With --only: records a second, where the load has a fixed rate
    #[arg(long, requires = "only", default_value_t = RATE)]
    rate: f64,
    /// Directory of qute-broker, built for release
    #[arg(long, value_name = "DIR")]
    qute: PathBuf,
    /// The program nats-server
    #[arg(long, value_name = "FILE")]
    nats_server: PathBuf,
    /// Where servers keep their data meanwhile; its disk is what is measured
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Directory of the document
    #[arg(long, value_name = "DIR")]
    docs: PathBuf,
}

impl Args {
    fn size(&self) -> Size {
        Size {
            seconds: self.seconds,
            records: self.records,
            rate: self.rate,
        }
    }
}

fn main() -> Result<()> {
    let args = Args::parse();
    if let Some((system, case)) = args.only.zip(args.case) {
        return tokio::runtime::Runtime::new()?.block_on(measure_one(&args, system, case));
    }
    if args.queues {
        let (limit, programs) = (Duration::from_secs(args.seconds), prepare(&args)?);
        let measured = queues::measure(args.rounds, limit, &programs, &args.data_dir);
        return tokio::runtime::Runtime::new()?.block_on(measured);
    }
    if args.writers {
        return tokio::runtime::Runtime::new()?.block_on(measure_writers(&args));
    }
    let results = args.docs.join("performance/results.jsonl");
    if !args.document_only {
        measure(&args, &results)?;
    }
    let text = std::fs::read_to_string(&results)
        .with_context(|| format!("no results in {}", results.display()))?;
    let mut lines = text.lines();
    let machine: Machine = serde_json::from_str(lines.next().context("no results")?)?;
    let measured: Vec<Measured> = lines
        .map(serde_json::from_str)
        .collect::<serde_json::Result<_>>()?;
    document::write(&args.docs, &machine, &measured)
}

fn prepare(args: &Args) -> Result<Programs> {
    let programs = Programs {
        qute_broker: args.qute.join("qute-broker"),
        nats_server: args.nats_server.clone(),
    };
    for program in [&programs.qute_broker, &programs.nats_server] {
        ensure!(program.is_file(), "there is no {}", program.display());
    }
    std::fs::create_dir_all(&args.data_dir)?;
    Ok(programs)
}

async fn measure_one(args: &Args, system: System, case: LoadCase) -> Result<()> {
    let programs = prepare(args)?;
    let setup = Setup {
        servers: 3,
        partitions: args.partitions,
    };
    let cases = match case {
        LoadCase::Read => vec![LoadCase::Full, case],
        _ => vec![case],
    };
    let measured = cases::run(
        system,
        setup,
        &cases,
        args.size(),
        &programs,
        &args.data_dir,
    )
    .await?;
    let last = measured.last().context("this system has no such load")?;
    println!("{}", serde_json::to_string(last)?);
    Ok(())
}

async fn measure_writers(args: &Args) -> Result<()> {
    let programs = prepare(args)?;
    let (cases, size) = ([LoadCase::Writers], args.size());
    for _ in 0..args.rounds {
        for system in [System::Qute, System::NatsDefault] {
            for line in
                cases::run(system, SETUPS[0], &cases, size, &programs, &args.data_dir).await?
            {
                println!("{}", serde_json::to_string(&line)?);
            }
        }
    }
    Ok(())
}

/// Runs everything. After each round, the file of results has all complete ones: the machine in the first line, then the
/// figures.
fn measure(args: &Args, results: &Path) -> Result<()> {
    let programs = prepare(args)?;
    std::fs::create_dir_all(args.docs.join("performance"))?;
    let mut machine = Machine::of_this_run(&programs, &args.data_dir, args.seconds)?;
    let mut lines = String::new();
    let size = args.size();
    let runtime = tokio::runtime::Runtime::new()?;
    for round in 0..args.rounds {
        let mut systems = [System::Qute, System::NatsSynced, System::NatsDefault];
        // Each system is the first, the second and the third in turn.
        let first = usize::try_from(round)? % systems.len();
        systems.rotate_left(first);
        rustix::fs::sync();
        let limit = disk_limit::measure(&args.data_dir, Duration::from_secs(args.seconds))?;
        eprintln!("round {}: the disk takes {limit:.0} MB/s", round + 1);
        machine.disk_mb_per_s.push(limit.round());
        for setup in SETUPS {
            for system in systems {
                let measured = runtime
                    .block_on(cases::run(
                        system,
                        setup,
                        setup.cases(),
                        size,
                        &programs,
                        &args.data_dir,
                    ))
                    .with_context(|| format!("{system:?} with {setup:?}"))?;
                for line in measured {
                    let line = serde_json::to_string(&line)?;
                    eprintln!("round {}: {line}", round + 1);
                    lines += &format!("{line}\n");
                }
            }
        }
        machine.rounds = round + 1;
        let machine = serde_json::to_string(&machine)?;
        std::fs::write(results, format!("{machine}\n{lines}"))?;
    }
    Ok(())
}
