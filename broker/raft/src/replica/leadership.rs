//! Who leads a group, as one replica knows it.

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use parking_lot::Mutex;
use qute_log::Log;
use qute_proto::ids::{BrokerId, ReplicaId};
use tokio::sync::watch;

use crate::storage::Raft;
use crate::types::{Metrics, MetricsReceiver, TypeConfig};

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
    /// ([`crate::AppliedMark::term`]).
    pub is_local: bool,
}

impl Leadership {
    /// S4: a replica that has stopped does not lead, even if openraft still says so.
    pub(super) fn of(metrics: &RaftServerMetrics<TypeConfig>, is_stopped: bool) -> Self {
        let is_stopped = is_stopped || metrics.state == ServerState::Shutdown;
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

/// A follower's server metrics have the time of the last append. That must not wake all who wait for another leader.
pub(super) fn ignore_leader_contacts(raft: &Raft) {
    let seen = Mutex::new(None);
    let counts = move |metrics: &RaftServerMetrics<TypeConfig>| {
        let now = (
            metrics.vote,
            metrics.state,
            metrics.current_leader,
            *metrics.membership_config.log_id(),
            *metrics.committed_membership_config.log_id(),
        );
        seen.lock().replace(now) != Some(now)
    };
    raft.server_metrics().filter_changes(Box::new(counts));
}

/// Publishes changes of the leadership. It needs no task.
#[derive(Clone)]
pub struct LeadershipWatch {
    metrics: MetricsReceiver<RaftServerMetrics<TypeConfig>>,
    all: MetricsReceiver<Metrics>,
    failed: watch::Receiver<bool>,
    seen: Leadership,
}

impl LeadershipWatch {
    pub(crate) fn new(raft: &Raft, log: &Log) -> Self {
        let mut watch = Self {
            metrics: raft.server_metrics(),
            all: raft.metrics(),
            failed: log.failed(),
            seen: Leadership::default(),
        };
        watch.seen = watch.current();
        watch
    }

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
