//! Completes `__cluster` itself: records the founding, makes the first gossip key, and adds new brokers as learners.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use qute_env::Threshold;
use qute_proto::ids::{BrokerId, ReplicaId};
use qute_proto::internal::cluster_command::Command;
use qute_proto::internal::{FoundCluster, FoundingSet};
use qute_raft::RaftReplica;

use super::gossip_keys;
use crate::cluster::metadata::proposer::{Proposer, encode};
use crate::cluster::metadata::view::ClusterView;
use crate::cluster::metadata::{Metadata, features};

/// The number of partitions of `__groups`, which is fixed when the cluster is founded.
const GROUPS_PARTITIONS: Threshold<u32> =
    Threshold::new("cluster.groups_partitions", 16, &[1, 2, 3]);
/// How long a command may take to be applied.
const DECIDE_DEADLINE: Duration = Duration::from_secs(5);
/// The pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Completes the founding and the membership of `__cluster` whenever this broker leads it. Ends with the replica.
pub(super) async fn run(handle: &RaftReplica, set: Option<&FoundingSet>, metadata: &Metadata) {
    let mut view = metadata.watch_view();
    let mut leadership = handle.watch_leadership();
    loop {
        let now = Arc::clone(&view.borrow_and_update());
        if now.feature_level >= features::CLUSTER_REPLACEMENT {
            handle.permit_replacements();
        }
        let is_incomplete = leadership.current().is_local
            && !complete_cluster(handle, set, metadata.proposer(), &now).await;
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
        let command = encode(Command::Found(FoundCluster {
            set: Some(set.clone()),
            groups_partitions: GROUPS_PARTITIONS.get(),
            feature_level: founding_level(set),
        }));
        if let Err(error) = proposer.propose_here(command, DECIDE_DEADLINE).await {
            tracing::debug!(
                error = error.message,
                "the founding was not recorded; trying again"
            );
        }
        return false;
    }
    if view.gossip_keys.is_empty() {
        let command = encode(gossip_keys::add_key());
        let proposed = proposer.propose_here(command, DECIDE_DEADLINE);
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

#[cfg(test)]
mod tests {

    use qute_proto::internal::BrokerAddress;

    use super::*;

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
