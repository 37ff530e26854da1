//! `qute-broker truncate`: lets damaged replicas go on that no other replica can repair or replace.

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Args;
use qute_log::{CheckedReplica, ReplicaKey, StoppedStore, Store, StoreConfig};

use crate::readers::UNPROTECTED;
use crate::recover::dry_run::{Mode, Row, file_system};

const DANGER: &str = "\
This is for damaged replicas of partitions that have no leader without them. Each is cut off at the first damage in its newest segment:
- All records after the damage are deleted, although they were acknowledged.
If the partition has a leader, start the broker instead: the replica is repaired or replaced. Otherwise repeat the command with --unsafe.";

#[derive(Args)]
pub(crate) struct Truncate {
    /// Accept that acknowledged records can be lost
    #[arg(long = "unsafe")]
    is_unsafe: bool,
    #[command(flatten)]
    mode: Mode,
    /// The data directory
    dir: PathBuf,
    /// The replicas, as `qute-broker check` names them
    #[arg(required = true)]
    replicas: Vec<String>,
}

impl Truncate {
    pub(crate) fn run(&self) -> ExitCode {
        if !self.is_unsafe && !self.mode.dry_run {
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
        let fs = file_system(self.mode.dry_run);
        let stopped = StoppedStore::open_on(Arc::clone(&fs), &self.dir)?;
        let find = |name: &String| {
            let key = stopped.replicas().find(|key| key.to_string() == *name);
            key.ok_or_else(|| format!("there is no replica {name}: `qute-broker check` lists them"))
        };
        let keys: Vec<_> = self.replicas.iter().map(find).collect::<Result<_, _>>()?;
        drop(stopped);
        // This reads the whole directory, which the truncation does not have to wait for.
        let checked = match self.mode.dry_run {
            true => qute_log::check_on(Arc::clone(&fs), &self.dir)?,
            false => Vec::new(),
        };
        let store = Store::open(StoreConfig {
            fs,
            ..StoreConfig::new(&self.dir)
        })?;
        let mut rows = Vec::new();
        let truncated = keys.into_iter().try_for_each(|key| {
            let end = store.truncate_at_damage(key);
            end.map(|end| rows.push(row(key, end, &checked)))
        });
        // Those in front of a failure are truncated all the same.
        self.mode.print(&rows);
        truncated?;
        eprintln!("{UNPROTECTED}");
        if self.mode.dry_run {
            eprintln!(
                "Nothing was changed. With --unsafe in place of --dry-run, the records from these offsets on are deleted."
            );
        }
        Ok(())
    }
}

/// `checked` tells how far the replica has reached before, if it has the replica.
fn row(key: ReplicaKey, end: u64, checked: &[CheckedReplica]) -> Row {
    let before = checked.iter().find(|it| it.replica == key);
    let readable_end = before.map(|it| it.offsets.end);
    let text = match readable_end {
        Some(readable) => {
            format!("would end at offset {end}; its readable records end at offset {readable}")
        }
        None => format!("ends at offset {end}"),
    };
    Row {
        name: key.to_string(),
        text,
        offsets: vec![
            ("end_offset", Some(end)),
            ("readable_end_offset", readable_end),
        ],
    }
}
