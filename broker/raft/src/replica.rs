//! One replica of one Raft group, as the crates above see it.

use std::collections::{BTreeMap, BTreeSet};
use std::future::IntoFuture;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use openraft::Instant as _;
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, InitializeError, RaftError};
use openraft::metrics::RaftServerMetrics;
use openraft_rt_tokio::TokioWatchReceiver;
use parking_lot::Mutex;
use qute_env::Threshold;
use qute_proto::ids::{BrokerId, Offset, ReplicaId};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::DropGuard;

use super::contact::Contact;
use super::election::PreferredLeader;
use super::groups::{LEASE, LogUse};
use super::members::check_membership;
use super::peer::Peers;
use super::proposal::{Admission, Proposal};
use super::recovery::survey::Survey;
use super::refused::Refused;
use super::retention::NeededFrom;
use super::reversion::{RETIRED, Reversions};
use super::stall::{BackPressure, Progress};
use super::step_down::UncommittedTail;
use super::types::{Applied, Entry, GroupId, Metrics, Raft, ReplicaNode, Responder, TypeConfig};
use qute_log::{Log, LogEntry, NoRoom, Reservation};

/// The bytes of all proposals of one group that are admitted and not yet applied.
pub const IN_FLIGHT_BYTES_MAX: Threshold<usize> =
    Threshold::new("raft.proposal_bytes_max", 16 << 20, &[4 << 10, 64 << 10]);

/// The size of the largest log entry.
pub const ENTRY_BYTES_MAX: usize = 8 << 20;

/// A leader that has not been confirmed by then sends another heartbeat.
const HEARTBEAT_REPEAT: Duration = Duration::from_millis(250);

/// How far a replica has applied its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppliedMark {
    /// Term of the last applied entry; 0 before the first.
    pub term: u64,
    /// One past the Raft index of the last applied entry; 0 before the first.
    pub next_index: u64,
    /// One past the last applied record: the high watermark.
    pub next_offset: Offset,
}

/// The leader of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The replica that leads.
    pub replica: ReplicaId,
    /// The broker that hosts it.
    pub broker: BrokerId,
}

/// Who leads a group, as this replica knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The newest term that this replica knows. Clients see it as the leader epoch.
    pub term: u64,
    /// The leader of that term, if this replica knows one.
    pub leader: Option<Leader>,
    /// Whether this replica is the leader. It serves only after it has applied an entry of `term`
    /// ([`AppliedMark::term`]).
    pub is_local: bool,
}

impl Leadership {
    /// S4: a replica that has stopped does not lead, even if openraft still says so.
    fn of(metrics: &RaftServerMetrics<TypeConfig>, is_stopped: bool) -> Self {
        let known = metrics.current_leader;
        let known = known.filter(|id| !is_stopped || *id != metrics.id);
        let leader = known.and_then(|id| {
            let node = metrics.membership_config.get_node(&id)?;
            Some(Leader {
                replica: ReplicaId(id),
                broker: node.broker,
            })
        });
        Self {
            term: metrics.vote.leader_id.term,
            leader,
            is_local: metrics.state.is_leader() && !is_stopped,
        }
    }
}

/// Publishes changes of the leadership. It needs no task.
#[derive(Clone)]
pub struct LeadershipWatch {
    metrics: TokioWatchReceiver<RaftServerMetrics<TypeConfig>>,
    all: TokioWatchReceiver<Metrics>,
    failed: watch::Receiver<bool>,
    seen: Leadership,
}

impl LeadershipWatch {
    /// The present leadership.
    #[must_use]
    pub fn current(&self) -> Leadership {
        let is_stopped = *self.failed.borrow() || self.all.borrow_watched().running_state.is_err();
        Leadership::of(&self.metrics.borrow_watched(), is_stopped)
    }

