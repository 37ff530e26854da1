//! Tells [`Replicas`] which replicas this broker shall have, and the cluster what became of them.
//!
//! The decisions are pure functions of the view; [`Reconciler::run`] is their task. Rules:
//!
//! - S10: only replicas of a first placement initialize their group, with exactly that set, until the
//!   partition is reported as initialized.
//! - S22: a replica may be removed if the view has a tombstone of its id. The view is committed state
//!   and a tombstone is not taken back before the files are gone, so an old view serves as well. A
//!   replica that the view does not know is kept and reported. The tombstone of a replica of
//!   `__cluster` is a newer id in the broker's own record.
//! - S24: a tombstone waits while its partition has lost its majority for good. Of two replicas on this broker, only the
//!   surviving one opens then, and the cluster is told to keep it. A view that is not current cannot rule that loss out.

pub(super) mod desired;
mod updates;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use qute_log::{ReplicaKey, Store};
use qute_proto::ids::BrokerId;
use qute_proto::internal::BrokerAddress;
use qute_proto::internal::cluster_command::Command;
use qute_raft::surviving_replica;
use tokio::sync::watch;
use tokio::time::Instant;

use self::desired::{
    add_cluster_replica, defer_tombstones, desired_replicas, keep_survivors, open_survivors,
    replica_settings,
};
use self::updates::{REPORT_AGAIN, is_due, pending_updates, survivors_to_keep};
use crate::cluster::bootstrap::record::ClusterMembership;
use crate::cluster::metadata::proposer::Proposer;
use crate::cluster::metadata::settings::TopicSettings;
use crate::cluster::metadata::view::ClusterView;
use crate::replicas::{DesiredReplicas, Replacement, ReplicaSpec, ReplicaState, Replicas};

/// While something is unfinished it is looked at this often.
const PACE: Duration = Duration::from_millis(100);
/// Changes of replicas and leaders within this time are looked at together. At a start there are
/// thousands, and each look goes through all replicas.
const GATHER_FOR: Duration = Duration::from_millis(20);
const GATHER_FOR_MAX: Duration = Duration::from_millis(500);
const REPORT_DEADLINE: Duration = Duration::from_secs(10);
/// Replicas that the view does not know are reported after this time: the view may be catching up.
const UNKNOWN_AFTER: Duration = Duration::from_secs(30);

/// What the task works with.
pub(super) struct Reconciler {
    pub(super) me: BrokerAddress,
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

/// Waits for more changes, but not if the cluster has another task for this broker. The wait grows with the time that the last look
/// took, so that looks do not crowd out the elections on a broker that lacks CPU time.
pub(super) async fn gather(view: &mut watch::Receiver<Arc<ClusterView>>, look_took: Duration) {
    let wait = (look_took * 16).clamp(GATHER_FOR, GATHER_FOR_MAX);
    // A closed view is noticed afterwards.
    let _ = tokio::time::timeout(wait, view.changed()).await;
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
            let look_began = Instant::now();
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
            let updates = pending_updates(&desired, &states, leads);
            let mut kept = survivors_to_keep(&desired, &current, &self.lost, &states);
            let is_incomplete = updates.is_incomplete || !kept.is_empty();
            reported.retain(|_, at| now < *at + REPORT_AGAIN);
            let updates = updates.filter(|key| is_due(&mut reported, *key, now));
            kept.retain(|(key, _)| is_due(&mut reported, *key, now));
            reporting.extend(
                updates
                    .commands()
                    .into_iter()
                    .chain(kept.into_iter().map(|(_, command)| command))
                    .map(|it| report(&self.proposer, it)),
            );
            let is_early = self.look_for_unknown(&desired, &mut unknown_since, now);

            let pace = (is_incomplete || is_early).then(|| tokio::time::sleep(PACE));
            let look_took = look_began.elapsed();
            tokio::select! {
                changed = view.changed() => if changed.is_err() {
                    return;
                },
                Ok(()) = changes.changed() => gather(&mut view, look_took).await,
                Ok(()) = leaders.changed() => gather(&mut view, look_took).await,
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
            desired_replicas(BrokerId(self.me.broker_id), view, self.segment_bytes)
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
                ..DesiredReplicas::default()
            }
        } else {
            DesiredReplicas::default()
        };
        all.is_current = view.lists_process(&self.me);
        for replacement in all.replaced.values_mut() {
            if *replacement == Replacement::Move && !all.is_current {
                *replacement = Replacement::UnconfirmedMove;
            }
        }
        let first = spec.first.filter(|_| view.cluster_id.is_none());
        let stored = self.replicas.stored();
        if !self.lost.is_empty() {
            keep_survivors(&mut all, view, &self.lost, &stored, self.segment_bytes);
            let surviving = |it| surviving_replica(&self.store, it);
            open_survivors(&mut all, view, &self.lost, surviving);
            if !view.lists_process(&self.me) {
                defer_tombstones(&mut all, view, &stored, surviving, self.segment_bytes);
            }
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
mod tests;
