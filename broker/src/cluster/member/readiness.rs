//! Whether this broker is ready: whether it is safe to go on to the next broker (S30).
//!
//! [`Readiness::waits`] is the one judgement behind `/readyz`, gRPC health, `qute cluster info` and `qute doctor`. A broker is
//! ready when it does its whole share:
//!
//! - it is registered, and all its replicas are open and healthy;
//! - each of its voters leads with a quorum, or is in sync with such a leader;
//! - it votes wherever the broker did whose place it takes.
//!
//! While all brokers are ready, any one of them can stop. A broker that is down does not make the others unready as long as they
//! have a quorum, or load balancers would drop them all. It is computed when somebody asks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use qute_log::Store;
use qute_proto::ids::{BrokerId, PartitionId};
use qute_proto::v1::Drain;
use qute_raft::{GroupMembers, Peers, RaftGroups, RaftReplica, SyncState};
use tokio::sync::watch;
use tokio::time::Instant;

use super::health::{FAULTS_MAX, Health};
use super::reconciler::desired::cluster_replica;
use crate::cluster::bootstrap::ClusterBootstrap;
use crate::cluster::config::Dependencies;
use crate::cluster::metadata::placement::Placement;
use crate::cluster::metadata::view::{ClusterView, RegisteredBroker};
use crate::cluster::metadata::{Metadata, features};
use crate::directory::Directory;
use crate::replicas::{ReplicaState, Replicas};

/// The blob of the meta log that is 1 from the first start of a data directory until the broker is first ready.
const NEWCOMER_BLOB: &str = "newcomer";
/// So long after its start, a broker waits for a leader of `__cluster` before it goes by its stored users and rules.
const RULES_WAIT: Duration = Duration::from_secs(5);

/// Judges whether this broker is ready.
pub struct Readiness {
    metadata: Metadata,
    bootstrap: Arc<ClusterBootstrap>,
    directory: Arc<Directory>,
    peers: Peers,
    groups: RaftGroups,
    replicas: Replicas,
    health: Arc<Health>,
    fatal: watch::Receiver<Option<String>>,
    /// The broker has never been ready. It may have been started for any missing broker, under another name and address.
    is_newcomer: watch::Sender<bool>,
    is_stopping: AtomicBool,
    started: Instant,
    /// Why the last round of probes was refused. A broker with an empty view has no connections that could say so.
    pub(super) probe_refusal: watch::Sender<Option<String>>,
}

impl Readiness {
    pub(super) fn new(
        base: &Dependencies,
        metadata: Metadata,
        bootstrap: Arc<ClusterBootstrap>,
        directory: Arc<Directory>,
        health: Arc<Health>,
        fatal: watch::Receiver<Option<String>>,
    ) -> Self {
        let store = &base.store;
        let is_stored = store
            .get_blob(NEWCOMER_BLOB)
            .is_some_and(|blob| blob[..] == [1]);
        Self {
            metadata,
            bootstrap,
            directory,
            peers: base.peers.clone(),
            groups: base.groups.clone(),
            replicas: base.replicas.clone(),
            health,
            fatal,
            is_newcomer: watch::Sender::new(is_stored || store.replicas().is_empty()),
            is_stopping: AtomicBool::new(false),
            started: Instant::now(),
            probe_refusal: watch::Sender::new(None),
        }
    }

    /// Keeps a newcomer one across restarts.
    pub(super) fn persist(&self, store: Store) -> impl Future<Output = ()> + use<> {
        let mut is_newcomer = self.is_newcomer.subscribe();
        async move {
            if !*is_newcomer.borrow() {
                return;
            }
            store_newcomer(store.clone(), true).await;
            if is_newcomer.wait_for(|it| !it).await.is_ok() {
                store_newcomer(store, false).await;
            }
        }
    }

