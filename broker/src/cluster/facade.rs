//! Puts the four parts together, and starts and stops them.

use std::sync::Arc;
use std::time::Duration;

use qute_proto::ids::PartitionId;
use qute_proto::internal::BrokerAddress;
use qute_proto::v1;
use qute_raft::{Peers, RaftGroups, RaftReplica};
use tokio::sync::watch;
use tokio_util::sync::DropGuard;

use super::bootstrap::record::ClusterMembership;
use super::bootstrap::{self, ClusterBootstrap};
use super::calls::Calls;
use super::config::{ClusterConfig, Dependencies};
use super::controller::{Admin, Controller, ReportCollector};
use super::member::Member;
use super::member::health::Health;
use super::member::readiness::Readiness;
use super::metadata::proposer::Proposer;
use super::metadata::view::ClusterView;
use super::metadata::{Metadata, features};
use crate::directory::Directory;
use crate::replicas::Replicas;
use crate::tasks::Tasks;

/// Tasks that do not end are left behind after this.
const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(3);

/// The cluster as one of its brokers knows and changes it. Cheap to clone; all clones are the same.
#[derive(Clone)]
pub struct Cluster {
    metadata: Metadata,
    bootstrap: Arc<ClusterBootstrap>,
    member: Arc<Member>,
    controller: Arc<Controller>,
    directory: Arc<Directory>,
    peers: Peers,
    groups: RaftGroups,
    segment_bytes: u64,
    tasks: Tasks,
    // No task has a clone of the cluster, so they end with the last one.
    _running: Arc<DropGuard>,
}

impl Cluster {
    /// Reads what is stored about the cluster and starts the bootstrap. Returns at
    /// once: the gRPC listener must serve the peer service for anything to come of it.
    ///
    /// # Errors
    /// The stored record can't be read.
    pub fn start(config: ClusterConfig, base: Dependencies) -> Result<Self, bootstrap::Error> {
        let (peers, groups) = (base.peers.clone(), base.groups.clone());
        let (own, me) = (peers.identity().broker, own_address(&config, &peers));
        let directory = Arc::new(Directory::new(me.clone(), peers.clone()));
        let addresses = Arc::clone(&directory.addresses);
        let calls = Arc::new(Calls::new(peers.dial()));
        let bootstrap = Arc::new(ClusterBootstrap::open(
            me,
            peers.hello(),
            config.seeds.clone(),
            config.expect,
            Arc::new(base.store.clone()),
            Arc::clone(&calls),
            Arc::clone(&addresses),
        )?);
        let open_replica = watch::Sender::new(None);
        let proposer = Proposer::new(
            own,
            peers.clone(),
            Arc::clone(&calls),
            Arc::clone(&addresses),
            Arc::clone(&base.clock),
            open_replica.subscribe(),
        );
        let metadata = Metadata::new(base.view.clone(), proposer);
        let (tasks, replicas) = (Tasks::default(), base.replicas.clone());
        let member = Member::start(
            &config,
            base,
            metadata.clone(),
            Arc::clone(&bootstrap),
            Arc::clone(&directory),
            Arc::clone(&calls),
            &tasks,
        );
        let reporter = Arc::clone(&member.reporter);
        let collector = ReportCollector {
            own,
            local: Box::new(move |request| reporter.report(request)),
            calls,
            addresses,
        };
        let controller = Arc::new(Controller::new(
            &config,
            metadata.clone(),
            Arc::clone(&directory),
            collector,
            peers.lost_brokers(),
        ));
        tasks.spawn(follow_cluster_replica(
            replicas,
            open_replica,
            Arc::clone(&controller),
            bootstrap.membership(),
        ));
        Ok(Self {
            metadata,
            bootstrap,
            member: Arc::new(member),
            controller,
            directory,
            peers,
            groups,
            segment_bytes: config.segment_bytes,
            _running: Arc::new(tasks.drop_guard()),
            tasks,
        })
    }

    /// The replicated state.
    #[must_use]
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// The present view of the cluster.
    #[must_use]
    pub fn view(&self) -> Arc<ClusterView> {
        self.metadata.view()
    }

