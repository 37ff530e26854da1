//! Keeps a broker running, as a service manager does, and has each exit and each reported failure judged.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::Result;
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::deployment::Status;
use crate::liveness::causes;
use crate::liveness::exits::{self, Remedy};
use crate::truth::hinders;

/// A failed replica is reported for at least 5 s.
const INTERVAL: Duration = Duration::from_secs(2);

/// Ends only with a violation.
pub(crate) async fn supervise(cluster: &Cluster, machine: usize) -> Result<Infallible> {
    let mut earlier_waits = Vec::new();
    loop {
        let turn = cluster.supervision[machine].lock().await;
        let status = cluster.deployment.status(machine).await;
        let shall_run = cluster.truth.lock().shall_run(machine);
        match status {
            Status::Down if shall_run => cluster.start(machine).await?,
            Status::Exited(message) if shall_run => restart(cluster, machine, &message).await?,
            Status::Running { waits } => {
                causes::check(machine, &earlier_waits, &waits, causes(cluster, machine))?;
                earlier_waits = waits;
            }
            _ => {}
        }
        drop(turn);
        let _ = timeout(INTERVAL, cluster.released[machine].notified()).await;
    }
}

async fn restart(cluster: &Cluster, machine: usize, message: &str) -> Result<()> {
    tracing::info!(machine, "a broker has exited: {message}");
    cluster.count("exits");
    let state = cluster.truth.lock().machines[machine].clone();
    if exits::check(machine, message, &state)? == Remedy::ReplaceDisk {
        cluster.replace_disk(machine).await?;
    }
    cluster.start(machine).await
}

fn causes(cluster: &Cluster, machine: usize) -> causes::Causes {
    let truth = cluster.truth.lock();
    let is_hindered = truth.faults.iter().any(hinders)
        || truth.may_have_failed_replicas
        || !truth.unreliable().is_empty();
    causes::Causes {
        disk: truth.machines[machine].disk,
        unhindered_for: match truth.hindered_until {
            _ if is_hindered => Duration::ZERO,
            Some(until) => until.elapsed(),
            None => Duration::MAX,
        },
    }
}
