//! Starts the tasks of a member in their order, and gives each one what it needs.

use std::collections::BTreeSet;
use std::sync::Arc;

use qute_log::ReplicaKey;
use qute_proto::ids::BrokerId;
use tokio::sync::watch;

use super::failure_detector::FailureDetector;
use super::moves::Moves;
use super::own_view::OwnChanges;
use super::reconciler::Reconciler;
use super::reconciler::desired::cluster_replica;
use super::reconnect::Reconnect;
use super::{barriers, directory_sync, own_view, registration, replacement, spent_ids, survivors};
use crate::cluster::bootstrap::ClusterBootstrap;
use crate::cluster::bootstrap::record::ClusterMembership;
use crate::cluster::config::Dependencies;
use crate::cluster::metadata::Metadata;
use crate::directory::{Directory, leader_hints};
use crate::replicas::{ReplicaState, Replicas};
use crate::tasks::Tasks;

/// Used up by [`run`](Self::run).
pub(super) struct Startup {
    pub(super) metadata: Metadata,
    pub(super) bootstrap: Arc<ClusterBootstrap>,
    pub(super) directory: Arc<Directory>,
    pub(super) detector: Arc<FailureDetector>,
    pub(super) reconnect: Reconnect,
    pub(super) segment_bytes: u64,
    pub(super) unknown: watch::Sender<BTreeSet<ReplicaKey>>,
    pub(super) tasks: Tasks,
}

impl Startup {
    /// Founds or joins a cluster, then runs everything that a member does.
    ///
    /// # Errors
    /// The record of the broker's cluster cannot be stored.
    pub(super) async fn run(self, base: Dependencies) -> Result<(), String> {
        let membership = self.bootstrap.run().await.map_err(|it| it.to_string())?;
        self.connect(&base, &membership);
        let cluster = self.start_replicas(&base, &membership);
        let (me, tasks) = (self.bootstrap.me(), &self.tasks);
        tasks.spawn(leader_hints::run(
            Arc::clone(&self.directory),
            base.peers.clone(),
            base.opened,
        ));
        cluster_settled(&base.replicas, cluster).await;

        tasks.spawn(directory_sync::run(
            me.clone(),
            self.directory,
            base.peers,
            base.view.clone(),
        ));
        tasks.spawn(
            self.detector
                .run(me.clone(), membership.cluster, base.gossip_socket),
        );
        tasks.spawn(self.reconnect.run());
        tasks.spawn_critical(registration::register(me.clone(), self.metadata));
        tasks.spawn_critical(registration::watch_exclusion(
            BrokerId(me.broker_id),
            base.view,
        ));
        let error = replacement::run(
            &self.bootstrap,
            &base.groups,
            &base.replicas,
            membership.replica,
        );
        Err(error.await.to_string())
    }

    /// Tells the lower layers about the cluster, before any replica opens.
    fn connect(&self, base: &Dependencies, membership: &ClusterMembership) {
        base.peers.set_cluster(membership.cluster);
        let directory = Arc::clone(&self.directory);
        base.peers.on_hints(Arc::new(move |hints| {
            directory.leaders.learn_hints(&hints);
        }));
        // What was known before the restart, for the first addresses.
        for broker in membership.founding.iter().flat_map(|set| &set.brokers) {
            self.directory.addresses.learn(broker);
        }
        // S24: whom the replicas have to ask before a forced election.
        let (me, view) = (self.bootstrap.me().clone(), base.view.clone());
        let has_lost = !base.peers.lost_brokers().is_empty();
        base.groups.locate_replicas(move |partition| {
            let view = Arc::clone(&view.borrow());
            survivors::known_replicas(&view, view.lists_process(&me), has_lost, partition)
        });
    }

    /// Has the replicas opened that this broker shall have. Returns the one of `__cluster`, which comes first.
    fn start_replicas(&self, base: &Dependencies, membership: &ClusterMembership) -> ReplicaKey {
        let (key, spec) = cluster_replica(membership);
        let (proposer, leaders) = (self.metadata.proposer(), &self.directory.leaders);
        let reconciler = Reconciler {
            me: self.bootstrap.me().clone(),
            cluster: (key, spec),
            membership: self.bootstrap.membership(),
            store: base.store.clone(),
            lost: base.peers.lost_brokers(),
            replicas: base.replicas.clone(),
            segment_bytes: self.segment_bytes,
            proposer: Arc::clone(proposer),
            unknown: self.unknown.clone(),
        };
        let (passed_on, view) = watch::channel(Arc::clone(&base.view.borrow()));
        let own = BrokerId(reconciler.me.broker_id);
        self.tasks
            .spawn(own_view::run(own, base.view.clone(), passed_on));
        let changes = || OwnChanges::new(view.clone(), &base.replicas, leaders);
        self.tasks.spawn(reconciler.run(changes()));
        self.tasks
            .spawn(spent_ids::run(base.store.clone(), base.view.clone()));
        let moves = Moves::new(base.replicas.clone(), Arc::clone(proposer));
        self.tasks.spawn(moves.run(changes()));
        self.tasks.spawn(barriers::run(
            self.metadata.clone(),
            base.replicas.clone(),
            changes(),
        ));
        key
    }
}

/// Waits until the replica of `__cluster` has applied what it knew before the restart, or has failed.
async fn cluster_settled(replicas: &Replicas, cluster: ReplicaKey) {
    let mut changes = replicas.watch();
    loop {
        changes.borrow_and_update();
        match replicas.state(cluster) {
            None | Some(ReplicaState::Opening) => {}
            Some(_) => return,
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}
