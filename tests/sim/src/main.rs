//! The program `qute-sim`: runs seeds, and measures large clusters.

use std::io::Write as _;
use std::num::NonZero;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::{Parser, ValueEnum as _};
use qute_sim::batch::{Batch, Totals};
use qute_sim::seed::SeedRange;
use qute_sim::{rare_paths, scale, seed};

/// A seed takes a third less time than with the system's allocator, and less than with jemalloc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Whole Qute clusters in a deterministic simulation. Exits with 1 on a violation, and with 2 if it could not run.
#[derive(Parser)]
enum Args {
    /// Run one seed; QUTE_LOG=info shows the logs of all its processes
    Seed {
        seed: u64,
        /// Print the whole report as JSON
        #[arg(long)]
        json: bool,
    },
    /// Run many seeds, and print their totals
    Seeds {
        /// How many
        count: NonZero<u64>,
        /// The first seed
        #[arg(long, default_value_t = 0)]
        from: u64,
        /// Run each seed twice, and compare the traces
        #[arg(long)]
        twice: bool,
        /// Seeds at a time [default: the number of cores]
        #[arg(long)]
        jobs: Option<NonZero<usize>>,
        /// Stop after so many seeds have failed
        #[arg(long, default_value = "20")]
        failures: NonZero<usize>,
        /// Keep the reports of passed seeds here, and continue from them; each build needs a folder of its own
        #[arg(long, value_name = "DIR", conflicts_with = "twice")]
        reports: Option<PathBuf>,
    },
    /// Print the first seed and the name of each range of seeds
    Ranges,
    /// Measure how a cluster with five racks heals after it has lost one; the default takes half an hour and 4.5 GB
    Scale {
        /// From 5 to 200
        #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(5..=200))]
        brokers: u16,
        /// Each has three replicas
        #[arg(long, default_value = "5000")]
        partitions: NonZero<u32>,
    },
}

fn main() -> ExitCode {
    run(&Args::parse()).unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::from(2)
    })
}

fn run(args: &Args) -> Result<ExitCode> {
    let mut out = std::io::stdout();
    let totals = match *args {
        Args::Seed { seed, json: true } => {
            let report = seed::run(seed)?;
            writeln!(out, "{}", serde_json::to_string(&report)?)?;
            return Ok(u8::from(!report.violations.is_empty()).into());
        }
        Args::Seed { seed, json: false } => {
            let report = seed::run(seed)?;
            writeln!(out, "trace {:016x}", report.trace)?;
            let mut totals = Totals::default();
            totals.add(report);
            totals
        }
        Args::Seeds {
            count,
            from,
            twice,
            jobs,
            failures,
            ref reports,
        } => {
            if let Some(folder) = reports {
                std::fs::create_dir_all(folder)
                    .with_context(|| format!("cannot create {}", folder.display()))?;
            }
            let paths = rare_paths::all()?;
            let mut totals = Batch {
                program: std::env::current_exe()?,
                seeds: from..from.checked_add(count.get()).context("seeds end at 2^64")?,
                jobs: jobs.map_or_else(std::thread::available_parallelism, Ok)?,
                is_repeated: twice,
                failures_max: failures.get(),
                reports: reports.clone(),
            }
            .run();
            for path in paths {
                totals.reached.entry(path).or_default();
            }
            if twice && totals.failed.is_empty() {
                writeln!(out, "every seed has repeated its trace")?;
            }
            totals
        }
        Args::Ranges => {
            for range in SeedRange::value_variants() {
                writeln!(out, "{} {range:?}", range.first_seed())?;
            }
            return Ok(ExitCode::SUCCESS);
        }
        Args::Scale {
            brokers,
            partitions,
        } => {
            write!(
                out,
                "{}",
                scale::lose_a_rack(brokers.into(), partitions.get())?
            )?;
            return Ok(ExitCode::SUCCESS);
        }
    };
    writeln!(out, "{totals}")?;
    Ok(u8::from(!totals.have_passed()).into())
}
