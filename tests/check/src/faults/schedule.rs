//! Begins and ends faults, and breaks the minority that stays broken after a storm.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;

use super::aim;
use super::choice::incident;
use crate::cluster::{Cluster, Hold};
use crate::deployment::{Fault, Node, Status};
use crate::plan::FaultKind;
use crate::storm::Storm;
use crate::truth::{is_crash, victim};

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
        && let Some(machine) = storm.during(aim::soon(cluster)).await
    {
        let faults = begin(cluster, kind, machine).await?;
        // These need the time for a session to expire, or for a rare call.
        let is_long = matches!(
            kind,
            FaultKind::Split | FaultKind::LostAnswers | FaultKind::LateRequests
        );
        let ms_min = if is_long { 2_048 } else { 128 };
        if !storm.lasts(dice.millis(ms_min..=16_000)).await {
            break;
        }
        match faults.as_slice() {
            [fault] if is_crash(fault) && dice.percent(30) => {
                crash_again(cluster, fault, machine).await?;
            }
            _ => cluster.heal_where(|it| faults.contains(it)).await?,
        }
        if plan.faults.contains(&FaultKind::PowerCut) && dice.percent(50) {
            crash_amid_catch_up(cluster, storm).await?;
        }
    }
    Ok(())
}

async fn begin(cluster: &Cluster, kind: FaultKind, machine: usize) -> Result<Vec<Fault>> {
    let mut injected = Vec::new();
    // Half of all blackouts come at the moment of a write.
    let first = Fault::PowerCut {
        machine,
        after_changes: cluster.dice.within(1..=12),
    };
    if kind == FaultKind::Blackout && cluster.dice.percent(50) && cluster.inject(&first).await? {
        injected.push(first);
        until_down(cluster, machine).await;
    }
    for fault in incident(
        &cluster.dice,
        &cluster.plan.racks,
        cluster.all(),
        kind,
        machine,
    ) {
        if cluster.inject(&fault).await? {
            injected.push(fault);
        }
    }
    if kind == FaultKind::Split && !injected.is_empty() {
        cluster.count("fault.Cut.between_programs");
    }
    Ok(injected)
}

async fn until_down(cluster: &Cluster, machine: usize) {
    for _ in 0..500 {
        if cluster.deployment.status(machine).await == Status::Down {
            return;
        }
        sleep(Duration::from_millis(2)).await;
    }
}

/// Cuts the power of a replica that gives up its own entries for those of a leader.
async fn crash_amid_catch_up(cluster: &Cluster, storm: &Storm) -> Result<()> {
    let aimed = aim::at_one_of(
        cluster,
        &["log.truncation", "log.reset"],
        Duration::from_secs(2),
    );
    if let Some(Some(machine)) = storm.during(aimed).await {
        let after_changes = cluster.dice.within(1..=4);
        let fault = Fault::PowerCut {
            machine,
            after_changes,
        };
        if cluster.inject(&fault).await? {
            sleep(cluster.dice.millis(100..=1000)).await;
            cluster.heal_where(|it| *it == fault).await?;
        }
    }
    Ok(())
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

/// Breaks `first` at once, and sometimes a second machine if `__cluster` can do without both.
pub(crate) async fn break_minority(cluster: &Cluster, first: usize) -> Result<Minority<'_>> {
    use FaultKind::*;
    let Cluster { dice, plan, .. } = cluster;
    let is_local = |kind: &FaultKind| {
        matches!(
            kind,
            Freeze | Isolation | PartialCut | FullDisk | SlowDisk | Eio | ClockStep
        )
    };
    let mut minority = Minority::default();
    for rank in 0..plan
        .minority_max(cluster.all().len())
        .min(dice.one_of([1, 1, 1, 2]))
    {
        let machine = if rank == 0 {
            first
        } else {
            aim::soon(cluster).await
        };
        if let Some(kind) = dice.pick(plan.faults.iter().copied()).filter(is_local) {
            begin(cluster, kind, machine).await?;
            minority.impaired.insert(machine);
        } else if let Some(hold) = cluster.hold(machine).await {
            die(cluster, &hold).await?;
            minority.dead.push(hold);
        }
    }
    Ok(minority)
}

async fn die(cluster: &Cluster, hold: &Hold<'_>) -> Result<()> {
    let (dice, machine) = (&cluster.dice, hold.machine);
    // The last messages of a dying machine reach only one of the others.
    if dice.percent(70) {
        let mut to = dice.shuffled(cluster.all().filter(|it| *it != machine).map(Node::Broker));
        to.pop();
        let from = vec![Node::Broker(machine)];
        cluster.inject(&Fault::Cut { from, to }).await?;
        sleep(dice.millis(16..=500)).await;
    }
    // A machine without power neither repeats lost packets nor refuses connections.
    if dice.percent(40) || !cluster.inject(&power_cut(machine)).await? {
        hold.crash().await?;
    }
    Ok(())
}

/// Heals all but the minority. A machine that the operator works on is healed, so that the operation can end.
pub(crate) async fn heal_majority(cluster: &Cluster, minority: &Minority<'_>) -> Result<()> {
    let mut kept = minority.impaired.clone();
    kept.retain(|machine| !cluster.truth.lock().machines[*machine].is_held);
    // Nothing detects a link that loses only some packets, so nothing is promised about it.
    let stays = |fault: &Fault| {
        victim(fault).is_some_and(|it| kept.contains(&it))
            && !matches!(fault, Fault::BadLink { .. } | Fault::MtuBlackHole { .. })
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
