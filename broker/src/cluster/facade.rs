//! What a broker needs to take part in its cluster, put together.
//!
//! ```text
//!  start ──> bootstrap ────────> running ─────────────────────────────> shutdown
//!            Bootstrap::run      __cluster replica, gossip, reconnect,   tasks end, gossip
//!            (peer service       registration, controller, reconciler,   announces it
//!             answers)           leader hints
//! ```
//!
//! Everything runs in tasks of one set that ends with [`Cluster::shutdown`]; a task that
//! panics makes the broker stop ([`Cluster::watch_fatal`]).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use qute_env::net::UdpSocket;
use qute_proto::ids::BrokerId;
use qute_proto::internal::{BrokerAddress, ChangeAccessCommand, ReportRequest, ReportResponse};
use qute_proto::v1::{self, BrokerState};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::access;
use super::admission::SilentBrokers;
use super::bootstrap::{self, ClusterBootstrap, RecordStore};
use super::brokers;
use super::calls::Calls;
use super::features;
use super::gossip_keys;
use super::groups_topic;
use super::leaders;
use super::moves;
use super::planner::Overview;
use super::planner::report::ReportedEnds;
use super::planner::voters;
use super::proposer::Proposer;
use super::readiness::Readiness;
use super::running;
use super::topics;
use super::view::{ClusterView, Topic};
use crate::clock::Clock;
use crate::directory::Directory;
use crate::gossip::Gossip;
use crate::replicas::Replicas;
use qute_log::{ReplicaKey, Store};
use qute_raft::{Peers, RaftGroups, RaftReplica};

/// How long a metadata request waits for an index.
const INDEX_DEADLINE: Duration = Duration::from_secs(10);
/// Tasks that do not end are left behind after this.
const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(3);
/// What making `__groups` may take beyond its deadline.
const ENSURE_MARGIN: Duration = Duration::from_millis(500);

/// Who this broker is and whom it looks for.
#[derive(Clone, Debug, Default)]
pub struct ClusterConfig {
    /// The name people see.
    pub name: String,
    /// Where clients reach this broker, `host:port`.
    pub client_address: String,
    /// Where brokers reach it over TCP.
    pub peer_address: String,
    /// Where gossip reaches it over UDP.
    pub gossip_address: String,
    /// Failure domain; may be empty.
    pub rack: String,
    /// TCP addresses of peers.
    pub seeds: Vec<String>,
    /// How many brokers found the cluster; 0: join only (with seeds).
    pub expect: u32,
    /// The size of a segment where the topic does not set it.
    pub segment_bytes: u64,
    /// The largest number of replicas on this broker.
    pub replicas_max: u64,
    /// The replicas of a broker that is out of reach for so long are replaced.
    pub lost_after: Duration,
    /// Others need no encryption to reach this broker.
    pub insecure: bool,
}

/// What [`Cluster`] uses.
pub struct Foundation {
    /// The data directory.
    pub store: Store,
    /// The other brokers.
    pub peers: Peers,
    /// The Raft groups.
    pub groups: RaftGroups,
    /// The replicas on this broker.
    pub replicas: Replicas,
    /// Gets every replica that has been opened.
    pub opened: mpsc::Receiver<RaftReplica>,
    /// Where the replica of `__cluster` publishes what it has applied.
    pub view: watch::Receiver<Arc<ClusterView>>,
    /// Bound already.
    pub gossip_socket: UdpSocket,
    /// Time.
    pub clock: Arc<dyn Clock>,
}

