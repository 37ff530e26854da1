//! Loses two machines for good, and forces the recovery of the others (S24).
//!
//! Two are a majority of three replicas and leave one of them, so no partition is lost completely.

use anyhow::{Context as _, Result};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Hold};
use crate::history::Outcome;
use crate::report::Violation;
use crate::work;

const LOST: usize = 2;

/// Begins amid the faults of a storm, so that the survivors can be behind. The `absent` ones are down already.
/// Returns the time of the commands.
pub(crate) async fn lose_majority<'a>(
    cluster: &'a Cluster,
    absent: Vec<Hold<'a>>,
) -> Result<Instant> {
    let mut lost = cluster.hold_all().await;
    lost.extend(absent);
    let survivors = cluster.dice.shuffled(lost.split_off(LOST));
    let ids: Option<Vec<_>> = lost.iter().map(|it| cluster.id(it.machine)).collect();
    let mut ids = ids.context("a broker of a ready cluster has no id")?;
    // Every broker that will not return is named: a survivor may not have applied its removal.
    ids.extend(&cluster.truth.lock().former);
    cluster.announce("forced_recovery", None, &ids);
    for hold in &lost {
        hold.crash().await?;
    }
    cluster.heal_where(|_| true).await?;
    sleep(cluster.dice.millis(1..=8000)).await;
    for hold in &survivors {
        hold.stop().await?;
    }

    let machines: Vec<usize> = survivors.iter().map(|it| it.machine).collect();
    let gone: Vec<usize> = lost.iter().map(|it| it.machine).collect();
    let change = work::forced_recovery(cluster.deployment.as_ref(), &machines, &gone).await?;
    let change = cluster.history.begin(change);
    for machine in machines {
        let forced = cluster
            .deployment
            .force_recovery(machine, ids.clone(), survivors.len())
            .await;
        forced.map_err(|error| {
            Violation::new(
                "exits",
                format!("`recover` has failed on machine {machine}: {error:#}"),
            )
        })?;
    }
    cluster.history.end(change, Outcome::Done);

    let recovered = Instant::now();
    // S28: the present client may know a newer state of `__cluster` than any survivor.
    cluster.reconnect()?;
    for hold in &lost {
        cluster.replace_disk(hold.machine).await?;
    }
    for hold in survivors.into_iter().chain(lost) {
        drop(hold);
        sleep(cluster.dice.millis(100..=8000)).await;
    }
    Ok(recovered)
}
