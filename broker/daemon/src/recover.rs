//! `qute-broker recover`: goes on without brokers that are lost for good.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use qute_broker::{RecoveryError, RecoveryOutcome, RecoveryPlan};

use crate::readers::UNPROTECTED;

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
    #[arg(long)]
    execute: bool,
    /// The data directory
    dir: PathBuf,
}

impl Recover {
    pub(crate) fn run(&self) -> ExitCode {
        if !self.is_unsafe {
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
        let mut plan = RecoveryPlan::new(&self.dir, &self.lost)?;
        if let Some(count) = self.survivors {
            plan = plan.with_survivor_count(count);
        }
        for (group, outcome) in &plan.groups {
            println!("{group}\t{}", describe(outcome));
        }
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
            eprintln!("Nothing was changed. Add --execute to go on without the lost brokers.");
            return Ok(());
        }
        plan.execute()?;
        eprintln!("Done. Do the same on each surviving broker, then start them all, in any order.");
        Ok(())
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
