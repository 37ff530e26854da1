//! Tells [`Replicas`] which replicas this broker shall have, and the cluster what became of them.
//!
//! The decisions are pure functions of the view; [`run`] is their task. Rules:
//!
//! - S10: only replicas of a first placement initialize their group, with exactly that set, until the
//!   partition is reported as initialized.
//! - S22: a replica may be removed if the view has a tombstone of its id. The view is committed state
//!   and a tombstone is not taken back before the files are gone, so an old view serves as well. A
//!   replica that the view does not know is kept and reported. The tombstone of a replica of
//!   `__cluster` is a newer id in the broker's own record.
//! - S24: a tombstone waits while its partition has lost its majority for good. Of two replicas on this broker, only the
//!   surviving one opens then, and the cluster is told to keep it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use qute_log::{ReplicaKey, Store};
use qute_proto::ids::{BrokerId, PartitionId};
use qute_proto::internal::{
    InitializedPartition, KeepReplicaCommand, PartitionsInitialized, ReplicaDeleted,
    ReplicasDeleted, TargetVersion, cluster_command::Command,
};
use qute_proto::v1::Drain;
use qute_raft::surviving_replica;
use tokio::sync::watch;
use tokio::time::Instant;

use super::bootstrap::record::ClusterMembership;
use super::features;
use super::proposer::Proposer;
use super::recovery::survivors::lacks_majority;
use super::settings::{SEGMENT_BYTES_MIN, TopicSettings};
use super::view::{ClusterView, Placement};
use crate::replicas::{
    DesiredReplicas, FirstPlacement, ReplicaSettings, ReplicaSpec, ReplicaState, Replicas,
};

/// While something is unfinished it is looked at this often.
const PACE: Duration = Duration::from_millis(100);
/// Changes of replicas and leaders within this time are looked at together. At a start there are
/// thousands, and each look goes through all replicas.
const GATHER_FOR: Duration = Duration::from_millis(20);
/// How much later each further replica of a first placement initializes the group.
const INITIALIZE_DELAY: Duration = Duration::from_secs(2);
/// A report that has not shown up in the view is sent again after this time.
const REPORT_AGAIN: Duration = Duration::from_secs(3);
const REPORT_DEADLINE: Duration = Duration::from_secs(10);
/// Replicas that the view does not know are reported after this time: the view may be catching up.
const UNKNOWN_AFTER: Duration = Duration::from_secs(30);

/// Every partition of a topic, with the settings of its topic.
pub(super) fn placements(
    view: &ClusterView,
) -> impl Iterator<Item = (PartitionId, &TopicSettings, &Placement)> {
    view.topics_by_id.values().flat_map(|topic| {
        (0u32..)
            .zip(&topic.partitions)
            .map(move |(partition, placement)| {
                let topic_id = topic.id;
                let partition = PartitionId {
                    topic: topic_id,
                    partition,
                };
                (partition, &topic.settings, placement)
            })
    })
}

/// `segment_bytes` is this broker's setting for topics without their own. Only whole segments are deleted, so they are
/// smaller where little is kept.
fn replica_settings(settings: &TopicSettings, segment_bytes: u64) -> ReplicaSettings {
    let segment_bytes = match settings.retention_bytes {
        Some(kept) => segment_bytes.min((kept / 4).max(SEGMENT_BYTES_MIN.get())),
        None => segment_bytes,
    };
    ReplicaSettings {
        segment_bytes: settings.segment_bytes.unwrap_or(segment_bytes),
        record_bytes_max: settings.record_bytes_max,
    }
}

/// The replicas of topics that `own` shall have, and those that it may remove.
fn desired(own: BrokerId, view: &ClusterView, segment_bytes: u64) -> DesiredReplicas {
    let mut replicas = BTreeMap::new();
    let has_leaders = |broker| view.drain(broker) == Drain::Unspecified;
    for (partition, settings, placement) in placements(view) {
        for (rank, assignment) in (0u32..).zip(placement.all()) {
            if assignment.broker != own {
                continue;
            }
            let replica = assignment.replica;
            let is_first = placement.first.iter().any(|it| it.replica == replica);
            // S10: the first placement, whole, and only from within it.
            let first = (!placement.initialized && is_first).then(|| FirstPlacement {
                voters: placement
                    .first
                    .iter()
                    .map(|it| (it.replica, it.broker))
                    .collect(),
                delay: INITIALIZE_DELAY * rank,
            });
            let wanted = placement.wanted().iter().find(|it| it.broker == own);
            let spec = ReplicaSpec {
                settings: replica_settings(settings, segment_bytes),
                first,
                preferred_leader: placement.preferred_leader(has_leaders),
                is_superseded: wanted.is_some_and(|it| it.replica != replica),
            };
            replicas.insert(ReplicaKey { partition, replica }, spec);
        }
    }
    let tombstones = view.tombstones.values().filter(|it| it.broker == own);
    DesiredReplicas {
        replicas,
        tombstones: tombstones
            .map(|it| ReplicaKey {
                partition: it.partition,
                replica: it.replica,
            })
            .collect(),
    }
}

