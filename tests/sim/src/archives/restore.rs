//! Runs `qute cluster restore` through kills and outages, as an operator would, and judges what it says.

use std::cell::Cell;
use std::future::poll_fn;
use std::sync::Arc;

use anyhow::{Result, ensure};
use qute_cli::exit::Exit;
use qute_env::random::rng;
use rand::RngExt as _;
use tokio::time::sleep;

use super::{Run, table};
use crate::jobs::up_to;
use crate::world::{Host, Process};

/// A step is a poll of the command, which takes 600 to 1,000. Each run is killed at a later step than the one before,
/// until one gets through. A kill at a random time would rarely hit the groups and the snapshots, which come last.
const FIRST_STEPS_MAX: u64 = 500;
const FURTHER_STEPS_MAX: u64 = 150;

impl Run {
    /// `is_ahead`: the backup is newer than the archived records.
    pub(super) async fn restore(&self, flags: &str, is_ahead: bool) -> Result<()> {
        let (host, is_healed) = (self.cluster.new_client_host(), Cell::new(false));
        let faults = async {
            self.cause_faults(3, 1500).await?;
            sleep(self.cluster.world.late_requests_take(host.ip)).await;
            is_healed.set(true);
            anyhow::Ok(())
        };
        let repeats = async {
            let mut killed_at = rng().random_range(1..FIRST_STEPS_MAX);
            loop {
                let was_healed = is_healed.get();
                match self.command(&host, flags, Some(killed_at)).await {
                    Some((Exit::Done, said)) => {
                        let is_kept = |it: &str| it.starts_with("group ") && it.contains(" keep");
                        self.count(
                            "restores_resumed_after_a_group",
                            said.lines().any(is_kept).into(),
                        );
                        return check_warnings(&said, is_ahead);
                    }
                    Some((_, said)) => {
                        let is_final = ["and delete it", "earlier table", "damaged", "missing"]
                            .iter()
                            .any(|it| said.contains(it));
                        ensure!(!was_healed && !is_final, "the restore has failed: {said}");
                        self.count("restores_failed", 1);
                    }
                    None => {
                        self.count("restores_killed", 1);
                        killed_at += rng().random_range(1..FURTHER_STEPS_MAX);
                    }
                }
                sleep(up_to(300)).await;
            }
        };
        tokio::try_join!(faults, repeats).map(drop)
    }

    /// A repeat of a complete restore finds nothing to do.
    pub(super) async fn restore_again(&self, flags: &str) -> Result<()> {
        let ended = self
            .command(&self.cluster.new_client_host(), flags, None)
            .await;
        let keeps_all = |said: &str| {
            let rows = said
                .lines()
                .filter(|it| it.starts_with("topic ") || it.starts_with("group "));
            let actions = Vec::from_iter(rows.filter_map(|it| it.split_whitespace().nth(2)));
            !actions.is_empty() && actions.iter().all(|it| *it == "keep")
        };
        ensure!(
            matches!(&ended, Some((Exit::Done, said)) if keeps_all(said)),
            "a repeat of the restore ends with {ended:?}"
        );
        Ok(())
    }

    /// Returns the exit code and the output, or `None` after a kill.
    async fn command(
        &self,
        host: &Arc<Host>,
        flags: &str,
        killed_at: Option<u64>,
    ) -> Option<(Exit, String)> {
        let line = format!(
            "qute cluster restore -b {} --archive store{flags}",
            self.cluster.bootstrap()
        );
        let (process, mut steps) = (Process::new(host, "restore"), 0);
        self.programs.lock().push(Arc::clone(&process));
        let mut command = qute_cli::restore_captured(&line, self.faulty_archive());
        let (own, counter) = (&process, &mut steps);
        let counted = poll_fn(move |context| {
            *counter += 1;
            if Some(*counter) == killed_at {
                own.kill();
                return std::task::Poll::Pending;
            }
            command.as_mut().poll(context)
        });
        let ended = tokio::select! {
            biased;
            () = process.ended() => None,
            (exit, printed) = process.enter(|| qute_env::task::bind(counted)) => Some((exit, printed.stdout + &printed.stderr)),
        };
        process.kill();
        tracing::info!(line, steps, ?ended, "a restore has ended");
        ended
    }
}

/// Each warning needs a cause in the run. Lost barriers and lost keys have none.
fn check_warnings(said: &str, is_ahead: bool) -> Result<()> {
    for line in said.lines().filter(|it| it.starts_with("warning")) {
        let is_gap = line.contains(table::TOPIC) && line.contains("were never archived");
        let is_end =
            line.contains("lacks the last") || line.contains("which the restored log lacks");
        ensure!(is_gap || is_ahead && is_end, "the restore says: {line}");
    }
    Ok(())
}
