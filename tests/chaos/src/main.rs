//! Runs real `qute-broker` processes under faults, with the work and the checkers of `qute-check`. `tests/chaos/run`
//! builds and starts it.
//!
//! Each round has a seed and a new cluster. The seed repeats the plan, but not the timing.
//!
//! | module | holds |
//! | --- | --- |
//! | [`linux`] | namespaces and system calls |
//! | [`disk`], [`network`] | what breaks |
//! | [`self_test`] | the test that it really breaks |
//! | [`broker`], [`program`] | a broker's process, a client's thread |
//! | [`host`], [`cluster`] | one machine, all machines |

mod broker;
mod cluster;
mod disk;
mod host;
mod linux;
mod network;
mod program;
mod self_test;

use std::collections::BTreeMap;
use std::fs::File;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Parser;
use futures::FutureExt;
use parking_lot::Mutex;
use qute_check::{Plan, Report, Violation};
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;

use crate::cluster::Cluster;
use crate::network::Network;

/// A round that takes so much longer than its plan hangs.
const OVERTIME_MAX: Duration = Duration::from_secs(20 * 60);
const NEEDS_ROOT: &str = "network cuts, power cuts and full disks need root, namespaces and loop devices \
                          (with --unprivileged, it runs kills and freezes only)";

/// The panics of this process, in which the clients run.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Runs real brokers under faults. See `tests/chaos/run --help`.
#[derive(Parser)]
struct Args {
    /// The program qute-broker
    #[arg(long, value_name = "FILE")]
    broker: PathBuf,
    /// Start rounds for so long
    #[arg(long = "for", default_value = "0s", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// The seed of the first round
    #[arg(long)]
    seed: Option<u64>,
    /// How long each round injects faults
    #[arg(long, value_parser = humantime::parse_duration)]
    round: Option<Duration>,
    /// Only kills and freezes, on loopback
    #[arg(long)]
    unprivileged: bool,
    /// What a failure prints before `--seed`
    #[arg(long, default_value = "tests/chaos/run")]
    repeat_command: String,
}

fn main() -> ExitCode {
    run(&Args::parse()).unwrap_or_else(|error| {
        eprintln!("qute-chaos: {error:#}");
        ExitCode::from(2)
    })
}

fn run(args: &Args) -> Result<ExitCode> {
    let (_signals, mut interrupted) = watch_signals()?;
    if !args.unprivileged {
        linux::make_mounts_private().context(NEEDS_ROOT)?;
        self_test::run()
            .context("the self-test has failed")
            .context(NEEDS_ROOT)?;
        println!("self-test: power cuts, full disks, network cuts and resets take effect");
    }
    let dir = tempfile::Builder::new().prefix("qute-chaos-").tempdir()?;
    let log = record_logs_and_panics(&dir.path().join("run.log"))?;
    let mut seed = args.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let (start, mut totals) = (Instant::now(), BTreeMap::<String, u64>::new());
    let (mut rounds, mut violations) = (0, Vec::new());
    while violations.is_empty() && (rounds == 0 || start.elapsed() < args.duration) {
        let machines = dir.path().join("machines");
        if rounds > 0 {
            seed = seed.wrapping_add(1);
            std::fs::remove_dir_all(&machines)?;
            log.set_len(0)?;
        }
        let Some(report) = run_round(args, seed, &machines, &mut interrupted)? else {
            break;
        };
        for (name, count) in report.counts {
            *totals.entry(name).or_default() += count;
        }
        violations = report.violations;
        rounds += 1;
    }
    for (name, count) in totals {
        println!("{count:>12}  {name}");
    }
    let seconds = start.elapsed().as_secs();
    println!(
        "seeds: {rounds}, seconds: {seconds}, violations: {}",
        violations.len()
    );
    if violations.is_empty() {
        dir.close()?;
        return Ok(ExitCode::from(if interrupted.is_finished() {
            130
        } else {
            0
        }));
    }
    for violation in violations {
        println!("violation of {violation}");
    }
    println!("logs and disks: {}", dir.keep().display());
    println!("repeat the plan: {} --seed {seed}", args.repeat_command);
    Ok(ExitCode::FAILURE)
}

/// Returns `None` if it is interrupted.
fn run_round(
    args: &Args,
    seed: u64,
    dir: &Path,
    interrupted: &mut JoinHandle<()>,
) -> Result<Option<Report>> {
    let mut plan = Plan::for_real_processes(seed);
    plan.duration = args.round.unwrap_or(plan.duration);
    tracing::info!("{plan}");
    let (brokers, seconds) = (plan.racks.len(), plan.duration.as_secs());
    println!("seed {seed}: {brokers} brokers, faults for {seconds} s");
    let network = (!args.unprivileged)
        .then(|| Network::new(brokers))
        .transpose()?;
    if let Some(network) = &network {
        network.router.enter()?;
    }
    std::fs::create_dir(dir)?;
    let cluster = Cluster::new(&args.broker, dir, &plan, network)?;
    // A broker dies with the thread that has started it.
    let runtime = Builder::new_current_thread()
        .thread_keep_alive(Duration::MAX)
        .enable_all()
        .build()?;
    let deadline = plan.duration + OVERTIME_MAX;
    let checked = AssertUnwindSafe(qute_check::run(Arc::new(cluster.clone()), plan)).catch_unwind();
    let report = runtime.block_on(async {
        tokio::select! {
            report = checked => Some(report.unwrap_or_default()),
            () = tokio::time::sleep(deadline) => Some(Report {
                violations: vec![Violation::new("run", "the round does not end")],
                ..Report::default()
            }),
            _ = interrupted => None,
        }
    });
    drop(runtime);
    let mut panics = cluster.finish()?;
    panics.append(&mut PANICS.lock());
    Ok(report.map(|mut report| {
        let panics = panics.iter().map(|panic| Violation::new("panic", panic));
        report.violations.extend(panics);
        report
    }))
}

/// The task ends with the first signal that asks the process to stop.
fn watch_signals() -> Result<(Runtime, JoinHandle<()>)> {
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_io()
        .build()?;
    let _context = runtime.enter();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let task = runtime.spawn(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    });
    Ok((runtime, task))
}

fn record_logs_and_panics(path: &Path) -> Result<Arc<File>> {
    let log = Arc::new(File::options().create(true).append(true).open(path)?);
    let filter = std::env::var("QUTE_LOG");
    tracing_subscriber::fmt()
        .with_env_filter(filter.as_deref().unwrap_or("info,qute_check=debug"))
        .with_writer(log.clone())
        .with_ansi(false)
        .init();
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.lock().push(panic.to_string());
        print(panic);
    }));
    Ok(log)
}