/// S24: keeps former replicas open that can have the longest log of all survivors, until their partitions have a majority again.
fn keep_survivors(
    all: &mut DesiredReplicas,
    view: &ClusterView,
    lost: &BTreeSet<BrokerId>,
    stored: &BTreeSet<ReplicaKey>,
    segment_bytes: u64,
) {
    for key in &all.tombstones & stored {
        let placement = view.placement(key.partition);
        if let Some(placement) = placement.filter(|it| lacks_majority(it, lost))
            && let Some(topic) = view.topics_by_id.get(&key.partition.topic)
        {
            let spec = ReplicaSpec {
                settings: replica_settings(&topic.settings, segment_bytes),
                first: None,
                preferred_leader: placement.preferred_leader(|it| !lost.contains(&it)),
                is_superseded: false,
            };
            all.tombstones.remove(&key);
            all.replicas.insert(key, spec);
        }
    }
}

/// S24: of two replicas on this broker, the `surviving` one is open while their partition lacks a majority.
fn open_survivors(
    all: &mut DesiredReplicas,
    view: &ClusterView,
    lost: &BTreeSet<BrokerId>,
    surviving: impl Fn(PartitionId) -> Option<ReplicaKey>,
) {
    for (key, spec) in &mut all.replicas {
        let placement = view.placement(key.partition);
        if placement.is_some_and(|it| lacks_majority(it, lost))
            && let Some(surviving) = surviving(key.partition)
        {
            spec.is_superseded = *key != surviving;
        }
    }
}

/// S24: the commands that end renewals in favour of the replicas that [`open_survivors`] has chosen. A target with the other
/// replica would never be reached.
fn survivors_to_keep(
    desired: &DesiredReplicas,
    view: &ClusterView,
    lost: &BTreeSet<BrokerId>,
    states: &BTreeMap<ReplicaKey, ReplicaState>,
) -> Vec<(ReplicaKey, Command)> {
    if lost.is_empty() || view.feature_level < features::RECOVERED_PLACEMENTS {
        return Vec::new();
    }
    let running = desired.replicas.iter().filter(|(key, spec)| {
        !spec.is_superseded && matches!(states.get(key), Some(ReplicaState::Running { .. }))
    });
    let commands = running.filter_map(|(key, _)| {
        let placement = view.placement(key.partition);
        let placement = placement.filter(|it| lacks_majority(it, lost))?;
        let keep = KeepReplicaCommand {
            replica_id: placement.contested(key.replica)?.replica.0,
            target: Some(TargetVersion {
                topic_id: key.partition.topic.to_wire(),
                partition: key.partition.partition,
                version: placement.version,
            }),
        };
        Some((*key, Command::KeepReplica(keep)))
    });
    commands.collect()
}

/// Adds this broker's replica of `__cluster` once those that it replaces are gone: they share a directory and a Raft group.
fn add_cluster_replica(
    all: &mut DesiredReplicas,
    (own, spec): (ReplicaKey, ReplicaSpec),
    stored: &BTreeSet<ReplicaKey>,
    states: &BTreeMap<ReplicaKey, ReplicaState>,
) {
    let managed = states
        .iter()
        .filter(|(_, it)| **it != ReplicaState::Removed);
    let present = managed.map(|(key, _)| key).chain(stored);
    let replaced = present.filter(|it| it.partition == own.partition && it.replica < own.replica);
    let replaced: Vec<ReplicaKey> = replaced.copied().collect();
    all.replicas.retain(|key, _| key.partition != own.partition);
    if replaced.is_empty() {
        all.replicas.insert(own, spec);
    }
    all.tombstones.extend(replaced);
}

/// What this broker has not told the cluster yet.
#[derive(Debug, Default, PartialEq)]
struct News {
    /// Partitions that have had a leader.
    initialized: Vec<ReplicaKey>,
    /// Replicas whose files are gone.
    removed: Vec<ReplicaKey>,
    /// There will be more.
    is_incomplete: bool,
}