pub(super) struct Inner {
    pub(super) me: BrokerAddress,
    pub(super) peers: Peers,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) groups: RaftGroups,
    pub(super) replicas: Replicas,
    pub(super) directory: Arc<Directory>,
    pub(super) calls: Arc<Calls>,
    pub(super) bootstrap: Arc<ClusterBootstrap>,
    pub(super) proposer: Arc<Proposer>,
    // One call at a time makes `__groups`: a burst of first members must not make a burst of commands.
    pub(super) making_groups: tokio::sync::Mutex<()>,
    // Held while new replicas are placed and proposed, so that no room is given away twice.
    pub(super) admission: tokio::sync::Mutex<SilentBrokers>,
    pub(super) seeds: Vec<String>,
    pub(super) segment_bytes: u64,
    pub(super) replicas_max: u64,
    pub(super) lost_after: Duration,
    pub(super) insecure: bool,
    pub(super) view: watch::Receiver<Arc<ClusterView>>,
    /// The replica of `__cluster` on this broker, while it is open.
    pub(super) cluster_replica: watch::Sender<Option<RaftReplica>>,
    pub(super) unknown: watch::Sender<BTreeSet<ReplicaKey>>,
    /// Only on the controller.
    pub(super) overview: watch::Sender<Option<Arc<Overview>>>,
    pub(super) reported_ends: Mutex<ReportedEnds>,
    pub(super) fatal: watch::Sender<Option<String>>,
    pub(super) readiness: Readiness,
    pub(super) gossip: Mutex<Option<Gossip>>,
    pub(super) stop: CancellationToken,
    pub(super) tasks: TaskTracker,
}

/// The cluster as one of its brokers knows and changes it. Cheap to clone; all clones are the same.
#[derive(Clone)]
pub struct Cluster {
    pub(super) inner: Arc<Inner>,
    // The tasks share `inner`, not this: they end with the last clone of the cluster.
    _running: Arc<DropGuard>,
}

impl Cluster {
    /// Reads what is stored about the cluster and starts the bootstrap. Returns at
    /// once: the gRPC listener must serve the peer service for anything to come of it.
    ///
    /// # Errors
    /// The stored record can't be read.
    pub fn start(config: ClusterConfig, base: Foundation) -> Result<Self, bootstrap::Error> {
        let identity = base.peers.identity();
        let me = BrokerAddress {
            broker_id: identity.broker.0,
            name: config.name,
            client_address: config.client_address,
            peer_address: config.peer_address,
            gossip_address: config.gossip_address,
            rack: config.rack,
            boot: identity.boot,
            process_id: identity.process,
            feature_level_max: features::level_max(),
        };
        let directory = Arc::new(Directory::new(me.clone(), base.peers.clone()));
        let calls = Arc::new(Calls::new(base.peers.dial()));
        let bootstrap = ClusterBootstrap::open(
            me.clone(),
            base.peers.hello(),
            config.seeds.clone(),
            config.expect,
            Arc::new(StoredRecords(base.store.clone())),
            Arc::clone(&calls),
            Arc::clone(&directory.addresses),
        )?;
        let cluster_replica = watch::Sender::new(None);
        let proposer = Proposer::new(
            identity.broker,
            base.peers.clone(),
            Arc::clone(&calls),
            Arc::clone(&directory.addresses),
            Arc::clone(&base.clock),
            cluster_replica.subscribe(),
        );
        let stop = CancellationToken::new();
        let cluster = Self {
            _running: Arc::new(stop.clone().drop_guard()),
            inner: Arc::new(Inner {
                me,
                peers: base.peers,
                clock: base.clock,
                groups: base.groups,
                replicas: base.replicas,
                directory,
                calls,
                bootstrap: Arc::new(bootstrap),
                proposer: Arc::new(proposer),
                making_groups: tokio::sync::Mutex::default(),
                admission: tokio::sync::Mutex::default(),
                seeds: config.seeds,
                segment_bytes: config.segment_bytes,
                replicas_max: config.replicas_max,
                lost_after: config.lost_after,
                insecure: config.insecure,
                view: base.view,
                cluster_replica,
                unknown: watch::Sender::new(BTreeSet::new()),
                overview: watch::Sender::new(None),
                reported_ends: Mutex::default(),
                fatal: watch::Sender::new(None),
                readiness: Readiness::new(&base.store),
                gossip: Mutex::new(None),
                stop,
                tasks: TaskTracker::new(),
            }),
        };
        spawn(
            &cluster.inner,
            running::run(Arc::clone(&cluster.inner), base.opened, base.gossip_socket),
        );
        spawn(&cluster.inner, cluster.inner.readiness.persist(base.store));
        Ok(cluster)
    }