    /// Why the broker is not ready. Empty if it is.
    #[must_use]
    pub fn waits(&self) -> Vec<String> {
        if let Some(fatal) = &*self.fatal.borrow() {
            return vec![fatal.clone()];
        }
        if self.is_stopping.load(Ordering::Relaxed) {
            return vec!["it is stopping".to_owned()];
        }
        if let Some(outdated) = self.groups.outdated() {
            return vec![format!(
                "broker {}: {outdated}",
                self.peers.identity().broker
            )];
        }
        if self.bootstrap.membership().borrow().is_none() {
            return vec![format!(
                "not part of a cluster yet: {}",
                self.bootstrap.waiting_for()
            )];
        }
        let view = self.metadata.view();
        let mut waits = Vec::new();
        if self.metadata.controller(&self.directory).is_none() {
            waits.push("`__cluster` has no leader that this broker knows of".to_owned());
        }
        if !view.founders_registered() {
            waits.push("not every founding broker has registered itself yet".to_owned());
        }
        if !view.lists_process(self.bootstrap.me()) {
            waits.push("`__cluster` does not list this process yet".to_owned());
        }
        // Other members may say why. Otherwise, a refusal is the trouble of one connection, and does not make it unready.
        if !waits.is_empty() {
            waits.extend(self.peers.refusals().into_values().take(FAULTS_MAX));
        }
        if view.brokers.is_empty() {
            waits.extend(self.probe_refusal.borrow().clone());
        }
        let progress = self.health.progress();
        if progress.open < progress.desired {
            waits.push(format!(
                "{} of {} replicas are open",
                progress.open, progress.desired
            ));
        }
        waits.extend(self.health.replica_faults());
        waits.extend(self.out_of_sync(&view));
        waits.extend(self.takeovers(&view));
        if waits.is_empty() {
            self.is_newcomer.send_if_modified(std::mem::take);
            for raft in self.replicas.rafts() {
                if qute_env::simulation::is_active() && is_relied_on(&view, &raft) {
                    qute_raft::tell(raft.log().key(), || qute_env::facts::Fact::Ready);
                }
            }
        }
        waits
    }

    /// Whether the view has the users and rules to judge callers by. It is empty at a start, and then passes through older ones.
    ///
    /// A view that lists this process has all changes from before the start. That needs a quorum of `__cluster`, which partitions
    /// and `qute doctor` can do without. So the stored view has to do if no better one is on its way.
    #[must_use]
    pub(crate) fn knows_rules(&self) -> bool {
        let (view, me) = (self.metadata.view(), self.bootstrap.me());
        view.lists_process(me)
            || self.started.elapsed() >= RULES_WAIT
                && view.brokers.contains_key(&BrokerId(me.broker_id))
                && !self.is_view_catching_up()
    }

    fn is_view_catching_up(&self) -> bool {
        if let Some(raft) = self.replicas.raft(PartitionId::CLUSTER) {
            // An empty replica has taken the place of a failed one.
            return raft.applied().next_index == 0 || raft.sync_state() == SyncState::CatchingUp;
        }
        let membership = self.bootstrap.membership().borrow().clone();
        let state = membership.and_then(|it| self.replicas.state(cluster_replica(&it).0));
        matches!(state, None | Some(ReplicaState::Opening))
    }