    /// Waits until the leadership differs from the last one that this method has returned, or from
    /// that at the creation of the watch. `None`: the replica has stopped.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn changed(&mut self) -> Option<Leadership> {
        loop {
            // Marking the values as seen before reading them means that no change is missed.
            drop(self.metrics.borrow_and_update());
            drop(self.failed.borrow_and_update());
            let now = self.current();
            if now != self.seen {
                self.seen = now;
                return Some(now);
            }
            tokio::select! {
                changed = self.metrics.changed() => changed.ok()?,
                failed = self.failed.changed() => failed.ok()?,
            }
        }
    }
}

/// The result of a ReadIndex round: a quorum has confirmed, after the call, that this replica leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmed {
    /// The term in which it leads.
    pub term: u64,
    /// All entries that were committed before the call end at or before this index and are applied.
    pub read_index: u64,
}

pub(super) struct Inner {
    pub(super) id: GroupId,
    pub(super) replica: ReplicaId,
    pub(super) raft: Raft,
    pub(super) log: Arc<Log>,
    pub(super) applied: watch::Receiver<AppliedMark>,
    pub(super) peers: Peers,
    pub(super) contact: Contact,
    pub(super) survey: Survey,
    pub(super) permits_replacements: AtomicBool,
    pub(super) preferred: Mutex<PreferredLeader>,
    pub(super) log_use: LogUse,
    pub(super) needed_from: Arc<NeededFrom>,
    pub(super) reversions: Reversions,
    pub(super) progress: Mutex<Progress>,
    pub(super) back_pressure: Arc<BackPressure>,
    pub(super) uncommitted_tail: Mutex<Option<UncommittedTail>>,
    /// Closing the replica waits until nobody holds this.
    pub(super) closed: Weak<DropGuard>,
    pub(super) in_flight: Arc<Semaphore>,
    pub(super) stands_for_election: AtomicBool,
}

/// A handle of one replica of one group. Clones refer to the same replica.
#[derive(Clone)]
pub struct RaftReplica {
    pub(super) inner: Arc<Inner>,
}

impl std::fmt::Debug for RaftReplica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RaftReplica({} of {})", self.replica(), self.id())
    }
}

impl RaftReplica {
    /// The group.
    #[must_use]
    pub fn id(&self) -> GroupId {
        self.inner.id
    }

    /// The id of this replica, which is its Raft node id.
    #[must_use]
    pub fn replica(&self) -> ReplicaId {
        self.inner.replica
    }

    /// Its log, for reading.
    #[must_use]
    pub fn log(&self) -> &Arc<Log> {
        &self.inner.log
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.inner.peers
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.inner.raft
    }

    /// Stops Raft and waits for that.
    ///
    /// # Cancel safety
    /// Safe, because a task of its own waits. If openraft's wait for its core is dropped, all later calls panic.
    pub(super) async fn stop_raft(&self) {
        let raft = self.raft().clone();
        // A panic was reported where it occurred.
        let _ = qute_env::task::spawn(async move { raft.shutdown().await }).await;
    }

    /// Runs a task until Raft stops, at most. Closing the replica waits for it, so it may hold a handle.
    pub(super) fn spawn_while_open(&self, task: impl Future<Output = ()> + Send + 'static) {
        let Some(closed) = self.inner.closed.upgrade() else {
            return;
        };
        let mut metrics = self.raft().server_metrics();
        let shutdown = self.peers().shutdown_token();
        self.peers().spawn(async move {
            tokio::select! {
                () = task => {}
                () = async { while metrics.changed().await.is_ok() {} } => {}
                () = shutdown.cancelled() => {}
            }
            drop(closed);
        });
    }

    /// The present leadership.
    #[must_use]
    pub fn leadership(&self) -> Leadership {
        let raft = &self.inner.raft;
        let is_stopped = self.inner.log.failure().is_some()
            || raft.metrics().borrow_watched().running_state.is_err();
        Leadership::of(&raft.server_metrics().borrow_watched(), is_stopped)
    }

    /// Follows changes of the leadership.
    #[must_use]
    pub fn watch_leadership(&self) -> LeadershipWatch {
        let mut watch = LeadershipWatch {
            metrics: self.inner.raft.server_metrics(),
            all: self.inner.raft.metrics(),
            failed: self.inner.log.failed(),
            seen: Leadership::default(),
        };
        watch.seen = watch.current();
        watch
    }