fn news(
    desired: &DesiredReplicas,
    states: &BTreeMap<ReplicaKey, ReplicaState>,
    leads: impl Fn(PartitionId) -> bool,
) -> News {
    // `__cluster` is initialized as soon as there is a view.
    let of_topics = desired
        .replicas
        .iter()
        .filter(|(key, _)| key.partition != PartitionId::CLUSTER);
    let uninitialized = of_topics.filter(|(_, it)| it.first.is_some());
    let uninitialized: Vec<ReplicaKey> = uninitialized.map(|(key, _)| *key).collect();
    News {
        is_incomplete: !uninitialized.is_empty() || !desired.tombstones.is_empty(),
        initialized: uninitialized
            .into_iter()
            .filter(|key| leads(key.partition))
            .collect(),
        removed: desired
            .tombstones
            .iter()
            // The same id can be that of a replica of a topic.
            .filter(|key| key.partition != PartitionId::CLUSTER)
            .filter(|key| states.get(key) == Some(&ReplicaState::Removed))
            .copied()
            .collect(),
    }
}

impl News {
    /// Leaves what `is_new`.
    fn filter(mut self, mut is_new: impl FnMut(&ReplicaKey) -> bool) -> Self {
        self.initialized.retain(&mut is_new);
        self.removed.retain(is_new);
        self
    }

    fn commands(&self) -> Vec<Command> {
        let initialized = self.initialized.iter().map(|key| InitializedPartition {
            topic_id: key.partition.topic.to_wire(),
            partition: key.partition.partition,
        });
        let removed = self.removed.iter().map(|key| ReplicaDeleted {
            topic_id: key.partition.topic.to_wire(),
            partition: key.partition.partition,
            replica_id: key.replica.0,
        });
        let mut commands = Vec::new();
        if !self.initialized.is_empty() {
            commands.push(Command::PartitionsInitialized(PartitionsInitialized {
                partitions: initialized.collect(),
            }));
        }
        if !self.removed.is_empty() {
            qute_env::reached("cluster.tombstone");
            commands.push(Command::ReplicasDeleted(ReplicasDeleted {
                replicas: removed.collect(),
            }));
        }
        commands
    }
}

/// Whether to report about a replica now, which then counts as done for a while. `reported` says when that was done last. A report
/// can be lost.
fn is_due(reported: &mut BTreeMap<ReplicaKey, Instant>, key: ReplicaKey, now: Instant) -> bool {
    let is_recent = |at: &Instant| now < *at + REPORT_AGAIN;
    if reported.get(&key).is_some_and(is_recent) {
        return false;
    }
    reported.insert(key, now);
    true
}

/// What the task works with.
pub(super) struct Reconciler {
    pub(super) own: BrokerId,
    /// The replica of `__cluster` on this broker.
    pub(super) cluster: (ReplicaKey, ReplicaSpec),
    /// Names another one when that is replaced.
    pub(super) membership: watch::Receiver<Option<ClusterMembership>>,
    /// S24: the brokers that a forced recovery has given up.
    pub(super) lost: Arc<BTreeSet<BrokerId>>,
    pub(super) store: Store,
    pub(super) replicas: Replicas,
    /// The size of a segment where the topic does not set it.
    pub(super) segment_bytes: u64,
    pub(super) proposer: Arc<Proposer>,
    /// S22: replicas on the disk that the cluster does not know.
    pub(super) unknown: watch::Sender<BTreeSet<ReplicaKey>>,
}

/// Waits for more changes, but not if the cluster has another task for this broker.
pub(super) async fn gather(view: &mut watch::Receiver<Arc<ClusterView>>) {
    // A closed view is noticed afterwards.
    let _ = tokio::time::timeout(GATHER_FOR, view.changed()).await;
}

/// The outcome shows in the view; what does not is reported again.
async fn report(proposer: &Proposer, command: Command) {
    if let Err(error) = proposer.propose(command, REPORT_DEADLINE).await {
        tracing::debug!(
            error = error.message,
            "a report did not reach the controller"
        );
    }
}

