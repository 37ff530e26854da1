//! `qute-broker recover`: goes on without brokers that are lost for good.

pub(crate) mod dry_run;
mod overlay;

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
If the lost brokers can return with their data directories, start them instead. Otherwise repeat the command with --unsafe.";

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
                ExitCode::FAILURE
            }
        }
    }

    fn recover(&self) -> Result<(), RecoveryError> {
        let mut plan = RecoveryPlan::new_on(file_system(!self.execute), &self.dir, &self.lost)?;
        if let Some(count) = self.survivors {
            plan = plan.with_survivor_count(count);
        }
        let rows = plan
            .groups
            .iter()
            .map(|(group, outcome)| row(group, outcome));
        self.mode.print(&Vec::from_iter(rows));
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
