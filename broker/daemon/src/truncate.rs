//! `qute-broker truncate`: lets damaged replicas go on that no other replica can repair or replace.

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use qute_log::{StoppedStore, Store, StoreConfig};

use crate::readers::UNPROTECTED;

const DANGER: &str = "\
This is for damaged replicas of partitions that have no leader without them. Each is cut off at the first damage in its newest segment:
- All records after the damage are deleted, although they were acknowledged.
If the partition has a leader, start the broker instead: the replica is repaired or replaced. Otherwise repeat the command with --unsafe.";

#[derive(Args)]
pub(crate) struct Truncate {
    /// Accept that acknowledged records can be lost
    #[arg(long = "unsafe")]
    is_unsafe: bool,
    /// The data directory
    dir: PathBuf,
    /// The replicas, as `qute-broker check` names them
    #[arg(required = true)]
    replicas: Vec<String>,
}

impl Truncate {
    pub(crate) fn run(&self) -> ExitCode {
        if !self.is_unsafe {
            eprintln!("{DANGER}\n\n{UNPROTECTED}");
            return ExitCode::from(2);
        }
        match self.truncate() {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("qute-broker: {error}");
                ExitCode::FAILURE
            }
        }
    }

    fn truncate(&self) -> Result<(), Box<dyn Error>> {
        let stopped = StoppedStore::open(&self.dir)?;
        let find = |name: &String| {
            let key = stopped.replicas().find(|key| key.to_string() == *name);
            key.ok_or_else(|| format!("there is no replica {name}: `qute-broker check` lists them"))
        };
        let keys: Vec<_> = self.replicas.iter().map(find).collect::<Result<_, _>>()?;
        drop(stopped);
        let store = Store::open(StoreConfig::new(&self.dir))?;
        for key in keys {
            println!("{key}\tends at offset {}", store.truncate_at_damage(key)?);
        }
        eprintln!("{UNPROTECTED}");
        Ok(())
    }
}
