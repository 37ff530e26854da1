//! The handle of one replica: what it owns, and what can be read from it. The other modules add its operations.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use parking_lot::Mutex;
use qute_log::Log;
use qute_proto::ids::ReplicaId;
use qute_proto::internal::GroupLeader;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::config::LEASE;
use super::leadership::{Leadership, LeadershipWatch};
use super::state::{
    Agreement, Contact, LazyCommits, PreferredLeader, Progress, RETIRED, Reversions, SyncWatch,
    UncommittedTail,
};
use crate::network::{BackPressure, Ballot, CommitWanted, NeededFrom};
use crate::peer::Peers;
use crate::recovery::{LogEnd, Survey};
use crate::storage::{AppliedMark, LeaderSyncs, LogUse, Raft};
use crate::types::{GroupId, JoinHandle, Metrics, Shard, log_id_at, spawn};

pub(super) struct Inner {
    pub(super) id: GroupId,
    pub(super) replica: ReplicaId,
    pub(super) raft: Raft,
    pub(super) log: Arc<Log>,
    pub(super) applied: watch::Receiver<AppliedMark>,
    pub(super) peers: Peers,
    pub(super) contact: Contact,
    pub(super) agreement: Arc<Agreement>,
    pub(super) survey: Survey,
    pub(super) permits_replacements: AtomicBool,
    pub(super) preferred: Mutex<PreferredLeader>,
    pub(super) log_use: LogUse,
    pub(super) needed_from: Arc<NeededFrom>,
    pub(super) reversions: Reversions,
    pub(super) progress: Mutex<Progress>,
    pub(super) back_pressure: Arc<BackPressure>,
    pub(super) ballot: Arc<Ballot>,
    pub(super) lazy_commits: Mutex<LazyCommits>,
    pub(super) commit_wanted: Arc<CommitWanted>,
    pub(super) leader_syncs: Arc<LeaderSyncs>,
    /// `None` for a log of commands, whose state machine can take long.
    pub(super) shard: Option<Shard>,
    pub(super) sync_watch: Mutex<SyncWatch>,
    /// Ends the streams of appends.
    pub(super) stopped: CancellationToken,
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

    pub(crate) fn contact(&self) -> &Contact {
        &self.inner.contact
    }

    pub(crate) fn reversions(&self) -> &Reversions {
        &self.inner.reversions
    }

    /// What this replica answers to a survey.
    pub(crate) fn log_end(&self) -> LogEnd {
        let log = self.log();
        LogEnd {
            replica: self.replica().0,
            last: log.last().or(log.purged()).map(log_id_at),
            members: self.metrics().membership_config.membership().clone(),
        }
    }

    pub(crate) fn is_leader(&self) -> bool {
        let metrics = self.raft().server_metrics();
        metrics.borrow_watched().state.is_leader()
    }

    /// The group, if its newest known leader is this replica. What the others have to hear when it leads no more.
    pub(crate) fn led_group(&self) -> Option<GroupLeader> {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        (metrics.current_leader == Some(metrics.id)).then(|| GroupLeader {
            group: Some(self.id().to_wire()),
            broker_id: self.inner.peers.identity().broker.0,
            term: metrics.vote.leader_id.term,
        })
    }

    pub(crate) async fn send_heartbeat(&self) {
        // If Raft has stopped, nobody follows.
        let _ = self.raft().trigger().heartbeat().await;
    }

    /// Stops Raft and waits for that.
    pub(super) async fn stop_raft(&self) {
        // A panic was reported where it occurred.
        let _ = self.raft().shutdown().await;
        self.inner.stopped.cancel();
    }

    /// Starts a task beside those of Raft, with which it shares a thread. It must not block.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.in_shard(|| spawn(task))
    }

    pub(super) fn in_shard<T>(&self, work: impl FnOnce() -> T) -> T {
        match &self.inner.shard {
            Some(shard) => shard.enter(work),
            None => work(),
        }
    }

    /// Tells Raft of an fsync whose report waits for a follower.
    pub(crate) fn report_sync(&self) {
        self.inner.leader_syncs.release();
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
        LeadershipWatch::new(&self.inner.raft, &self.inner.log)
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

    /// A copy of openraft's metrics.
    pub(crate) fn metrics(&self) -> Metrics {
        self.inner.raft.metrics().borrow_watched().clone()
    }
}
