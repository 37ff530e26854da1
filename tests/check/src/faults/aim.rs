//! The moment of a fault, and its machine.
//!
//! The windows in which a fault does harm are often a few milliseconds wide. So most faults follow closely on an
//! operation, a start, another fault or a rare path, and mostly hit the machine concerned. Others follow a burst of writes
//! and hit a leader, because partitions are idle most of the time.

use std::time::Duration;

use tokio::sync::broadcast::error::RecvError;
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::dice::Dice;
use crate::history::DEAD_LETTERS;
use crate::plan::Plan;

/// How long a fault waits for something to aim at.
const AIM_LIMIT: Duration = Duration::from_secs(4);

/// Waits a few seconds at most.
pub(crate) async fn soon(cluster: &Cluster) -> usize {
    if cluster.dice.percent(cluster.plan.burst_percent) {
        return amid_burst(cluster).await;
    }
    match cluster.dice.within(0..5) {
        0 => mostly(cluster, None),
        1 | 2 => mostly(
            cluster,
            timeout(AIM_LIMIT, event(cluster)).await.ok().flatten(),
        ),
        _ => at_rare_path(cluster, AIM_LIMIT).await,
    }
}

/// Waits until a broker takes one of a few rare paths, or for `limit`.
pub(crate) async fn at_rare_path(cluster: &Cluster, limit: Duration) -> usize {
    mostly(
        cluster,
        timeout(limit, rare_path(cluster)).await.ok().flatten(),
    )
}

/// The next machine that takes one of these paths within `limit`.
pub(crate) async fn at_one_of(
    cluster: &Cluster,
    wanted: &[&str],
    limit: Duration,
) -> Option<usize> {
    let mut paths = cluster.deployment.rare_paths()?;
    let taken = async {
        loop {
            let (machine, path) = paths.recv().await.ok()?;
            if wanted.contains(&path) {
                return Some(machine);
            }
        }
    };
    timeout(limit, taken).await.ok()?
}

async fn amid_burst(cluster: &Cluster) -> usize {
    let topics = timeout(AIM_LIMIT / 4, cluster.client().list_topics()).await;
    let topics = topics
        .into_iter()
        .flatten()
        .flatten()
        .filter(|it| it.name != DEAD_LETTERS);
    let leader = cluster.dice.pick(
        topics
            .flat_map(|it| it.partitions)
            .filter_map(|it| it.leader),
    );
    cluster.count("bursts");
    cluster.load.burst();
    sleep(cluster.dice.millis(4..=80)).await;
    mostly(cluster, cluster.machine_of(leader))
}

fn mostly(cluster: &Cluster, concerned: Option<usize>) -> usize {
    let concerned = concerned.filter(|_| cluster.dice.percent(80));
    concerned.unwrap_or_else(|| cluster.dice.within(cluster.all()))
}

async fn event(cluster: &Cluster) -> Option<usize> {
    let machine = cluster.events.subscribe().recv().await.ok()?;
    sleep(cluster.dice.millis(0..=1000)).await;
    machine
}

async fn rare_path(cluster: &Cluster) -> Option<usize> {
    let Some(mut paths) = cluster.deployment.rare_paths() else {
        return event(cluster).await;
    };
    loop {
        match paths.recv().await {
            Ok((machine, path)) if is_favoured(&cluster.plan, path) => {
                // A path draws fewer faults the more often it is taken.
                if cluster.plan.aimed_paths.is_empty()
                    && cluster.dice.within(0..cluster.note_path(path)) > 1
                {
                    continue;
                }
                tracing::info!(machine, "a fault aims at {path}");
                if cluster.dice.percent(50) {
                    sleep(cluster.dice.millis(0..=30)).await;
                }
                return Some(machine);
            }
            Err(RecvError::Closed) => return None,
            _ => {}
        }
    }
}

/// Unless its plan names them, a seed aims at a third of the paths. Half of those seeds leave out the storage's, which are
/// the most frequent.
fn is_favoured(plan: &Plan, path: &str) -> bool {
    if !plan.aimed_paths.is_empty() {
        return plan.aimed_paths.contains(&path);
    }
    let seed = plan.seed;
    let mixed = path
        .bytes()
        .fold(seed, |sum, byte| sum.wrapping_mul(31) ^ u64::from(byte));
    Dice::new(mixed).percent(33) && !(seed.is_multiple_of(2) && path.starts_with("log."))
}