    /// Why this replica has stopped, if an error was the cause (S4). `None` while it runs, and after
    /// it was closed.
    #[must_use]
    pub fn stopped(&self) -> Option<String> {
        if let Some(reason) = self.inner.log.failure() {
            return Some(reason);
        }
        match &self.inner.raft.metrics().borrow_watched().running_state {
            _ if self.inner.reversions.is_retired() => Some(RETIRED.to_owned()),
            Ok(()) | Err(Fatal::Stopped) => self.inner.survey.stopped(),
            Err(error) => Some(error.to_string()),
        }
    }

    /// How far this replica has applied its log; `next_offset` is the high watermark.
    #[must_use]
    pub fn applied(&self) -> AppliedMark {
        *self.inner.applied.borrow()
    }

    /// The term in which this replica serves. `None` if it does not lead, or has not applied the first
    /// entry of its term yet (S18).
    #[must_use]
    pub fn serving(&self) -> Option<u64> {
        let now = self.leadership();
        (now.is_local && self.applied().term == now.term).then_some(now.term)
    }

    /// Waits until this replica serves, and returns its term.
    ///
    /// # Errors
    /// [`Refused::NotLeader`] at once if it does not lead; [`Refused::NotReady`] after `wait_max`;
    /// [`Refused::Stopped`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn wait_serving(&self, wait_max: Duration) -> Result<u64, Refused> {
        let mut leadership = self.watch_leadership();
        let mut applied = self.watch_applied();
        let serving = async {
            loop {
                let now = leadership.current();
                if !now.is_local {
                    return Err(Refused::NotLeader(now.leader));
                }
                if applied.borrow_and_update().term == now.term {
                    return Ok(now.term);
                }
                let is_running = tokio::select! {
                    change = leadership.changed() => change.is_some(),
                    moved = applied.changed() => moved.is_ok(),
                };
                if !is_running {
                    return Err(Refused::Stopped);
                }
            }
        };
        tokio::time::timeout(wait_max, serving)
            .await
            .unwrap_or(Err(Refused::NotReady))
    }

    /// Waits until this replica serves, and then for a ReadIndex round in the same term (S18). Returns
    /// that term. The state machine now contains everything that was committed before the call.
    ///
    /// # Errors
    /// As [`wait_serving`](Self::wait_serving) and [`confirm`](Self::confirm).
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn confirm_serving(&self, wait_max: Duration) -> Result<u64, Refused> {
        let term = self.wait_serving(wait_max).await?;
        let confirmed = self.confirm(wait_max).await?;
        if confirmed.term == term {
            Ok(term)
        } else {
            Err(Refused::NotLeader(None))
        }
    }

    /// Follows how far this replica has applied.
    #[must_use]
    pub fn watch_applied(&self) -> watch::Receiver<AppliedMark> {
        self.inner.applied.clone()
    }

    /// S15: a leader whose majority has not answered for so long has to confirm itself before it writes.
    #[must_use]
    pub fn lease(&self) -> Duration {
        LEASE
    }

    /// Notes a message from the leader of `term`. It does not count if there is a newer one.
    pub(crate) fn heard_leader(&self, term: u64) {
        let known = self.inner.raft.server_metrics();
        if term >= known.borrow_watched().vote.leader_id.term {
            self.inner.contact.heard();
        }
    }

    /// How old the state of this replica can be: for how long it has not heard from its leader, or as the leader from most
    /// voters. Up to 20 seconds while nothing is written.
    #[must_use]
    pub fn silence(&self) -> Duration {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        match metrics.last_quorum_acked {
            Some(acknowledged) if metrics.state.is_leader() => acknowledged.elapsed(),
            _ => self.inner.contact.silence_since_opened(),
        }
    }

    /// The voters in the newest membership that this replica knows, committed or not.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<ReplicaId> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .membership_config
            .voter_ids()
            .map(ReplicaId)
            .collect()
    }

    /// A copy of openraft's metrics.
    pub(crate) fn metrics(&self) -> Metrics {
        self.inner.raft.metrics().borrow_watched().clone()
    }

    /// Asks for the permission to propose a batch of `bytes`, without waiting.
    ///
    /// # Errors
    /// [`Refused::Busy`], [`Refused::StorageFull`], [`Refused::TooLarge`].
    pub fn try_admit(&self, bytes: usize) -> Result<Admission, Refused> {
        let permits = permits(bytes)?;
        let in_flight = Arc::clone(&self.inner.in_flight)
            .try_acquire_many_owned(permits)
            .map_err(|_| Refused::Busy)?;
        Ok(Admission {
            bytes,
            _in_flight: in_flight,
            _space: Some(self.reserve(bytes)?),
        })
    }

    /// Asks for the permission to propose a batch of `bytes`, and waits while too many bytes are in
    /// flight. Without a quorum the wait does not end, so it needs a deadline.
    ///
    /// # Errors
    /// As [`try_admit`](Self::try_admit), but for `Busy`.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn admit(&self, bytes: usize) -> Result<Admission, Refused> {
        let admission = self.admit_command(bytes).await?;
        Ok(Admission {
            _space: Some(self.reserve(bytes)?),
            ..admission
        })
    }

    /// Asks for the permission to propose a command of `bytes`. Commands are few and small, and freeing
    /// space needs some of them, so they may use the disk reserve.
    ///
    /// # Errors
    /// As [`admit`](Self::admit), but for `StorageFull`.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn admit_command(&self, bytes: usize) -> Result<Admission, Refused> {
        let permits = permits(bytes)?;
        let in_flight = Arc::clone(&self.inner.in_flight)
            .acquire_many_owned(permits)
            .await
            .map_err(|_| Refused::Stopped)?;
        Ok(Admission {
            bytes,
            _in_flight: in_flight,
            _space: None,
        })
    }

    // S4: space is reserved before a batch is proposed.
    fn reserve(&self, bytes: usize) -> Result<Reservation, Refused> {
        let reserved = self.inner.log.reserve(bytes as u64);
        reserved.map_err(|no_room| match no_room {
            NoRoom::Full(_) => Refused::StorageFull,
            NoRoom::Unsynced { .. } => Refused::Busy,
        })
    }

    /// Submits an entry. The order of calls is the order in the log.
    ///
    /// With `term`, only if this replica leads in exactly that term (S11).
    ///
    /// # Errors
    /// [`Refused`]. Nothing was submitted; later errors come from the [`Proposal`].
    pub fn propose(
        &self,
        admission: Admission,
        entry: LogEntry,
        term: Option<u64>,
    ) -> Result<Proposal, Refused> {
        if entry.payload.len() > admission.bytes {
            return Err(Refused::TooLarge);
        }
        let (responder, answer) = Responder::new(Some(admission));
        let mut write = self.inner.raft.write(Entry(entry)).responder(responder);
        if let Some(term) = term {
            write = write.with_leader(term);
        }
        // One poll either submits the entry or shows that Raft's channel is full. It is
        // unconstrained, because a task without budget also gets "pending".
        match tokio::task::unconstrained(write.into_future()).now_or_never() {
            Some(Ok(())) => Ok(Proposal { answer }),
            Some(Err(_fatal)) => Err(Refused::Stopped),
            None if self.inner.raft.server_metrics().borrow_watched().state
                == openraft::ServerState::Shutdown =>
            {
                Err(Refused::Stopped)
            }
            None => Err(Refused::Busy),
        }
    }

    /// Completes when Raft has processed all proposals that were submitted before the call. Raft
    /// answers a refused proposal at once, but an accepted one only when it is applied: those
    /// without an answer by then are in the log.
    ///
    /// # Errors
    /// [`Refused::Stopped`].
    pub fn processed(&self) -> impl Future<Output = Result<(), Refused>> + Send + 'static {
        let raft = self.inner.raft.clone();
        async move {
            let answered = raft.with_raft_state(|_| ()).await;
            answered.map_err(|_| Refused::Stopped)
        }
    }

    /// Proposes a command and waits until it is applied: admit, propose, wait.
    ///
    /// S15: if the leader's lease has expired, this confirms the leader and proposes once more.
    ///
    /// # Errors
    /// [`Refused`]; after `deadline` the outcome is unknown.
    ///
    /// # Cancel safety
    /// A dropped call may have submitted the command.
    pub async fn command(
        &self,
        command: Bytes,
        broker_time_ms: u64,
        term: Option<u64>,
        deadline: Duration,
    ) -> Result<Applied, Refused> {
        let attempt = || self.command_once(command.clone(), broker_time_ms, term);
        let decided = async {
            match attempt().await {
                Err(Refused::NotReady) => {
                    // If this fails, the second attempt fails as well.
                    let _ = self.confirm(deadline / 2).await;
                    attempt().await
                }
                outcome => outcome,
            }
        };
        tokio::time::timeout(deadline, decided)
            .await
            .unwrap_or(Err(Refused::OutcomeUnknown))
    }

    async fn command_once(
        &self,
        command: Bytes,
        broker_time_ms: u64,
        term: Option<u64>,
    ) -> Result<Applied, Refused> {
        let admission = self.admit_command(command.len()).await?;
        self.propose(admission, LogEntry::command(command, broker_time_ms), term)?
            .await
    }

    /// A ReadIndex round: a quorum confirms that this replica leads, and all entries that were committed
    /// before the call are applied (S14: a lease does not prove that).
    ///
    /// # Errors
    /// [`Refused::NotLeader`], [`Refused::Stopped`]; [`Refused::NotReady`] if no majority answers
    /// within `deadline`.
    pub async fn confirm(&self, deadline: Duration) -> Result<Confirmed, Refused> {
        let confirmed = async {
            let round = self.inner.raft.ensure_linearizable(ReadPolicy::ReadIndex);
            let mut round = round.boxed();
            loop {
                match tokio::time::timeout(HEARTBEAT_REPEAT, &mut round).await {
                    Ok(read) => return read,
                    // openraft sends one heartbeat for a round. A lost one would cost a second.
                    Err(_elapsed) => {
                        self.inner.progress.lock().is_unconfirmed = true;
                        self.send_heartbeat().await;
                    }
                }
            }
        };
        let confirmed = tokio::time::timeout(deadline, confirmed).await;
        let read = confirmed.map_err(|_elapsed| Refused::NotReady)??;
        Ok(Confirmed {
            term: *read.committed_leader_id(),
            read_index: read.index(),
        })
    }

    /// Makes `members` the voters of an empty group. `false`: it already has a log or a vote.
    ///
    /// S10: only the replicas of a partition's first placement may call it, with exactly that set.
    ///
    /// # Errors
    /// [`Refused::NotReady`] if this replica is not among them, [`Refused::TooLarge`], [`Refused::Stopped`].
    pub async fn initialize(
        &self,
        members: BTreeMap<ReplicaId, BrokerId>,
    ) -> Result<bool, Refused> {
        check_membership(members.len())?;
        let nodes: BTreeMap<u64, ReplicaNode> = members
            .into_iter()
            .map(|(replica, broker)| (replica.0, ReplicaNode { broker }))
            .collect();
        match self.inner.raft.initialize(nodes).await {
            Ok(()) => Ok(true),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(false),
            Err(RaftError::APIError(error @ InitializeError::NotInMembers(_))) => {
                tracing::error!(group = %self.id(), %error, "a group cannot be initialized");
                Err(Refused::NotReady)
            }
            Err(RaftError::Fatal(_)) => Err(Refused::Stopped),
        }
    }
}

fn permits(bytes: usize) -> Result<u32, Refused> {
    if bytes > ENTRY_BYTES_MAX {
        return Err(Refused::TooLarge);
    }
    // Empty entries count as one byte, so that their number is limited, too. One above the limit is in flight alone.
    u32::try_from(bytes.clamp(1, IN_FLIGHT_BYTES_MAX.get())).map_err(|_| Refused::TooLarge)
}
