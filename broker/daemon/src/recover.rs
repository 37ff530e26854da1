//! `qute-broker recover`: goes on without brokers that are lost for good.

pub(crate) mod dry_run;
mod overlay;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use qute_broker::{RecoveryError, RecoveryOutcome, RecoveryPlan};

use crate::readers::UNPROTECTED;
use dry_run::{Mode, Row, file_system};

const DANGER: &str = "\
This is for partitions that have lost most of their replicas for good. They go on with what the other replicas have:
- Records that only the lost brokers had are gone, although they were acknowledged.
- The lost brokers must never run again. If enough of them do, they accept records that nobody else gets.
If the lost brokers can return with their data directories, start them instead, unless most replicas of __cluster have diverged.
Otherwise repeat the command with --unsafe.";

/// Brokers with diverged replicas still run, so nobody takes them for lost. One data directory does not show that they are.
const IF_DIVERGED: &str = "\
If `qute doctor` says that most replicas of __cluster have diverged or are missing, the cluster cannot replace them by itself.
Then name all brokers with such a replica in --lost, and run this command on the other brokers:
see docs/OPERATIONS.md#when-most-replicas-of-the-metadata-have-diverged";

#[derive(Args)]
pub(crate) struct Recover {
    /// Accept that acknowledged records can be lost
    #[arg(long = "unsafe")]
    is_unsafe: bool,
    /// Permanently lost brokers, by name or id
    #[arg(long, value_name = "BROKER,..", value_delimiter = ',', required = true)]
    lost: Vec<String>,
    /// Number of surviving brokers, including this one. Without it, this broker does not wait for those that joined while it was stopped
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    survivors: Option<u16>,
    /// Apply the recovery; without this, do a dry run
    #[arg(long, conflicts_with = "dry_run")]
    execute: bool,
    #[command(flatten)]
    mode: Mode,
    /// The data directory
    dir: PathBuf,
}

impl Recover {
    pub(crate) fn run(&self) -> ExitCode {
        if !self.is_unsafe && !self.mode.dry_run {
            eprintln!("{DANGER}\n\n{UNPROTECTED}");
            return ExitCode::from(2);
        }
        match self.recover() {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("qute-broker: {error}");
                if is_about_lost_brokers(&error) {
                    eprintln!("{IF_DIVERGED}");
                }
                ExitCode::FAILURE
            }
        }
    }

    fn recover(&self) -> Result<(), RecoveryError> {
        let mut plan = RecoveryPlan::new_on(file_system(!self.execute), &self.dir, &self.lost)?;
        if let Some(count) = self.survivors {
            plan = plan.with_survivor_count(count);
        }
        let groups = plan.groups.iter();
        self.mode.print(&match self.mode.is_json() {
            true => groups.map(|(name, outcome)| row(name, outcome)).collect(),
            false => summary(&plan.groups),
        });
        let (known, names) = (plan.survivors.len(), plan.survivors.join(", "));
        eprintln!("This broker knows these survivors: {names}.");
        match self.survivors.map(usize::from) {
            None => eprintln!(
                "If there are more, repeat the command with --survivors COUNT, or their records can be lost."
            ),
            Some(count) if count < known => {
                eprintln!("It waits for all of them: add those that do not return to --lost.")
            }
            Some(_) => {}
        }
        eprintln!("{UNPROTECTED}");
        if !self.execute {
            eprintln!(
                "Nothing was changed. With --unsafe and --execute, it goes on without the lost brokers."
            );
            return Ok(());
        }
        plan.execute()?;
        eprintln!("Done. Do the same on each surviving broker, then start them all, in any order.");
        Ok(())
    }
}

/// Whether `--lost` names the wrong brokers for this directory. A broker whose replica of `__cluster` was moved away knows none.
fn is_about_lost_brokers(error: &RecoveryError) -> bool {
    match error {
        RecoveryError::NotNeeded | RecoveryError::Own(_) => true,
        RecoveryError::Unknown { known, .. } => known.is_empty(),
        _ => false,
    }
}

/// The rows for people. The partitions of `__groups` come last, in one row for each outcome.
fn summary(groups: &[(String, RecoveryOutcome)]) -> Vec<Row> {
    let (mut rows, mut alike) = (Vec::new(), BTreeMap::<_, Vec<&str>>::new());
    for (name, outcome) in groups {
        match name.strip_prefix("__groups/") {
            Some(number) => alike
                .entry(describe_internal(outcome))
                .or_default()
                .push(number),
            None if name == "__cluster" => {
                rows.push(plain_row(name.clone(), describe_internal(outcome)))
            }
            None => rows.push(row(name, outcome)),
        }
    }
    let are_all_alike = alike.len() == 1;
    for (text, numbers) in alike {
        let name = match are_all_alike {
            true => "__groups".to_owned(),
            // This is the form that `qute partition recreate` takes.
            false => format!("__groups/{}", numbers.join(",")),
        };
        rows.push(plain_row(name, text));
    }
    rows
}

fn plain_row(name: String, text: String) -> Row {
    Row {
        name,
        text,
        offsets: Vec::new(),
    }
}

fn row(group: &str, outcome: &RecoveryOutcome) -> Row {
    let end = match outcome {
        RecoveryOutcome::Recovered { end, .. } => Some(end.0),
        _ => None,
    };
    Row {
        name: group.to_owned(),
        text: describe(outcome),
        offsets: vec![("end_offset", end)],
    }
}

fn describe(outcome: &RecoveryOutcome) -> String {
    match outcome {
        RecoveryOutcome::LeftAlone => "left alone: a majority of its voters is not lost".to_owned(),
        RecoveryOutcome::Recovered { end, next_index } => {
            format!(
                "goes on: this broker has its log up to entry {next_index}, and records up to offset {end}"
            )
        }
        RecoveryOutcome::RecoveredElsewhere => "goes on with the logs of other brokers".to_owned(),
        RecoveryOutcome::Damaged(reason) => format!("does not go on here: {reason}"),
        RecoveryOutcome::Gone => "lost: all its replicas were on lost brokers".to_owned(),
    }
}

/// Internal topics have commands, which take no offsets.
fn describe_internal(outcome: &RecoveryOutcome) -> String {
    match outcome {
        RecoveryOutcome::Recovered { .. } => "goes on: this broker has its log".to_owned(),
        _ => describe(outcome),
    }
}
