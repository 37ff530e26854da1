//! Whether this broker is ready: whether it is safe to go on to the next broker (S30).
//!
//! [`Cluster::waits`] is the one judgement behind `/readyz`, gRPC health, `qute cluster info` and `qute doctor`. A broker is
//! ready when it does its whole share:
//!
//! - it is registered, and all its replicas are open and healthy;
//! - each of its voters leads with a quorum, or is in sync with such a leader;
//! - it votes wherever the broker did whose place it takes.
//!
//! While all brokers are ready, any one of them can stop. A broker that is down does not make the others unready as long as they
//! have a quorum, or load balancers would drop them all. It is computed when somebody asks; nothing runs here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use qute_proto::ids::{BrokerId, PartitionId};
use qute_raft::{RaftReplica, SyncState};

use super::Cluster;
use super::health::FAULTS_MAX;
use super::reconciler::placements;
use super::view::{ClusterView, RegisteredBroker};

/// What readiness depends on besides the state of the cluster.
#[derive(Default)]
pub(super) struct Readiness {
    was_ready: AtomicBool,
    is_stopping: AtomicBool,
}

impl Cluster {
    /// Why the broker is not ready. Empty if it is.
    #[must_use]
    pub fn waits(&self) -> Vec<String> {
        let inner = &self.inner;
        if let Some(fatal) = &*inner.fatal.borrow() {
            return vec![fatal.clone()];
        }
        if inner.readiness.is_stopping.load(Ordering::Relaxed) {
            return vec!["it is stopping".to_owned()];
        }
        if inner.bootstrap.membership().borrow().is_none() {
            return vec![format!(
                "not part of a cluster yet: {}",
                inner.bootstrap.waiting_for()
            )];
        }
        let view = self.view();
        let mut waits = Vec::new();
        if self.controller().is_none() {
            waits.push("`__cluster` has no leader that this broker knows of".to_owned());
        }
        if !view.founders_registered() {
            waits.push("not every founding broker has registered itself yet".to_owned());
        }
        if !inner.is_registered(&view) {
            waits.push("`__cluster` does not list this process yet".to_owned());
        }
        // Other members may say why. Otherwise, a refusal is the trouble of one connection, and does not make it unready.
        if !waits.is_empty() {
            waits.extend(inner.peers.refusals().into_values().take(FAULTS_MAX));
        }
        let progress = self.progress();
        if progress.open < progress.desired {
            waits.push(format!(
                "{} of {} replicas are open",
                progress.open, progress.desired
            ));
        }
        waits.extend(self.replica_faults());
        waits.extend(self.out_of_sync(&view));
        waits.extend(self.takeovers(&view));
        if waits.is_empty() {
            inner.readiness.was_ready.store(true, Ordering::Relaxed);
        }
        waits
    }

    /// The broker is not ready from now on.
    pub fn begin_stop(&self) {
        self.inner
            .readiness
            .is_stopping
            .store(true, Ordering::Relaxed);
    }

    /// The brokers that vote in `__cluster` or in any partition.
    #[must_use]
    pub fn voting_brokers(&self) -> BTreeSet<BrokerId> {
        let view = self.view();
        let replicas = placements(&view).flat_map(|(_, _, it)| &it.replicas);
        replicas
            .map(|it| it.broker)
            .chain(self.cluster_voters())
            .collect()
    }

    fn cluster_voters(&self) -> BTreeSet<BrokerId> {
        let raft = self.inner.replicas.raft(PartitionId::CLUSTER);
        raft.map(|raft| raft.voting_brokers()).unwrap_or_default()
    }

    /// One line for each way in which replicas here are not in sync.
    fn out_of_sync(&self, view: &ClusterView) -> Vec<String> {
        let mut found: BTreeMap<&str, Vec<PartitionId>> = BTreeMap::new();
        for raft in self.inner.replicas.rafts() {
            let lack = match raft.sync_state() {
                SyncState::Leading | SyncState::InSync => continue,
                SyncState::CatchingUp => "catching up with the leader",
                SyncState::NoLeader => "no leader",
                SyncState::NoQuorum => "no quorum",
            };
            if is_relied_on(view, &raft) {
                found.entry(lack).or_default().push(raft.id().partition);
            }
        }
        let lines = found
            .iter()
            .map(|(lack, partitions)| format!("{lack}: {}", listed(view, partitions)));
        lines.collect()
    }

