//! The replicas that are open on this broker.
//!
//! Opening is where the safety rules of a start are kept, before openraft sees anything: a listed
//! replica without its files is damaged, not made anew (S6); a log that ends below its
//! checkpoint is damaged (S1); a restarted leader takes a new term (S8).

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::{SnapshotPolicy, StepDownPolicy};
use parking_lot::{Mutex, RwLock};
use qute_env::Threshold;
use qute_env::collections::HashMap;
use qute_proto::ids::{BrokerId, ReplicaId};
use qute_proto::internal::GroupLeader;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::contact::Contact;
use super::driver;
use super::inbound::Inbound;
use super::log_store::LogStore;
use super::machine::Machine;
use super::network::{IsVoter, Network};
use super::peer::Peers;
use super::purge;
use super::recovery::{self, survey::Surveys};
use super::replica::{self, RaftReplica};
use super::reversion::{RETIRED, Reversions};
use super::state_machine::StateMachine;
use super::types::{GroupId, Raft};
use qute_log::{Log, LogConfig, ReplicaKey, Store};

/// A replica that is told to stop and does not is left behind after this.
const CLOSE_DEADLINE: Duration = Duration::from_secs(10);

/// The lease of a leader: its majority has answered it within this time.
pub(super) const LEASE: Duration = Duration::from_millis(1000);

/// A heartbeat that is not answered by then is lost, and the next one can be sent. Followers answer it when everything
/// before it is synced, which takes long on a busy disk.
pub(super) const HEARTBEAT_WAIT_MS: u64 = 400;

/// Entries of one append, at most.
const APPEND_ENTRIES_MAX: Threshold<u64> = Threshold::new("raft.append_entries_max", 64, &[2, 8]);

/// What the log of a group is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogUse {
    /// It is the data. It is purged up to the state machine's log start, when [`RaftReplica::purge_log`] is
    /// called.
    Records,
    /// Commands that nobody reads once a checkpoint covers them (`__cluster`, `__groups`): it is purged
    /// by itself, see `purge.rs`.
    Commands,
}

/// What to open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupSpec {
    /// The group.
    pub id: GroupId,
    /// This broker's replica of it, handed out once (S9).
    pub replica: ReplicaId,
    /// Segment size and durability.
    pub log: LogConfig,
    /// What its log is for.
    pub log_use: LogUse,
}

/// A replica that did not open.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A replica of the group is open here already.
    #[error("group {group} is open as replica {replica}")]
    AlreadyOpen {
        /// The group.
        group: GroupId,
        /// The replica that is open.
        replica: ReplicaId,
    },
    /// Its files contradict what was promised. It is kept, not served, and reported (S1, S6, S7).
    #[error("replica {replica} of group {group} is damaged: {reason}")]
    Damaged {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
        /// What was found.
        reason: String,
    },
    /// Storage refused.
    #[error(transparent)]
    Storage(#[from] qute_log::Error),
    /// openraft did not start.
    #[error("group {group} did not start: {reason}")]
    Raft {
        /// The group.
        group: GroupId,
        /// What openraft said.
        reason: String,
    },
    /// The timing makes no sense.
    #[error("raft timing: {0}")]
    Config(String),
}

/// No such replica here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum FindError {
    #[error("group {0} is not open here")]
    NotOpen(GroupId),
    // S9: a request for one identity never reaches another.
    #[error("replica {asked} is not here: group {group} is open as replica {open}")]
    OtherReplica {
        group: GroupId,
        asked: ReplicaId,
        open: ReplicaId,
    },
}

/// A replica that is open.
#[derive(Clone)]
pub(super) struct OpenGroup {
    pub(super) handle: RaftReplica,
    pub(super) inbound: Arc<Inbound>,
    // Cancelled when openraft has let go of the log and the state machine.
    closed: CancellationToken,
}

struct Inner {
    store: Store,
    peers: Peers,
    surveys: Arc<Surveys>,
    // Short: look-ups and inserts. Never held across an await.
    open: RwLock<HashMap<GroupId, OpenGroup>>,
}

