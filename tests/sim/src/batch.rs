//! Many seeds, each in a process of its own, and their totals.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Write as _;
use std::num::NonZero;
use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;

use crate::seed::{self, SeedReport};

/// Violations of one seed that are printed. Later ones mostly follow from the first.
const SHOWN_MAX: usize = 3;

/// The share of its events that each checker has to judge over many seeds.
const JUDGED_PERCENT_MIN: f64 = 90.0;
/// So many seeds fail if a share is lower.
const LONG_RUN: u64 = 2000;

pub struct Batch {
    /// The program `qute-sim`.
    pub program: PathBuf,
    pub seeds: Range<u64>,
    pub jobs: NonZero<usize>,
    /// Whether each seed runs twice, and fails if its traces differ.
    pub is_repeated: bool,
    /// No further seed begins after so many have failed.
    pub failures_max: usize,
    /// A folder for the reports of passed seeds. A seed that has one there counts without running again.
    pub reports: Option<PathBuf>,
}

#[derive(Debug, Default)]
pub struct Totals {
    pub seeds: u64,
    pub failed: Vec<u64>,
    pub simulated_seconds: u64,
    pub counts: BTreeMap<String, u64>,
    pub reached: BTreeMap<String, u64>,
    /// For each count and rare path, the seeds in which it was above 0.
    pub seeds_with: BTreeMap<String, u64>,
}

impl Batch {
    /// Runs the seeds, and prints each failure when it is known.
    #[must_use]
    pub fn run(&self) -> Totals {
        let seeds = Mutex::new(self.seeds.clone());
        let totals = Mutex::new(Totals::default());
        let next = || {
            let goes_on = totals.lock().failed.len() < self.failures_max;
            seeds.lock().next().filter(|_| goes_on)
        };
        std::thread::scope(|scope| {
            for _ in 0..self.jobs.get() {
                scope.spawn(|| {
                    while let Some(seed) = next() {
                        let report =
                            self.recall_or_check(seed)
                                .unwrap_or_else(|error| SeedReport {
                                    seed,
                                    violations: vec![format!("world: {error:#}")],
                                    ..SeedReport::default()
                                });
                        totals.lock().add(report);
                    }
                });
            }
        });
        let mut totals = totals.into_inner();
        totals.failed.sort_unstable();
        totals
    }

    fn recall_or_check(&self, seed: u64) -> Result<SeedReport> {
        let Some(folder) = &self.reports else {
            return self.check(seed);
        };
        let path = folder.join(format!("{seed}.json"));
        // A report that is missing, or that a kill has cut short, does not parse.
        let kept = std::fs::read(&path).unwrap_or_default();
        if let Ok(report) = serde_json::from_slice::<SeedReport>(&kept) {
            return Ok(report);
        }
        let report = self.check(seed)?;
        if report.violations.is_empty() {
            // An error here must not look like a violation, and only makes the seed run again.
            let _ = std::fs::write(&path, serde_json::to_vec(&report)?);
        }
        Ok(report)
    }

    fn check(&self, seed: u64) -> Result<SeedReport> {
        let mut report = self.run_once(seed)?;
        if self.is_repeated && self.run_once(seed)?.trace != report.trace {
            report
                .violations
                .insert(0, "determinism: a second run has another trace".into());
        }
        Ok(report)
    }

    fn run_once(&self, seed: u64) -> Result<SeedReport> {
        let mut command = Command::new(&self.program);
        command
            .args(["seed", "--json", &seed.to_string()])
            .env_remove("QUTE_LOG");
        let output = command
            .output()
            .with_context(|| format!("cannot run {}", self.program.display()))?;
        let report = serde_json::from_slice(&output.stdout).ok();
        report.with_context(|| {
            format!(
                "{}: {}",
                output.status,
                String::from_utf8_lossy(&output.stderr).trim()
            )
        })
    }
}

impl Totals {
    /// Each checker with its events, and the percentage that it has judged.
    fn shares(&self) -> impl Iterator<Item = (&str, u64, f64)> {
        self.counts.iter().filter_map(|(name, &events)| {
            let checker = name.strip_prefix("events.")?;
            let judged = self.counts.get(&format!("judged.{checker}")).unwrap_or(&0);
            Some((
                checker,
                events,
                (judged * 1000 / events.max(1)) as f64 / 10.0,
            ))
        })
    }

    /// Whether no seed has failed and, in a long run, each checker has judged enough.
    #[must_use]
    pub fn have_passed(&self) -> bool {
        self.failed.is_empty()
            && (self.seeds < LONG_RUN || self.shares().all(|it| it.2 >= JUDGED_PERCENT_MIN))
    }

    /// Also prints the seed if it has failed.
    pub fn add(&mut self, report: SeedReport) {
        self.seeds += 1;
        self.simulated_seconds += report.simulated_seconds;
        for (sums, counts) in [
            (&mut self.counts, report.counts),
            (&mut self.reached, report.reached),
        ] {
            for (name, count) in counts {
                *self.seeds_with.entry(name.clone()).or_default() += u64::from(count > 0);
                *sums.entry(name).or_default() += count;
            }
        }
        if !report.violations.is_empty() {
            self.failed.push(report.seed);
            // An unwritable output is reported when the totals are printed.
            let mut out = std::io::stdout();
            for violation in report.violations.iter().take(SHOWN_MAX) {
                let _ = writeln!(out, "seed {}: {violation}", report.seed);
            }
            let _ = writeln!(out, "  repeat it: {}", seed::command(report.seed));
        }
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (title, counts) in [
            ("work and faults", &self.counts),
            ("rare paths", &self.reached),
        ] {
            writeln!(f, "{title}: how often, and in how many seeds")?;
            for (name, count) in counts {
                if !name.starts_with("events.") && !name.starts_with("judged.") {
                    let seeds = self.seeds_with.get(name).unwrap_or(&0);
                    writeln!(f, "{count:>12} {seeds:>6}  {name}")?;
                }
            }
        }
        writeln!(
            f,
            "checkers: their events, and the share that they have judged"
        )?;
        for (checker, events, percent) in self.shares().filter(|it| it.1 > 0 || self.seeds > 1) {
            let is_low = self.seeds > 1 && percent < JUDGED_PERCENT_MIN;
            let remark = if is_low { " (too low)" } else { "" };
            writeln!(f, "{events:>12} {percent:>5.1}%  {checker}{remark}")?;
        }
        let hours = self.simulated_seconds as f64 / 3600.0;
        write!(
            f,
            "seeds: {}, simulated hours: {hours:.2}, failed: {}",
            self.seeds,
            self.failed.len()
        )?;
        if !self.failed.is_empty() {
            write!(f, " {:?}", self.failed)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_show_seeds_and_judged_shares() {
        let mut totals = Totals::default();
        for (rounds, judged) in [(3, 1000), (0, 799)] {
            let counts = [
                ("rounds", rounds),
                ("events.queue", 1000),
                ("judged.queue", judged),
            ];
            let counts = counts.map(|(name, count)| (name.to_owned(), count)).into();
            totals.add(SeedReport {
                counts,
                ..SeedReport::default()
            });
        }
        let text = totals.to_string();
        assert!(text.contains("3      1  rounds"), "{text}");
        assert!(text.contains("2000  89.9%  queue (too low)"), "{text}");
        assert!(totals.have_passed());
        totals.seeds = LONG_RUN;
        assert!(!totals.have_passed());
    }
}