    /// Set when the broker can't go on, with what to tell the operator.
    #[must_use]
    pub fn watch_fatal(&self) -> watch::Receiver<Option<String>> {
        self.inner.fatal.subscribe()
    }

    /// Whether other brokers refuse this process and `__cluster` does not list it, as on a copied data
    /// directory (S23).
    #[must_use]
    pub fn is_refused(&self) -> bool {
        let inner = &self.inner;
        !inner.is_registered(&self.view()) && !inner.peers.refusals().is_empty()
    }

    /// The present view of the cluster.
    #[must_use]
    pub fn view(&self) -> Arc<ClusterView> {
        Arc::clone(&self.inner.view.borrow())
    }

    /// Follows the view.
    #[must_use]
    pub fn watch_view(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.inner.view.clone()
    }

    /// Where brokers are, whether they live, and who leads each partition.
    #[must_use]
    pub fn directory(&self) -> &Arc<Directory> {
        &self.inner.directory
    }

    /// This broker as it announces itself.
    #[must_use]
    pub fn me(&self) -> &BrokerAddress {
        &self.inner.me
    }

    /// The size of a segment on this broker where the topic does not set it.
    #[must_use]
    pub fn segment_bytes(&self) -> u64 {
        self.inner.segment_bytes
    }

    /// How this broker founds or joins a cluster.
    #[must_use]
    pub fn bootstrap(&self) -> &Arc<ClusterBootstrap> {
        &self.inner.bootstrap
    }

    /// Commands to `__cluster`.
    #[must_use]
    pub fn proposer(&self) -> &Arc<Proposer> {
        &self.inner.proposer
    }

    /// The other brokers.
    #[must_use]
    pub fn peers(&self) -> &Peers {
        &self.inner.peers
    }

    /// The Raft groups.
    #[must_use]
    pub fn groups(&self) -> &RaftGroups {
        &self.inner.groups
    }

    /// The leader of `__cluster`, unless it is known to be dead.
    #[must_use]
    pub fn controller(&self) -> Option<v1::LeaderHint> {
        let mut hint = self.inner.proposer.controller()?;
        if hint.broker_id == self.inner.me.broker_id {
            hint.address.clone_from(&self.inner.me.client_address);
        }
        self.is_alive(BrokerId(hint.broker_id)).then_some(hint)
    }

    fn is_alive(&self, broker: BrokerId) -> bool {
        self.inner.is_alive(broker)
    }

