//! `qute-broker restore`: lets a data directory from a snapshot rejoin its cluster.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Args;
use qute_log::fs::RealFs;

use crate::readers::UNPROTECTED;

const DANGER: &str = "\
This is for a data directory that you have restored from a snapshot or a backup. Each partition goes on with its longest log:
- Records that no broker has any more are gone, although they were acknowledged.
- If you restore most brokers, restart all clients of earlier releases: their metadata would be ahead of the cluster.
- The newer directory of this broker must never run again. To try a snapshot out, use a machine that cannot reach the cluster.
If that directory still exists, start the broker with it instead. Otherwise repeat the command with --unsafe.";

#[derive(Args)]
pub(crate) struct Restore {
    /// Accept that records acknowledged since the snapshot can be lost
    #[arg(long = "unsafe")]
    is_unsafe: bool,
    /// Brokers that have neither a snapshot nor a data directory, by name or id. With this, run the command on all other brokers
    #[arg(long, value_name = "BROKER,..", value_delimiter = ',')]
    lost: Vec<String>,
    /// The data directory
    dir: PathBuf,
}

impl Restore {
    pub(crate) fn run(&self) -> ExitCode {
        if !self.is_unsafe {
            eprintln!("{DANGER}\n\n{UNPROTECTED}");
            return ExitCode::from(2);
        }
        if matches!(self.dir.join("VERSION").try_exists(), Ok(false)) {
            eprintln!(
                "qute-broker: {} has no VERSION file: name the data directory, and check that its volume is mounted",
                self.dir.display()
            );
            return ExitCode::FAILURE;
        }
        let ends = match qute_broker::accept_restored(Arc::new(RealFs), &self.dir, &self.lost) {
            Ok(ends) => ends,
            Err(error) => {
                eprintln!("qute-broker: {error}");
                return ExitCode::FAILURE;
            }
        };
        for (partition, end) in ends {
            match end {
                // Internal topics have commands, which take no offsets.
                Ok(_) if partition == "`__cluster`" || partition.starts_with("__groups/") => {}
                Ok(end) => println!("{partition}\tends at offset {end}"),
                Err(reason) => println!("{partition}\tcannot be read: {reason}"),
            }
        }
        eprintln!("{UNPROTECTED}");
        eprintln!(
            "Done. Do the same on each restored broker, then start all brokers, in any order."
        );
        ExitCode::SUCCESS
    }
}