    /// One line for each missing broker whose votes this one has not taken over yet.
    fn takeovers(&self, view: &ClusterView) -> Vec<String> {
        let inner = &self.inner;
        let Some(me) = view.brokers.get(&inner.me_id()) else {
            return Vec::new();
        };
        let alive = inner.peers.alive();
        let is_alive = |broker| alive.contains_key(&broker);
        // It may have been started for any missing broker, under another name and address.
        let is_newcomer = !inner.readiness.was_ready.load(Ordering::Relaxed)
            && (me.boot == 1 || view.replicas_on(me.id) == 0);
        let mut lines = Vec::new();
        for other in view.brokers.values().filter(|it| !is_alive(it.id)) {
            let is_older =
                !view.founding.contains(&me.id) && other.cluster_replica < me.cluster_replica;
            let is_same = other.name == me.name && other.peer_address == me.peer_address;
            if !is_older || !(is_same || is_newcomer) {
                continue;
            }
            let mut open = votes_to_take_over(view, other, me, is_alive);
            if self.awaits_cluster_vote_of(other.id) {
                open.insert(0, PartitionId::CLUSTER);
            }
            if open.is_empty() {
                continue;
            }
            let (name, open) = (&other.name, listed(view, &open));
            lines.push(match is_same {
                true => format!("it is taking the place of the former {name}, and does not vote yet in {open}"),
                false => format!(
                    "it is new, and {name} is down and still has a vote in {open}: start {name}, or replace it by \
                     `qute cluster drain {}`", other.id
                ),
            });
        }
        lines
    }

    fn awaits_cluster_vote_of(&self, missing: BrokerId) -> bool {
        let raft = self.inner.replicas.raft(PartitionId::CLUSTER);
        raft.is_some_and(|raft| {
            let members = raft.members();
            let is_settled = members.is_committed && !members.is_joint;
            let votes = is_settled && members.voters.contains(&raft.replica());
            !votes && raft.voting_brokers().contains(&missing)
        })
    }
}

/// Whether acknowledged data depend on a replica. They do not on a learner of a move, nor in a partition that is just being
/// created.
fn is_relied_on(view: &ClusterView, raft: &RaftReplica) -> bool {
    let (partition, own) = (raft.id().partition, raft.replica());
    let Some(placement) = view.placement(partition) else {
        return partition == PartitionId::CLUSTER;
    };
    let sides = [&placement.replicas[..], placement.wanted()];
    let stays = sides
        .iter()
        .all(|side| side.iter().any(|it| it.replica == own));
    placement.initialized && (stays || raft.members().voters.contains(&own))
}

/// The partitions in which the `missing` broker votes and `me` does not. Those without any live replica cannot be taken over.
fn votes_to_take_over(
    view: &ClusterView,
    missing: &RegisteredBroker,
    me: &RegisteredBroker,
    is_alive: impl Fn(BrokerId) -> bool,
) -> Vec<PartitionId> {
    let open = placements(view).filter(|(_, _, placement)| {
        let brokers = || placement.replicas.iter().map(|it| it.broker);
        brokers().any(|it| it == missing.id)
            && brokers().all(|it| it != me.id)
            && brokers().any(&is_alive)
    });
    open.map(|(partition, ..)| partition).collect()
}

/// The first few, and how many more.
fn listed(view: &ClusterView, partitions: &[PartitionId]) -> String {
    let names = partitions
        .iter()
        .take(FAULTS_MAX)
        .map(|it| view.name_of(*it));
    let names = names.collect::<Vec<_>>().join(", ");
    match partitions.len().saturating_sub(FAULTS_MAX) {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}
