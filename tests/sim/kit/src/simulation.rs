//! Runs a test once for each seed, each time in a process of its own.

use std::cell::Cell;
use std::io::Write as _;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};

use crate::timeline::Timeline;
use crate::world::{self, Options};
use crate::{Cluster, Error, Failure, alone};

/// In the output of a seed's process, this is followed by the cause of its failure, or by nothing.
const VERDICT: &str = "\nqute-simkit: the seed has ended\n";
const BROKERS_MAX: usize = 200;

thread_local! {
    static HAS_RUN: Cell<bool> = const { Cell::new(false) };
}

/// The seeds and the cluster of a test.
#[derive(Clone, Debug)]
#[must_use]
pub struct Simulation {
    seeds: Range<u64>,
    brokers: usize,
    time_limit: Duration,
}

impl Simulation {
    /// A simulation for each of these seeds. The environment variable `TEST_QUTE_SEED` replaces them with a single one.
    pub fn seeds(seeds: Range<u64>) -> Self {
        Self {
            seeds,
            brokers: 3,
            time_limit: Duration::from_mins(10),
        }
    }

    /// The number of brokers, from 1 to 200; 3 by default.
    pub fn brokers(self, brokers: usize) -> Self {
        Self { brokers, ..self }
    }

    /// The simulated time after which a seed fails; 10 minutes by default.
    pub fn time_limit(self, time_limit: Duration) -> Self {
        Self { time_limit, ..self }
    }

    /// Runs `test` on a ready cluster, for one seed after the other. Call it once in a `#[test]` or in `main`.
    ///
    /// The caller is started again for each seed, so the code before this call runs again, and what `test` changes in memory is
    /// not visible after it.
    ///
    /// # Errors
    /// At the first seed in which `test` fails, any task panics, or the time limit passes.
    pub fn run<F>(self, test: impl FnOnce(Cluster) -> F + Send + 'static) -> Result<(), Failure>
    where
        F: Future<Output = Result<(), Error>> + 'static,
    {
        let chosen = self.check().and_then(|()| alone::chosen_seed());
        match chosen.map_err(|error| Failure {
            seed: None,
            message: format!("{error:#}"),
        })? {
            Some(seed) if alone::is_alone() => exit_with(self.run_here(seed, test)),
            Some(seed) => run_alone(seed, true),
            None => self
                .seeds
                .clone()
                .try_for_each(|seed| run_alone(seed, false)),
        }
    }

    fn check(&self) -> Result<()> {
        ensure!(
            !self.seeds.is_empty(),
            "the range {:?} has no seed",
            self.seeds
        );
        ensure!(
            (1..=BROKERS_MAX).contains(&self.brokers),
            "a simulation has 1 to {BROKERS_MAX} brokers, not {}",
            self.brokers
        );
        ensure!(
            !HAS_RUN.replace(true),
            "a test can run only one simulation: give this one a test of its own"
        );
        Ok(())
    }

    fn run_here<F>(self, seed: u64, test: impl FnOnce(Cluster) -> F + Send + 'static) -> Result<()>
    where
        F: Future<Output = Result<(), Error>> + 'static,
    {
        let options = Options {
            small_thresholds_percent: 0,
            // Idle partitions would only cost time.
            smallest_thresholds: vec!["cluster.groups_partitions"],
            time_max: self.time_limit,
            has_applications: true,
            ..Options::from_seed(seed)
        };
        let timeline = Timeline::default();
        let noted = timeline.clone();
        let outcome = world::run(options, async move |world| {
            test(Cluster::start(&world, self.brokers, noted).await?).await
        })?;
        let cause = match outcome.result {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => format!("{:#}", anyhow!(error)),
            Err(failure) => failure,
        };
        let (seconds, trace) = (outcome.elapsed.as_secs_f64(), outcome.trace);
        bail!("{cause}{timeline}\n{seconds:9.3} s  the run fails, with the trace {trace:016x}")
    }
}

fn exit_with(result: Result<()>) -> ! {
    let cause = result.err().map(|it| format!("{it:#}"));
    // Without the verdict, the seed counts as failed.
    let _ = writeln!(
        std::io::stdout(),
        "{VERDICT}{}",
        cause.as_deref().unwrap_or_default()
    );
    std::process::exit(cause.is_some().into())
}

pub(crate) fn run_alone(seed: u64, shows_output: bool) -> Result<(), Failure> {
    verdict(seed, shows_output).map_err(|cause| {
        let command = alone::repetition(seed);
        let features = if command.contains(" cargo test") {
            "\n(if this run had `--features` or `--profile`, give cargo the same)"
        } else {
            ""
        };
        Failure {
            seed: Some(seed),
            message: format!(
                "seed {seed}: {cause:#}{features}\nrepeat it: QUTE_LOG=info {command}"
            ),
        }
    })
}

fn verdict(seed: u64, shows_output: bool) -> Result<()> {
    let output = alone::command()?
        .env(alone::SEED, seed.to_string())
        .output()?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let verdict = stdout.rsplit_once(VERDICT);
    let has_passed = verdict.is_some() && output.status.success();
    if shows_output || !has_passed {
        print!("{}", verdict.map_or(&*stdout, |(printed, _)| printed));
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
    }
    match verdict {
        _ if has_passed => Ok(()),
        Some((_, cause)) => bail!("{}", cause.trim_end()),
        None => bail!(
            "the process has ended before its simulation ({}): use `Worker::crash` to end a worker, and start the simulation on the thread of its test",
            output.status
        ),
    }
}