    /// Waits until this broker has applied a `__cluster` index; `false` after a while.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn wait_index(&self, index: u64) -> bool {
        let mut view = self.watch_view();
        let reached = view.wait_for(|view| view.index >= index);
        matches!(
            tokio::time::timeout(INDEX_DEADLINE, reached).await,
            Ok(Ok(_))
        )
    }

    /// Creates a topic. See [`topics::create`].
    ///
    /// # Errors
    /// Typed.
    pub async fn create_topic(
        &self,
        request: v1::CreateTopicRequest,
    ) -> Result<(Arc<Topic>, u64), v1::Error> {
        topics::create(request, &self.inner).await
    }

    /// Raises the number of a topic's partitions. See [`topics::add_partitions`].
    ///
    /// # Errors
    /// Typed.
    pub async fn add_partitions(
        &self,
        request: v1::AddPartitionsRequest,
    ) -> Result<(Arc<Topic>, u64), v1::Error> {
        topics::add_partitions(request, &self.inner).await
    }

    /// Changes a topic's settings. See [`topics::alter`].
    ///
    /// # Errors
    /// Typed.
    pub async fn alter_topic(
        &self,
        request: v1::AlterTopicRequest,
    ) -> Result<(Arc<Topic>, u64), v1::Error> {
        topics::alter(request, &self.inner.proposer, self.watch_view()).await
    }

    /// Changes preferred leaders. See [`leaders::prefer`].
    ///
    /// # Errors
    /// Typed.
    pub async fn prefer_leaders(
        &self,
        request: v1::PreferLeadersRequest,
    ) -> Result<u64, v1::Error> {
        let (proposer, view) = (&self.inner.proposer, self.watch_view());
        leaders::prefer(request, proposer, view, self.alive()).await
    }

    /// Transfers leadership at once. See [`leaders::transfer`].
    pub async fn transfer_leaders(&self, leaders: Vec<v1::PreferredLeader>) -> Option<v1::Error> {
        let replicas = self.inner.replicas.clone();
        // In a task, because a dropped transfer leaves a partition that accepts no writes.
        let transfer = async move { leaders::transfer(&replicas, leaders).await };
        let transferred = qute_env::task::spawn_tracked(&self.inner.tasks, transfer).await;
        transferred.unwrap_or_else(|error| {
            let text = format!("transferring leadership failed: {error}");
            Some(v1::Error::new(v1::ErrorCode::Internal, text))
        })
    }

    /// Moves replicas to other brokers. See [`moves::request`].
    ///
    /// # Errors
    /// Typed.
    pub async fn move_replicas(&self, request: v1::MoveReplicasRequest) -> Result<u64, v1::Error> {
        moves::request(request, &self.inner).await
    }

    /// Says what a broker shall not have any more. See [`brokers::drain`].
    ///
    /// # Errors
    /// Typed.
    pub async fn drain_broker(&self, request: v1::DrainBrokerRequest) -> Result<u64, v1::Error> {
        brokers::drain(request, &self.inner.proposer, self.watch_view()).await
    }

    /// Removes a broker. See [`brokers::remove`].
    ///
    /// # Errors
    /// Typed.
    pub async fn remove_broker(&self, request: v1::RemoveBrokerRequest) -> Result<u64, v1::Error> {
        let cluster = self.inner.cluster_replica.borrow().clone();
        let can_spare = |view: &ClusterView, broker| {
            let cluster = cluster.as_ref();
            cluster.is_some_and(|raft| voters::can_spare(raft, view, broker, self.alive()))
        };
        let (proposer, view) = (&self.inner.proposer, self.watch_view());
        brokers::remove(request, proposer, view, can_spare).await
    }

    /// Proposes moves that spread the replicas evenly. See [`brokers::plan_moves`].
    ///
    /// # Errors
    /// Typed.
    pub async fn plan_moves(&self) -> Result<Vec<v1::ReplicaMove>, v1::Error> {
        brokers::plan_moves(&self.inner).await
    }

    /// What the controller knows about the cluster. `None` on all other brokers.
    #[must_use]
    pub fn overview(&self) -> Option<Arc<Overview>> {
        self.inner.overview.borrow().clone()
    }

    /// What the controller needs to know about this broker.
    #[must_use]
    pub fn report(&self, request: ReportRequest) -> ReportResponse {
        self.inner.report(request)
    }

    /// Raises the feature level. See [`leaders::finalize`].
    ///
    /// # Errors
    /// Typed.
    pub async fn finalize(&self) -> Result<(u32, u64), v1::Error> {
        leaders::finalize(&self.inner.proposer, self.watch_view()).await
    }

    /// Replaces the key for gossip. See [`gossip_keys::rotate`].
    ///
    /// # Errors
    /// Typed.
    pub async fn rotate_gossip_key(&self) -> Result<u64, v1::Error> {
        gossip_keys::rotate(&self.inner.proposer, self.watch_view()).await
    }

    /// Changes users and rules. See [`access::change`].
    ///
    /// # Errors
    /// Typed.
    pub async fn change_access(&self, change: ChangeAccessCommand) -> Result<u64, v1::Error> {
        access::change(change, &self.inner.proposer, self.watch_view()).await
    }

    /// Makes `__groups` if there has never been a group, through the leader of `__cluster` wherever
    /// it is; it is in this broker's view on return. Gives the `__cluster` index at which it is known
    /// to exist.
    ///
    /// # Errors
    /// `NOT_READY` after `deadline`, or what kept it from being made.
    ///
    /// # Cancel safety
    /// A dropped call may have made it.
    pub async fn ensure_groups_topic(&self, deadline: Duration) -> Result<u64, v1::Error> {
        let end = Instant::now() + deadline;
        let inner = &self.inner;
        let making = async {
            let _one = inner.making_groups.lock().await;
            let left = end.saturating_duration_since(Instant::now());
            groups_topic::ensure(inner, left).await
        };
        // A margin for the answer that says why it was not made.
        let given_up = end + ENSURE_MARGIN;
        let made = tokio::time::timeout_at(given_up, making).await;
        made.unwrap_or_else(|_| {
            let text = "`__groups` could not be made in time; try again";
            Err(v1::Error::new(v1::ErrorCode::NotReady, text))
        })
    }

    /// Makes `__groups` as the leader of `__cluster`. See [`groups_topic::create_here`].
    ///
    /// # Errors
    /// Typed.
    pub async fn create_groups_topic(&self) -> Result<u64, v1::Error> {
        groups_topic::create_here(&self.inner).await
    }

    fn alive(&self) -> impl Fn(BrokerId) -> bool + '_ {
        |broker| self.is_alive(broker)
    }

    /// Deletes a topic. See [`topics::delete`].
    ///
    /// # Errors
    /// Typed.
    pub async fn delete_topic(&self, request: v1::DeleteTopicRequest) -> Result<u64, v1::Error> {
        topics::delete(request, &self.inner.proposer, self.watch_view()).await
    }

    /// Ends everything that opens or changes anything, and tells the others by gossip that this
    /// broker goes. To be called after the listeners have stopped and before the replicas, the
    /// groups, the peers and the store are shut down, in this order.
    pub async fn shutdown(&self) {
        // S23: a process that was replaced must not announce the end of the one that replaced it.
        let says_goodbye = self.inner.fatal.borrow().is_none();
        self.end(says_goodbye).await;
    }

    /// As [`shutdown`](Self::shutdown), without a word to the others.
    pub async fn abort(&self) {
        self.end(false).await;
    }

    async fn end(&self, says_goodbye: bool) {
        let inner = &self.inner;
        inner.stop.cancel();
        inner.tasks.close();
        let gossip = inner.gossip.lock().take();
        let ended = async {
            match gossip {
                Some(gossip) if says_goodbye => gossip.leave().await,
                Some(gossip) => gossip.abort().await,
                None => {}
            }
            inner.tasks.wait().await;
            // One that was about to be started.
            drop(inner.gossip.lock().take());
        };
        if tokio::time::timeout(SHUTDOWN_DEADLINE, ended)
            .await
            .is_err()
        {
            tracing::warn!("the tasks that take part in the cluster did not end in time");
        }
    }
}

