//! Faults that cannot be healed.
//!
//! Only one disk is damaged at a time. Damage at the end of a log looks like a torn tail, which loses records if
//! only a bare majority has them (S9). So it is done to a ready cluster, which then gets a moment to replicate.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use qute_log::fs::Fs;
use tokio::time::sleep;

use super::rollback::restore_snapshot;
use crate::cluster::{Cluster, Hold};
use crate::deployment::Fault;
use crate::dice::Dice;
use crate::history::{Change, Outcome};
use crate::plan::Damage;

const REPLICATION: Duration = Duration::from_secs(2);
/// A day more than the default retention.
const SHUTDOWN_MS: i64 = 8 * 24 * 3_600_000;

/// Damages a disk of a cluster that is ready and has no faults. Its broker may be down until it is released.
pub(crate) async fn damage_disk(cluster: &Cluster) -> Result<Option<Hold<'_>>> {
    let dice = &cluster.dice;
    let machine = dice.pick(
        cluster
            .all()
            .filter(|it| cluster.truth.lock().can_lose(*it)),
    );
    let (Some(machine), Some(&damage)) = (machine, dice.pick(&cluster.plan.damage)) else {
        return Ok(None);
    };
    let Some(hold) = cluster.hold(machine).await else {
        return Ok(None);
    };
    let was_damaged = std::mem::replace(
        &mut cluster.truth.lock().machines[machine].disk.is_damaged,
        true,
    );
    let fault = match damage {
        Damage::FlippedBit => Some(Fault::FlippedBit { machine }),
        Damage::BadSector => Some(Fault::BadSector { machine }),
        Damage::LostFile | Damage::LostDirectory => None,
        Damage::OldSnapshot => {
            // `qute-broker restore` refuses a directory whose `__cluster` cannot be read.
            if !was_damaged {
                restore_snapshot(cluster, &hold).await?;
            }
            return Ok(Some(hold));
        }
    };
    if fault.is_none() {
        cluster.deployment.note_damage(machine);
    }
    if fault.is_none() || dice.percent(50) {
        if damage == Damage::FlippedBit {
            // Entries above the commit mark are protected by their flush batches alone (S2).
            cluster.load.burst();
            sleep(dice.millis(100..=400)).await;
        }
        switch_off(cluster, &hold).await?;
    }
    for _ in 0..dice.logarithmic(1..=if fault.is_some() { 20 } else { 4 }) {
        if let Some(fault) = &fault {
            cluster.strike(fault).await?;
        } else {
            let (fs, dir) = cluster.deployment.disk(machine);
            if let Some(path) = remove(dice, fs.as_ref(), &dir, damage)? {
                tracing::info!(machine, "fault: {damage:?} {}", path.display());
                cluster.count(format!("fault.{damage:?}"));
            }
        }
    }
    sleep(REPLICATION).await;
    Ok(Some(hold))
}

pub(crate) async fn switch_off(cluster: &Cluster, hold: &Hold<'_>) -> Result<()> {
    if cluster.dice.percent(50) {
        hold.stop().await
    } else {
        hold.crash().await
    }
}

/// Removes the directory or a file of any replica, and returns its path.
fn remove(dice: &Dice, fs: &dyn Fs, data_dir: &Path, damage: Damage) -> Result<Option<PathBuf>> {
    let depth = if damage == Damage::LostFile { 3 } else { 2 };
    let mut path = data_dir.join("topics");
    for _ in 0..depth {
        let Some(entry) = dice.pick(fs.read_dir(&path)?) else {
            return Ok(None);
        };
        path.push(entry.name);
    }
    if damage == Damage::LostFile {
        fs.remove_file(&path)?;
    } else {
        for entry in fs.read_dir(&path)? {
            fs.remove_file(&path.join(entry.name))?;
        }
        fs.remove_dir(&path)?;
    }
    fs.sync_dir(path.parent().unwrap_or(data_dir))?;
    Ok(Some(path))
}

/// Switches all machines off, and on again with their clocks days ahead, so that all records are old.
pub(crate) async fn long_shutdown<'a>(cluster: &'a Cluster, held: Option<Hold<'a>>) -> Result<()> {
    cluster.announce("long_shutdown", None, ());
    let mut holds = cluster.hold_all().await;
    holds.extend(held);
    let stops: Vec<_> = holds.iter().map(|hold| switch_off(cluster, hold)).collect();
    try_join_all(stops).await?;
    let by = Duration::from_millis(SHUTDOWN_MS.unsigned_abs());
    let change = cluster.history.begin(Change::Age { by });
    for machine in cluster.all() {
        let step = Fault::ClockStep {
            machine,
            by_ms: SHUTDOWN_MS,
        };
        ensure!(
            cluster.deployment.inject(&step).await?,
            "the deployment cannot set clocks"
        );
    }
    cluster.history.end(change, Outcome::Done);
    Ok(())
}
