//! The tasks around the Raft group of `__cluster`.
//!
//! - [`lead`]: the controller records the founding, and adds brokers without a replica as learners.
//! - [`register`]: each broker registers its addresses after its start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use qute_env::Threshold;
use qute_proto::ids::{BrokerId, ReplicaId};
use qute_proto::internal::{
    BrokerAddress, ClusterCommand, FoundCluster, FoundingSet, RegisterBroker,
    cluster_command::Command,
};
use tokio::sync::watch;
use tokio::time::Instant;

use super::features;
use super::gossip_keys;
use super::placement::cluster_voters;
use super::proposer::Proposer;
use super::view::ClusterView;
use qute_raft::RaftReplica;

/// The number of partitions of `__groups`, which is fixed when the cluster is founded.
const GROUPS_PARTITIONS: Threshold<u32> =
    Threshold::new("cluster.groups_partitions", 16, &[1, 2, 3]);
/// How long a command may take to be applied.
const DECIDE_DEADLINE: Duration = Duration::from_secs(5);
/// The pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How often the reason is logged why this broker is not registered.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The longest pause between two attempts to register.
const REGISTER_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The first voters of `__cluster`. Their replica ids are their ranks in the founding set (S9).
#[must_use]
pub fn founding_voters(set: &FoundingSet) -> BTreeMap<ReplicaId, BrokerId> {
    let voters = cluster_voters(set.brokers.len());
    (1..)
        .zip(&set.brokers)
        .take(voters)
        .map(|(rank, broker)| (ReplicaId(rank), BrokerId(broker.broker_id)))
        .collect()
}

/// Completes the founding and the membership of `__cluster` whenever this broker leads it. Runs for ever.
pub async fn lead(
    handle: RaftReplica,
    set: Option<FoundingSet>,
    proposer: Arc<Proposer>,
    mut view: watch::Receiver<Arc<ClusterView>>,
) {
    let mut leadership = handle.watch_leadership();
    loop {
        let now = Arc::clone(&view.borrow_and_update());
        if now.feature_level >= features::CLUSTER_REPLACEMENT {
            handle.permit_replacements();
        }
        let is_incomplete = leadership.current().is_local
            && !complete_cluster(&handle, set.as_ref(), &proposer, &now).await;
        let retry = async {
            if is_incomplete {
                tokio::time::sleep(RETRY_PAUSE).await;
            } else {
                std::future::pending().await
            }
        };
        tokio::select! {
            changed = leadership.changed() => {
                if changed.is_none() {
                    return;
                }
            }
            changed = view.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            () = retry => {}
        }
    }
}

/// The highest feature level that all founding brokers know (S25).
fn founding_level(set: &FoundingSet) -> u32 {
    let levels = set.brokers.iter().map(|it| it.feature_level_max.max(1));
    levels.min().unwrap_or(1)
}

/// Returns `true` if nothing is left to do.
async fn complete_cluster(
    handle: &RaftReplica,
    set: Option<&FoundingSet>,
    proposer: &Proposer,
    view: &ClusterView,
) -> bool {
    // Before an entry of its own term is applied, the view can lack committed entries.
    if handle.applied().term != handle.leadership().term {
        return false;
    }
    if view.cluster_id.is_none() {
        let Some(set) = set else {
            return true;
        };
        let command = ClusterCommand {
            command: Some(Command::Found(FoundCluster {
                set: Some(set.clone()),
                groups_partitions: GROUPS_PARTITIONS.get(),
                feature_level: founding_level(set),
            })),
        };
        let bytes = command.encode_to_vec().into();
        if let Err(error) = proposer.propose_here(bytes, DECIDE_DEADLINE).await {
            tracing::debug!(
                error = error.message,
                "the founding was not recorded; trying again"
            );
        }
        return false;
    }
    if view.gossip_keys.is_empty() {
        let command = ClusterCommand {
            command: Some(gossip_keys::add_key()),
        };
        let proposed = proposer.propose_here(command.encode_to_vec().into(), DECIDE_DEADLINE);
        if let Err(error) = proposed.await {
            tracing::debug!(
                error = error.message,
                "there is no key for gossip yet; trying again"
            );
        }
        return false;
    }
    add_learners(handle, view).await
}

