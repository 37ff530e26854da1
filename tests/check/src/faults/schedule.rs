//! The moments and durations of faults.
//!
//! The windows in which a fault does harm are often a few milliseconds wide. So most faults follow closely on an
//! operation, a start, another fault or a rare path, and mostly hit the machine concerned.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{sleep, timeout};

use super::choice::incident;
use crate::cluster::{Cluster, Hold};
use crate::deployment::Fault;
use crate::plan::FaultKind;
use crate::storm::Storm;
use crate::truth::{is_crash, victim};

/// How long a fault waits for something to aim at.
const AIM_LIMIT: Duration = Duration::from_secs(4);

/// Machines that stay broken after a storm.
#[derive(Default)]
pub(crate) struct Minority<'a> {
    /// Their brokers are down.
    pub(crate) dead: Vec<Hold<'a>>,
    /// They keep the faults that they have.
    pub(crate) impaired: BTreeSet<usize>,
}

/// Causes one incident after the other. The last one is left unhealed.
pub(crate) async fn cause_incidents(cluster: &Cluster, storm: &Storm) -> Result<()> {
    let Cluster { dice, plan, .. } = cluster;
    while let Some(&kind) = dice.pick(&plan.faults)
        && storm
            .lasts(Duration::from_millis(
                dice.within(0..plan.fault_pause_max_ms),
            ))
            .await
        && let Some(machine) = storm.during(aim(cluster)).await
    {
        let faults = begin(cluster, kind, machine).await?;
        if !storm.lasts(dice.millis(128..=32_000)).await {
            break;
        }
        match faults.as_slice() {
            [fault] if is_crash(fault) && dice.percent(30) => {
                crash_again(cluster, fault, machine).await?;
            }
            _ => cluster.heal_where(|it| faults.contains(it)).await?,
        }
    }
    Ok(())
}

async fn begin(cluster: &Cluster, kind: FaultKind, machine: usize) -> Result<Vec<Fault>> {
    let mut injected = Vec::new();
    for fault in incident(&cluster.dice, &cluster.plan.racks, kind, machine) {
        if cluster.inject(&fault).await? {
            injected.push(fault);
        }
    }
    Ok(injected)
}

/// Ends a crash, and lets the recovery from it crash, too.
async fn crash_again(cluster: &Cluster, crash: &Fault, machine: usize) -> Result<()> {
    let hold = cluster.hold(machine).await;
    cluster.heal(crash).await?;
    let fault = Fault::PowerCut {
        machine,
        after_changes: cluster.dice.logarithmic(1..=250),
    };
    if hold.is_some() && cluster.inject(&fault).await? {
        cluster.start(machine).await?;
        sleep(cluster.dice.millis(100..=1000)).await;
        cluster.heal(&fault).await?;
    }
    Ok(())
}

/// Waits for the moment of a fault, and returns its machine.
async fn aim(cluster: &Cluster) -> usize {
    let dice = &cluster.dice;
    let concerned = match dice.within(0..5) {
        0 => Ok(None),
        1 | 2 => timeout(AIM_LIMIT, after_event(cluster)).await,
        _ => timeout(AIM_LIMIT, after_rare_path(cluster)).await,
    };
    let concerned = concerned.ok().flatten().filter(|_| dice.percent(75));
    concerned.unwrap_or_else(|| dice.within(cluster.all()))
}

async fn after_event(cluster: &Cluster) -> Option<usize> {
    let machine = cluster.events.subscribe().recv().await.ok()?;
    sleep(cluster.dice.millis(0..=1000)).await;
    machine
}

async fn after_rare_path(cluster: &Cluster) -> Option<usize> {
    let Some(mut paths) = cluster.deployment.rare_paths() else {
        return after_event(cluster).await;
    };
    // Each path has one chance, so that the frequent ones do not draw all faults.
    let mut seen = BTreeSet::new();
    loop {
        match paths.recv().await {
            Ok((machine, path)) if seen.insert(path) && cluster.dice.percent(25) => {
                tracing::info!(machine, "a fault aims at {path}");
                if cluster.dice.percent(70) {
                    sleep(cluster.dice.millis(0..=62)).await;
                }
                return Some(machine);
            }
            Err(RecvError::Closed) => return None,
            _ => {}
        }
    }
}

/// Breaks no more machines than `__cluster` can do without.
pub(crate) async fn break_minority(cluster: &Cluster) -> Result<Minority<'_>> {
    let Cluster { dice, plan, .. } = cluster;
    let mut minority = Minority::default();
    for _ in 0..plan.minority_max().min(dice.one_of([1, 1, 2])) {
        let machine = aim(cluster).await;
        let is_local = |kind: &FaultKind| {
            use FaultKind::*;
            matches!(
                kind,
                Freeze | Isolation | PartialCut | FullDisk | SlowDisk | Eio | ClockStep
            )
        };
        if let Some(kind) = dice.pick(plan.faults.iter().copied()).filter(is_local) {
            begin(cluster, kind, machine).await?;
            minority.impaired.insert(machine);
        } else if let Some(hold) = cluster.hold(machine).await {
            // The last messages of a dying machine reach only some of the others.
            if dice.percent(60) {
                begin(cluster, FaultKind::PartialCut, machine).await?;
                sleep(dice.millis(8..=500)).await;
            }
            // A machine without power does not even refuse connections.
            if dice.percent(60) || !cluster.inject(&power_cut(machine)).await? {
                hold.crash().await?;
            }
            minority.dead.push(hold);
        }
    }
    Ok(minority)
}

/// Heals all but the minority. A machine that the operator works on is healed, so that the operation can end.
pub(crate) async fn heal_majority(cluster: &Cluster, minority: &Minority<'_>) -> Result<()> {
    let mut kept = minority.impaired.clone();
    kept.retain(|machine| !cluster.truth.lock().machines[*machine].is_held);
    // Nothing detects a link that loses only some packets, so nothing is promised about it.
    let stays = |fault: &Fault| {
        victim(fault).is_some_and(|it| kept.contains(&it))
            && !matches!(fault, Fault::BadLink { .. })
    };
    let dead: Vec<Fault> = minority
        .dead
        .iter()
        .map(|it| power_cut(it.machine))
        .collect();
    cluster
        .heal_where(|it| !stays(it) && !dead.contains(it))
        .await
}

fn power_cut(machine: usize) -> Fault {
    Fault::PowerCut {
        machine,
        after_changes: 0,
    }
}