/// The replicas that are open on this broker. Cheap to clone; all clones are the same.
#[derive(Clone)]
pub struct RaftGroups {
    inner: Arc<Inner>,
}

/// Does not keep the groups alive.
pub(super) struct WeakGroups(Weak<Inner>);

impl WeakGroups {
    pub(super) fn upgrade(&self) -> Option<RaftGroups> {
        let inner = self.0.upgrade()?;
        Some(RaftGroups { inner })
    }
}

impl RaftGroups {
    /// None is open yet. Starts the task that elects leaders.
    #[must_use]
    pub fn new(store: Store, peers: Peers) -> Self {
        peers.set_lost_brokers(Arc::new(recovery::lost_brokers(&store)));
        let inner = Arc::new(Inner {
            surveys: Surveys::new(&store),
            store,
            peers: peers.clone(),
            open: RwLock::default(),
        });
        let groups = WeakGroups(Arc::downgrade(&inner));
        peers.spawn(driver::run(groups, peers.clone()));
        Self { inner }
    }

    /// The other brokers.
    #[must_use]
    pub fn peers(&self) -> &Peers {
        &self.inner.peers
    }

    pub(super) fn surveys(&self) -> &Arc<Surveys> {
        &self.inner.surveys
    }

    /// Where the logs are.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.inner.store
    }

    /// Opens a replica: makes its log if the store does not list it, else recovers it, rebuilds
    /// the state and starts openraft. Entries up to the saved commit mark are applied on return.
    ///
    /// # Errors
    /// [`OpenError`]; the replica is then not open.
    pub async fn open(
        &self,
        spec: GroupSpec,
        state: Box<dyn StateMachine>,
    ) -> Result<RaftReplica, OpenError> {
        self.refuse_open(spec.id)?;
        let raft_config = Arc::new(self.raft_config(spec.id, spec.log_use)?);
        let key = ReplicaKey {
            partition: spec.id.partition,
            replica: spec.replica,
        };
        let damaged = |reason: String| OpenError::Damaged {
            group: spec.id,
            replica: spec.replica,
            reason,
        };
        let reversions = Reversions::load(self.store(), self.peers(), key).await;
        let reversions = reversions.ok_or_else(|| damaged(RETIRED.to_owned()))?;
        let mut opened = self.open_log(key, spec.log).await;
        if let Err(qute_log::Error::Damaged { reason, .. }) = &opened {
            tracing::error!(group = %spec.id, reason, "a replica is damaged: it asks the others for what it lacks");
            match self.repair_closed(spec.id, key).await {
                Ok(true) => opened = self.open_log(key, spec.log).await,
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(group = %spec.id, %error, "the replica is not mended yet")
                }
            }
        }
        let stopped = |reason: String| OpenError::Raft {
            group: spec.id,
            reason,
        };
        let log = match opened {
            Ok(log) => log,
            Err(qute_log::Error::Damaged { reason, .. }) => return Err(damaged(reason)),
            Err(error) => return Err(error.into()),
        };

        let begins_segment = state.segment_rule();
        let closed = CancellationToken::new();
        let guard = Some(Arc::new(closed.clone().drop_guard()));
        let (recovery, survey) = self.surveys().open(spec, self.peers());
        let recovered = {
            let (log, recovery, guard) = (Arc::clone(&log), recovery.clone(), guard.clone());
            let recover = move || Machine::recover(state, log, recovery, guard);
            qute_env::task::spawn_blocking(recover)
        };
        let (machine, watched) = recovered
            .await
            .map_err(|error| stopped(error.to_string()))?
            .map_err(|unusable| damaged(unusable.to_string()))?;
        let readable = Arc::downgrade(&log);
        let needed_from = Arc::default();
        let back_pressure = Arc::default();
        let is_voter: Arc<IsVoter> = Arc::default();
        let network = Network {
            peers: self.inner.peers.clone(),
            group: spec.id,
            replica: spec.replica.0,
            log: readable,
            needed_from: Arc::clone(&needed_from),
            back_pressure: Arc::clone(&back_pressure),
            is_voter: Arc::clone(&is_voter),
            // Every broker acts on `__cluster` as soon as it knows what is committed.
            delays_commits: spec.log_use == LogUse::Records,
        };
        let log_store = LogStore::new(Arc::clone(&log), begins_segment, recovery, guard.clone());
        // Built, then registered, then run: requests find it before it can stand for election.
        let raft = Raft::build(spec.replica.0, raft_config, network, log_store, machine)
            .await
            .map_err(|error| stopped(error.to_string()))?;

        let inbound = Inbound::new(raft.clone(), Arc::clone(&log), guard.clone());
        let purged_log = Arc::clone(&log);
        let handle = RaftReplica {
            inner: Arc::new(replica::Inner {
                id: spec.id,
                replica: spec.replica,
                raft: raft.clone(),
                log,
                applied: watched.applied,
                peers: self.inner.peers.clone(),
                contact: Contact::new(),
                survey,
                permits_replacements: AtomicBool::new(false),
                preferred: Mutex::default(),
                log_use: spec.log_use,
                needed_from,
                reversions,
                progress: Mutex::default(),
                back_pressure,
                uncommitted_tail: Mutex::default(),
                closed: guard.as_ref().map(Arc::downgrade).unwrap_or_default(),
                in_flight: Arc::new(Semaphore::new(replica::IN_FLIGHT_BYTES_MAX.get())),
                stands_for_election: AtomicBool::new(true),
            }),
        };
        let open = OpenGroup {
            handle: handle.clone(),
            inbound,
            closed,
        };
        {
            let mut all = self.inner.open.write();
            if let Some(other) = all.get(&spec.id) {
                // Opened twice at once: the reconciler is the only one that opens.
                return Err(OpenError::AlreadyOpen {
                    group: spec.id,
                    replica: other.handle.replica(),
                });
            }
            all.insert(spec.id, open);
        }
        let metrics = raft.server_metrics();
        // Nobody else sets it.
        let _ = is_voter.set(Box::new(move |replica| {
            let metrics = metrics.borrow_watched();
            metrics
                .membership_config
                .voter_ids()
                .any(|it| it == replica)
        }));
        raft.run();
        handle.resume_reversion();
        if spec.log_use == LogUse::Commands {
            qute_env::task::spawn(purge::run(raft, purged_log, watched.saved, guard));
        }
        Ok(handle)
    }

    async fn open_log(
        &self,
        key: ReplicaKey,
        config: LogConfig,
    ) -> Result<Arc<Log>, qute_log::Error> {
        let store = self.inner.store.clone();
        // S6: listed means recovered or damaged, never made anew.
        let opened = qute_env::task::spawn_blocking(move || {
            if store.replicas().contains(&key) {
                store.open_log(key, config)
            } else {
                store.create_log(key, config)
            }
        });
        // A panic was reported where it occurred.
        opened.await.unwrap_or(Err(qute_log::Error::Closed))
    }

    /// Stops a replica and waits until openraft has let go of its log; it can be opened again once
    /// its handles are dropped too. `false` if it was not open.
    pub async fn close(&self, id: GroupId) -> bool {
        let Some(open) = self.inner.open.write().remove(&id) else {
            return false;
        };
        // The others would not notice it: this broker is alive.
        let closed = open.handle.led_group();
        self.inner.peers.broadcast_closed(Vec::from_iter(closed));
        stop(id, open).await;
        true
    }

    /// Stops all replicas.
    pub async fn close_all(&self) {
        let all: Vec<(GroupId, OpenGroup)> = self.inner.open.write().drain().collect();
        futures::future::join_all(all.into_iter().map(|(id, open)| stop(id, open))).await;
    }

    /// An open replica.
    #[must_use]
    pub fn get(&self, id: GroupId) -> Option<RaftReplica> {
        self.inner.open.read().get(&id).map(|it| it.handle.clone())
    }

    /// All open replicas, by group.
    #[must_use]
    pub fn all(&self) -> BTreeMap<GroupId, RaftReplica> {
        let open = self.inner.open.read();
        open.iter()
            .map(|(id, open)| (*id, open.handle.clone()))
            .collect()
    }

    /// All open replicas, in no order.
    pub(super) fn handles(&self) -> Vec<RaftReplica> {
        let open = self.inner.open.read();
        open.values().map(|open| open.handle.clone()).collect()
    }

    /// A peer leads this group no more.
    pub(super) fn leader_closed(&self, closed: &GroupLeader, from: BrokerId) {
        let group = closed.group.as_ref().and_then(GroupId::from_wire);
        let Some(replica) = group.and_then(|group| self.get(group)) else {
            return;
        };
        let known = replica.leadership();
        if known.term == closed.term && known.leader.is_some_and(|leader| leader.broker == from) {
            replica.inner.contact.give_up();
        }
    }

    /// The replica of `id` on this broker, whichever it is.
    pub(super) fn find_any(&self, id: GroupId) -> Result<OpenGroup, FindError> {
        let all = self.inner.open.read();
        all.get(&id).cloned().ok_or(FindError::NotOpen(id))
    }

    /// Who a request for `replica` of `id` is for (S9).
    pub(super) fn find(&self, id: GroupId, replica: ReplicaId) -> Result<OpenGroup, FindError> {
        let open = self.find_any(id)?;
        if open.handle.replica() != replica {
            return Err(FindError::OtherReplica {
                group: id,
                asked: replica,
                open: open.handle.replica(),
            });
        }
        Ok(open)
    }

    fn refuse_open(&self, id: GroupId) -> Result<(), OpenError> {
        match self.inner.open.read().get(&id) {
            None => Ok(()),
            Some(open) => Err(OpenError::AlreadyOpen {
                group: id,
                replica: open.handle.replica(),
            }),
        }
    }

    fn raft_config(&self, id: GroupId, log_use: LogUse) -> Result<openraft::Config, OpenError> {
        let lease_ms = u64::try_from(LEASE.as_millis()).unwrap_or(u64::MAX);
        let config = openraft::Config {
            cluster_name: id.to_string(),
            // `driver.rs` elects leaders and sends heartbeats, for all groups together.
            enable_tick: false,
            // Without its timers, this only limits how long the answer to a heartbeat is awaited.
            heartbeat_interval: HEARTBEAT_WAIT_MS,
            election_timeout_min: lease_ms / 2,
            // This is also the leader's lease.
            election_timeout_max: lease_ms,
            enable_pre_vote: Some(true),
            // S8: what it sent before the restart may not be synced here.
            enable_leader_restore: Some(false),
            max_payload_entries: APPEND_ENTRIES_MAX.get(),
            replication_lag_threshold: 16,
            // Snapshots are checkpoints: taken into account when we say so, never by count.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: match log_use {
                // A snapshot sits at the log start, and everything in front of it goes.
                LogUse::Records => 0,
                // Nothing goes with a snapshot: `purge.rs` says what does.
                LogUse::Commands => u64::MAX,
            },
            purge_batch_size: 1,
            install_snapshot_timeout: 30_000,
            // Saves a task per replica; RaftReplica::set_voters steps down by itself.
            removed_leader_step_down: StepDownPolicy::Never,
            // S9: a follower that has lost synced entries gets them again; `reversion.rs` counts that.
            allow_log_reversion: Some(true),
            // While a damaged range is mended, applying waits. Votes and acknowledgements go on.
            state_machine_channel_size: Some(1 << 24),
            ..Default::default()
        };
        debug_assert_eq!(config.enable_leader_restore, Some(false), "S8");
        config
            .validate()
            .map_err(|error| OpenError::Config(error.to_string()))
    }
}

async fn stop(id: GroupId, open: OpenGroup) {
    let OpenGroup {
        handle,
        inbound,
        closed,
    } = open;
    let stopped = async {
        handle.stop_raft().await;
        drop(inbound);
        drop(handle);
        closed.cancelled().await;
    };
    if tokio::time::timeout(CLOSE_DEADLINE, stopped).await.is_err() {
        tracing::error!(group = %id, "replica did not stop in time");
    }
}