impl Inner {
    pub(super) fn me_id(&self) -> BrokerId {
        BrokerId(self.me.broker_id)
    }

    pub(super) fn is_alive(&self, broker: BrokerId) -> bool {
        self.directory.broker_state(broker) != BrokerState::Dead
    }

    /// Whether `__cluster` lists this very process.
    pub(super) fn is_registered(&self, view: &ClusterView) -> bool {
        view.brokers.get(&self.me_id()).is_some_and(|known| {
            known.registered && known.boot == self.me.boot && known.process_id == self.me.process_id
        })
    }
}

pub(super) fn spawn(inner: &Arc<Inner>, work: impl Future<Output = ()> + Send + 'static) {
    let stop = inner.stop.clone();
    let guarded = Arc::downgrade(inner);
    let task = qute_env::task::spawn(async move {
        tokio::select! {
            () = work => {}
            () = stop.cancelled() => {}
        }
    });
    // A task that panics surfaces.
    qute_env::task::spawn_tracked(&inner.tasks, async move {
        if let Err(error) = task.await
            && error.is_panic()
            && let Some(inner) = guarded.upgrade()
        {
            let text = format!("a task of `cluster` has panicked: {error}");
            inner.fatal.send_replace(Some(text));
        }
    });
}

struct StoredRecords(Store);

impl RecordStore for StoredRecords {
    fn get(&self, name: &str) -> Result<Option<Bytes>, String> {
        Ok(self.0.get_blob(name))
    }

    fn put(&self, name: &'static str, bytes: Bytes) -> BoxFuture<'_, Result<(), String>> {
        let store = self.0.clone();
        Box::pin(async move {
            // It syncs.
            qute_env::task::spawn_blocking(move || store.put_blob(name, bytes))
                .await
                .map_err(|error| error.to_string())?
                .map_err(|error| error.to_string())
        })
    }
}