    /// Follows the view.
    #[must_use]
    pub fn watch_view(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.metadata.watch_view()
    }

    /// The leader of `__cluster`, unless it is known to be dead.
    #[must_use]
    pub fn controller(&self) -> Option<v1::LeaderHint> {
        self.metadata.controller(&self.directory)
    }

    /// The requests that change the cluster.
    #[must_use]
    pub fn admin(&self) -> &Admin {
        &self.controller.admin
    }

    /// What this broker does as a member.
    #[must_use]
    pub fn member(&self) -> &Member {
        &self.member
    }

    /// What is wrong with this broker.
    #[must_use]
    pub fn health(&self) -> &Health {
        &self.member.health
    }

    /// Whether this broker is ready (S30).
    #[must_use]
    pub fn readiness(&self) -> &Readiness {
        &self.member.readiness
    }

    /// How this broker founds or joins a cluster.
    #[must_use]
    pub fn bootstrap(&self) -> &Arc<ClusterBootstrap> {
        &self.bootstrap
    }

    /// This broker as it announces itself.
    #[must_use]
    pub fn me(&self) -> &BrokerAddress {
        self.bootstrap.me()
    }

    /// Where brokers are, whether they live, and who leads each partition.
    #[must_use]
    pub fn directory(&self) -> &Arc<Directory> {
        &self.directory
    }

    /// The other brokers.
    #[must_use]
    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    /// The Raft groups.
    #[must_use]
    pub fn groups(&self) -> &RaftGroups {
        &self.groups
    }

    /// The size of a segment on this broker where the topic does not set it.
    #[must_use]
    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// Set when the broker can't go on, with what to tell the operator.
    #[must_use]
    pub fn watch_fatal(&self) -> watch::Receiver<Option<String>> {
        self.tasks.watch_fatal()
    }

    /// Ends everything that opens or changes anything, and tells the others by gossip that this
    /// broker goes. To be called after the listeners have stopped and before the replicas, the
    /// groups, the peers and the store are shut down, in this order.
    pub async fn shutdown(&self) {
        // S23: a process that was replaced must not announce the end of the one that replaced it.
        let says_goodbye = self.watch_fatal().borrow().is_none();
        self.end(says_goodbye).await;
    }

    /// As [`shutdown`](Self::shutdown), without a word to the others.
    pub async fn abort(&self) {
        self.end(false).await;
    }

    async fn end(&self, says_goodbye: bool) {
        self.tasks.cancel();
        let ended = async {
            self.member.stop_gossip(says_goodbye).await;
            self.tasks.wait().await;
            // It may have been about to start.
            self.member.stop_gossip(false).await;
        };
        if tokio::time::timeout(SHUTDOWN_DEADLINE, ended)
            .await
            .is_err()
        {
            tracing::warn!("the tasks that take part in the cluster did not end in time");
        }
    }
}

fn own_address(config: &ClusterConfig, peers: &Peers) -> BrokerAddress {
    let identity = peers.identity();
    BrokerAddress {
        broker_id: identity.broker.0,
        name: config.name.clone(),
        client_address: config.client_address.clone(),
        peer_address: config.peer_address.clone(),
        gossip_address: config.gossip_address.clone(),
        rack: config.rack.clone(),
        boot: identity.boot,
        process_id: identity.process,
        feature_level_max: features::level_max(),
    }
}

/// Gives this broker's replica of `__cluster` to the proposer and the controller while it is open. It can fail and be
/// opened again; the other replicas go on serving meanwhile.
async fn follow_cluster_replica(
    replicas: Replicas,
    open_replica: watch::Sender<Option<RaftReplica>>,
    controller: Arc<Controller>,
    membership: watch::Receiver<Option<ClusterMembership>>,
) {
    let mut changes = replicas.watch();
    loop {
        changes.borrow_and_update();
        if let Some(raft) = replicas.raft(PartitionId::CLUSTER) {
            open_replica.send_replace(Some(raft.clone()));
            let founders = membership.borrow().clone().and_then(|it| it.founding);
            controller.run(&raft, founders.as_ref()).await;
            // Its log can be opened again once nobody holds it.
            open_replica.send_replace(None);
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}
