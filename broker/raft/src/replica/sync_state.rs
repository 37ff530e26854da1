//! Whether a replica is in sync with its group, as far as it can see itself (S30). Nothing is sent for that.

use std::collections::BTreeSet;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use qute_proto::ids::{BrokerId, ReplicaId};
use tokio::time::Instant;

use super::handle::RaftReplica;
use super::state::SILENCE_MAX;
use crate::types::{Alive, DecodeError, Metrics, TypeConfig, is_alive, is_quorum};

/// How a replica stands in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SyncState {
    /// It leads, has committed in its own term, and a quorum answers it.
    Leading,
    /// It follows a leader, and has what that one has committed.
    InSync,
    /// It follows a leader, and lacks committed entries.
    CatchingUp,
    /// It hears no leader that commits, although a quorum is alive.
    NoLeader,
    /// Too few voters answer.
    NoQuorum,
}

/// Whether a voter is the leader, or answers it.
fn answers(metrics: &Metrics, voter: u64, alive: &Alive) -> bool {
    let heard = metrics.heartbeat.as_ref();
    let answered = heard.and_then(|heard| *heard.get(&voter)?);
    voter == metrics.id
        || is_alive(&metrics.membership_config, voter, alive)
            && answered.is_some_and(|answered| answered.elapsed() <= SILENCE_MAX)
}

impl RaftReplica {
    /// Whether this replica leads, and a majority of every voter set is not [missing](Self::missing_voters). It sends
    /// nothing, so it is for reports: only [`confirm`](Self::confirm) proves leadership.
    #[must_use]
    pub fn has_quorum(&self) -> bool {
        if !self.leadership().is_local {
            return false;
        }
        let alive = self.peers().alive();
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        is_quorum(&metrics.membership_config, |voter| {
            answers(&metrics, voter, &alive)
        })
    }

    /// If this replica leads: the other voters that are missing, because their broker is not alive or they have not answered
    /// for long.
    #[must_use]
    pub fn missing_voters(&self) -> Vec<ReplicaId> {
        let alive = self.peers().alive();
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        if metrics.heartbeat.is_none() {
            return Vec::new();
        }
        let voters = metrics.membership_config.voter_ids();
        let missing = voters.filter(|voter| !answers(&metrics, *voter, &alive));
        missing.map(ReplicaId).collect()
    }

    /// Notes how far the leader has committed. A leader knows that only once it has committed in its own term.
    pub(super) fn heard_commit(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), DecodeError> {
        let term = request.vote.leader_id.term;
        if let Some(commit) = request.leader_commit.filter(|it| it.leader_id == term) {
            let committed = commit.index.checked_add(1);
            let committed = committed.ok_or(DecodeError::OutOfRange("leader_commit"))?;
            let applied = self.applied().next_index;
            let mut catch_up = self.inner.contact.catch_up.lock();
            catch_up.term = catch_up.term.max(term);
            catch_up.note(committed, applied, Instant::now());
        }
        Ok(())
    }

    /// How this replica stands in its group. For reports only: it can be some seconds old.
    #[must_use]
    pub fn sync_state(&self) -> SyncState {
        let leadership = self.leadership();
        if leadership.is_local {
            return match (self.has_quorum(), self.serving()) {
                (false, _) => SyncState::NoQuorum,
                (true, None) => SyncState::NoLeader,
                (true, Some(_)) => SyncState::Leading,
            };
        }
        let alive = self.peers().alive();
        let members = self
            .raft()
            .server_metrics()
            .borrow_watched()
            .membership_config
            .clone();
        let (hears_leader, applied) = (self.hears_leader(), self.applied().next_index);
        let catch_up = self.inner.contact.catch_up.lock();
        let has_leader = hears_leader && catch_up.term == leadership.term;
        if has_leader && !catch_up.is_in_sync(applied, Instant::now()) {
            // Its membership may be an old one.
            SyncState::CatchingUp
        } else if !is_quorum(&members, |voter| is_alive(&members, voter, &alive)) {
            SyncState::NoQuorum
        } else if has_leader {
            SyncState::InSync
        } else {
            SyncState::NoLeader
        }
    }

    /// The brokers whose votes may be needed: those of the newest membership and of the committed one.
    #[must_use]
    pub fn voting_brokers(&self) -> BTreeSet<BrokerId> {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let both = [
            &metrics.membership_config,
            &metrics.committed_membership_config,
        ];
        let nodes = both
            .into_iter()
            .flat_map(|it| it.voter_ids().filter_map(|voter| it.get_node(&voter)));
        nodes.map(|node| node.broker).collect()
    }
}