impl Reconciler {
    /// Runs until `view` closes. `leaders` wakes it up when a leader has changed.
    pub(super) async fn run(
        mut self,
        mut view: watch::Receiver<Arc<ClusterView>>,
        mut leaders: watch::Receiver<u64>,
    ) {
        let mut changes = self.replicas.watch();
        let mut membership = self.membership.clone();
        let mut reporting = FuturesUnordered::new();
        let mut reported: BTreeMap<ReplicaKey, Instant> = BTreeMap::new();
        let mut unknown_since: BTreeMap<ReplicaKey, Instant> = BTreeMap::new();
        loop {
            changes.borrow_and_update();
            leaders.borrow_and_update();
            let current = Arc::clone(&view.borrow_and_update());
            if let Some(record) = &*membership.borrow_and_update()
                && record.replica != self.cluster.0.replica
            {
                // S10: a replacement never initializes the group.
                (self.cluster.0.replica, self.cluster.1.first) = (record.replica, None);
            }
            let desired = self.desired(&current);
            self.replicas.set_desired(desired.clone());

            let now = Instant::now();
            let leads = |partition| {
                let raft = self.replicas.raft(partition);
                raft.is_some_and(|raft| raft.serving().is_some())
            };
            let states = self.replicas.states();
            let news = news(&desired, &states, leads);
            let mut kept = survivors_to_keep(&desired, &current, &self.lost, &states);
            let is_incomplete = news.is_incomplete || !kept.is_empty();
            reported.retain(|_, at| now < *at + REPORT_AGAIN);
            let news = news.filter(|key| is_due(&mut reported, *key, now));
            kept.retain(|(key, _)| is_due(&mut reported, *key, now));
            reporting.extend(
                news.commands()
                    .into_iter()
                    .chain(kept.into_iter().map(|(_, command)| command))
                    .map(|it| report(&self.proposer, it)),
            );
            let is_early = self.look_for_unknown(&desired, &mut unknown_since, now);

            let pace = (is_incomplete || is_early).then(|| tokio::time::sleep(PACE));
            tokio::select! {
                changed = view.changed() => if changed.is_err() {
                    return;
                },
                Ok(()) = changes.changed() => gather(&mut view).await,
                Ok(()) = leaders.changed() => gather(&mut view).await,
                Ok(()) = membership.changed() => {}
                Some(()) = reporting.next() => {}
                Some(()) = OptionFuture::from(pace) => {}
            }
        }
    }

    fn desired(&self, view: &ClusterView) -> DesiredReplicas {
        let (cluster, spec) = self.cluster.clone();
        let states = self.replicas.states();
        let mut all = if view.cluster_id.is_some() {
            desired(self.own, view, self.segment_bytes)
        } else if matches!(
            states.get(&cluster),
            Some(ReplicaState::Obstructed { .. } | ReplicaState::Failed { .. })
        ) {
            // Without the view nobody knows the topics' settings. The other replicas still vote,
            // and serve with the defaults.
            let settings = replica_settings(&TopicSettings::default(), self.segment_bytes);
            let spec = ReplicaSpec {
                settings,
                ..ReplicaSpec::default()
            };
            let stored = self.replicas.stored().into_iter();
            DesiredReplicas {
                replicas: stored.map(|key| (key, spec.clone())).collect(),
                tombstones: BTreeSet::new(),
            }
        } else {
            DesiredReplicas::default()
        };
        let first = spec.first.filter(|_| view.cluster_id.is_none());
        let stored = self.replicas.stored();
        if !self.lost.is_empty() {
            keep_survivors(&mut all, view, &self.lost, &stored, self.segment_bytes);
            open_survivors(&mut all, view, &self.lost, |it| {
                surviving_replica(&self.store, it)
            });
        }
        add_cluster_replica(
            &mut all,
            (cluster, ReplicaSpec { first, ..spec }),
            &stored,
            &states,
        );
        all
    }

    /// S22: what the cluster does not know is kept and reported; `true` while it is too early.
    fn look_for_unknown(
        &self,
        desired: &DesiredReplicas,
        since: &mut BTreeMap<ReplicaKey, Instant>,
        now: Instant,
    ) -> bool {
        let mut stored = self.replicas.stored();
        stored
            .retain(|key| !desired.replicas.contains_key(key) && !desired.tombstones.contains(key));
        since.retain(|key, _| stored.contains(key));
        for key in stored {
            since.entry(key).or_insert(now);
        }
        let is_old = |since: &Instant| now >= *since + UNKNOWN_AFTER;
        let unknown = since.iter().filter(|(_, since)| is_old(since));
        let unknown: BTreeSet<ReplicaKey> = unknown.map(|(key, _)| *key).collect();
        let is_early = unknown.len() < since.len();
        self.unknown.send_if_modified(|published| {
            for replica in unknown.difference(published) {
                tracing::warn!(%replica, "the cluster does not know this replica; its files are kept");
            }
            let differs = *published != unknown;
            *published = unknown;
            differs
        });
        is_early
    }
}

#[cfg(test)]
#[path = "reconciler_tests.rs"]
mod tests;