    /// Whether other brokers refuse this process and `__cluster` does not list it, as on a copied data
    /// directory (S23).
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.groups.outdated().is_some()
            || !self.metadata.view().lists_process(self.bootstrap.me())
                && !self.peers.refusals().is_empty()
    }

    /// Whether this broker hears no majority of `__cluster`, but one of a partition of these topics. That partition would go on
    /// taking writes after its deletion.
    #[must_use]
    pub fn is_cut_off_with(&self, topics: &[String]) -> bool {
        let alive = self.peers.alive();
        let hears_majority = |brokers: BTreeSet<BrokerId>| {
            brokers.iter().filter(|it| alive.contains_key(*it)).count() * 2 > brokers.len()
        };
        if hears_majority(self.cluster_voters()) {
            return false;
        }
        let view = self.metadata.view();
        let topics = topics.iter().filter_map(|name| view.topic(name));
        let mut placements = topics.flat_map(|topic| &topic.partitions);
        placements.any(|it| hears_majority(it.replicas.iter().map(|it| it.broker).collect()))
    }

    /// The broker is not ready from now on.
    pub fn begin_stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// The brokers that vote in `__cluster` or in any partition that is not lost.
    #[must_use]
    pub fn voting_brokers(&self) -> BTreeSet<BrokerId> {
        let view = self.metadata.view();
        let gone = self.gone_brokers(&view);
        let replicas = view
            .placements()
            .filter(|(_, _, it)| !is_lost(it, &gone))
            .flat_map(|(_, _, it)| &it.replicas);
        replicas
            .map(|it| it.broker)
            .chain(self.cluster_voters())
            .collect()
    }

    /// Names the partitions that have no replica left. No broker waits for them: going on loses nothing more of them.
    #[must_use]
    pub fn lost_partitions(&self) -> Option<String> {
        let view = self.metadata.view();
        let gone = self.gone_brokers(&view);
        let lost = view.placements().filter(|(_, _, it)| is_lost(it, &gone));
        let lost: Vec<PartitionId> = lost.map(|(partition, ..)| partition).collect();
        (!lost.is_empty()).then(|| {
            format!(
                "no replica is left of {}: unless a data directory returns, use `qute partition recreate` (\"Lost partitions\" in docs/OPERATIONS.md)",
                listed(&view, &lost)
            )
        })
    }

    /// The brokers that are down, and drained or replaced.
    fn gone_brokers(&self, view: &ClusterView) -> BTreeSet<BrokerId> {
        let alive = self.peers.alive();
        let down = view
            .brokers
            .values()
            .filter(|it| !alive.contains_key(&it.id));
        let gone = down.filter(|it| {
            it.drain == Drain::Replicas || view.brokers.values().any(|other| other.replaces(it))
        });
        gone.map(|it| it.id).collect()
    }

    fn cluster_voters(&self) -> BTreeSet<BrokerId> {
        let raft = self.replicas.raft(PartitionId::CLUSTER);
        raft.map(|raft| raft.voting_brokers()).unwrap_or_default()
    }

    /// One line for each way in which replicas here are not in sync.
    fn out_of_sync(&self, view: &ClusterView) -> Vec<String> {
        let mut found: BTreeMap<&str, Vec<PartitionId>> = BTreeMap::new();
        for raft in self.replicas.rafts() {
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
        let Some(me) = view.brokers.get(&BrokerId(self.bootstrap.me().broker_id)) else {
            return Vec::new();
        };
        let alive = self.peers.alive();
        let is_alive = |broker| alive.contains_key(&broker);
        let is_newcomer = *self.is_newcomer.borrow();
        let mut lines = Vec::new();
        // The controller gives the second and the third broker their votes some seconds after they have come.
        let staying = view
            .brokers
            .values()
            .filter(|it| it.drain != Drain::Replicas);
        let has_grown = view.feature_level >= features::MOVES
            && staying
                .filter(|it| it.registered && is_alive(it.id))
                .count()
                >= 3;
        // A failed voter is removed before its replacement is promoted, which leaves an even number.
        if self.cluster_learner().is_some_and(|(raft, members)| {
            if is_settled(&members) {
                members.voters.len() % 2 == 0 || members.voters.len() == 1 && has_grown
            } else {
                raft.replica() != me.cluster_replica
            }
        }) {
            lines.push("`__cluster` lacks a voter, and this broker has no vote yet".to_owned());
        }
        for other in view.brokers.values().filter(|it| !is_alive(it.id)) {
            let is_older =
                !view.founding.contains(&me.id) && other.cluster_replica < me.cluster_replica;
            let is_same = me.replaces(other);
            if !is_older || !(is_same || is_newcomer) {
                continue;
            }
            let mut open = votes_to_take_over(view, other, me, is_alive);
            if self.cluster_learner().is_some() && self.cluster_voters().contains(&other.id) {
                open.insert(0, PartitionId::CLUSTER);
            }
            if open.is_empty() {
                continue;
            }
            let (name, open) = (&other.name, listed(view, &open));
            lines.push(match self.gone_brokers(view).contains(&other.id) {
                true => format!("it is taking the place of the former {name}, and does not vote yet in {open}"),
                false => format!(
                    "it is new, and {name} is down and still has a vote in {open}: start {name}, or replace it by \
                     `qute cluster drain {}`", other.id
                ),
            });
        }
        lines
    }

    /// This broker's replica of `__cluster`, unless it is a voter of a settled membership.
    fn cluster_learner(&self) -> Option<(RaftReplica, GroupMembers)> {
        let raft = self.replicas.raft(PartitionId::CLUSTER)?;
        let members = raft.members();
        let votes = is_settled(&members) && members.voters.contains(&raft.replica());
        (!votes).then_some((raft, members))
    }
}

async fn store_newcomer(store: Store, is_newcomer: bool) {
    let put = move || store.put_blob(NEWCOMER_BLOB, vec![u8::from(is_newcomer)].into());
    if let Ok(Err(error)) = qute_env::task::spawn_blocking(put).await {
        tracing::warn!(%error, "could not store whether this broker has ever been ready");
    }
}

fn is_lost(placement: &Placement, gone: &BTreeSet<BrokerId>) -> bool {
    placement
        .replicas
        .iter()
        .all(|it| gone.contains(&it.broker))
}

fn is_settled(members: &GroupMembers) -> bool {
    members.is_committed && !members.is_joint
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
    let open = view.placements().filter(|(_, _, placement)| {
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