async fn add_learners(handle: &RaftReplica, view: &ClusterView) -> bool {
    // A replica that has replaced a broker's first one has another id.
    let members: BTreeSet<BrokerId> = handle.member_brokers().into_values().collect();
    let brokers = view.brokers.values();
    let missing: BTreeMap<ReplicaId, BrokerId> = brokers
        .filter(|broker| !members.contains(&broker.id))
        .map(|broker| (broker.cluster_replica, broker.id))
        .collect();
    if missing.is_empty() {
        return true;
    }
    let added = handle.add_learners(missing.clone(), DECIDE_DEADLINE).await;
    match &added {
        Ok(()) => tracing::info!(brokers = ?missing.values(), "added learners to `__cluster`"),
        Err(error) => {
            tracing::debug!(%error, "learners were not added to `__cluster`; trying again");
        }
    }
    added.is_ok()
}

/// Registers this process and its addresses until the view contains them, and tries again after any refusal.
/// Then waits until the view contains a newer process with this broker id (S23), and returns a message for the
/// operator.
pub async fn register(
    me: BrokerAddress,
    proposer: Arc<Proposer>,
    mut view: watch::Receiver<Arc<ClusterView>>,
) -> String {
    let mut pause = RETRY_PAUSE;
    let mut logged: Option<Instant> = None;
    loop {
        let known = view
            .borrow_and_update()
            .brokers
            .get(&BrokerId(me.broker_id))
            .cloned();
        if let Some(known) = &known
            && known.boot >= me.boot
            && known.process_id != me.process_id
        {
            // S23
            return format!(
                "broker {} is registered by another process (start {}, this is start {}): one of the \
                 two data directories is a copy or an old backup of the other; keep the one of the \
                 registered process",
                me.broker_id, known.boot, me.boot
            );
        }
        let registered = known
            .is_some_and(|known| known.registered && BrokerAddress::from(known.as_ref()) == me);
        if registered {
            if view.changed().await.is_err() {
                return std::future::pending().await;
            }
            continue;
        }
        let command = Command::RegisterBroker(RegisterBroker {
            broker: Some(me.clone()),
        });
        let outcome = proposer.propose(command, DECIDE_DEADLINE).await;
        let failure = match &outcome {
            Ok(decided) => decided.refusal(),
            Err(error) => Some(error.clone()),
        };
        match failure {
            // The view will contain the registration soon.
            None => pause = RETRY_PAUSE,
            Some(error) => {
                if logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
                    logged = Some(Instant::now());
                    tracing::info!(reason = error.message, "this broker is not registered yet");
                }
                pause = (pause * 2).min(REGISTER_PAUSE_MAX);
            }
        }
        // A new view ends the pause early.
        let _ = tokio::time::timeout(pause, view.changed()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn founding_voters_are_the_first_odd_number_of_ranks() {
        let set = |n: u64| FoundingSet {
            brokers: (1..=n)
                .map(|id| BrokerAddress {
                    broker_id: id * 10,
                    ..BrokerAddress::default()
                })
                .collect(),
            ..FoundingSet::default()
        };
        let voters = founding_voters(&set(4));
        let ids: Vec<_> = voters
            .iter()
            .map(|(replica, broker)| (replica.0, broker.0))
            .collect();
        assert_eq!(ids, [(1, 10), (2, 20), (3, 30)]);
        assert_eq!(founding_voters(&set(2)).len(), 1);
        assert_eq!(founding_voters(&set(7)).len(), 5);
    }

    #[test]
    fn cluster_founded_by_two_releases_has_the_level_of_the_older_one() {
        let set = |levels: &[u32]| FoundingSet {
            brokers: levels
                .iter()
                .map(|level| BrokerAddress {
                    feature_level_max: *level,
                    ..BrokerAddress::default()
                })
                .collect(),
            ..FoundingSet::default()
        };
        assert_eq!(founding_level(&set(&[2, 1, 2])), 1);
        assert_eq!(founding_level(&set(&[2, 2])), 2);
    }
}
