//! Whether a replica is in sync with its group, as far as it can see itself (S30). Nothing is sent for that.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use qute_proto::ids::BrokerId;
use tokio::time::Instant;

use super::quorum::{is_alive, is_quorum};
use super::replica::RaftReplica;
use super::types::TypeConfig;

/// Under load, a follower never has the very last commit. It is in sync if it has one of this age.
const LAG_MAX: Duration = Duration::from_secs(10);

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

/// How a follower keeps up with the commits of its leaders.
#[derive(Default)]
pub(super) struct CatchUp {
    /// The number of committed entries that it has to reach next, and when a leader reported that.
    goal: Option<(u64, Instant)>,
    /// The highest number that was reported.
    committed: u64,
    /// When the last goal that it has reached was reported.
    reached: Option<Instant>,
    /// The newest term in which a leader has committed.
    term: u64,
}

impl CatchUp {
    fn note(&mut self, committed: u64, applied: u64, now: Instant) {
        self.committed = self.committed.max(committed);
        if self.goal.is_none_or(|(goal, _)| applied >= goal) {
            let before = self.goal.replace((committed, now));
            self.reached = before.map(|(_, reported)| reported);
        }
    }

    fn is_in_sync(&self, applied: u64, now: Instant) -> bool {
        (self.goal.is_some() && applied >= self.committed)
            || self
                .reached
                .is_some_and(|at| now.duration_since(at) < LAG_MAX)
    }
}

impl RaftReplica {
    /// Notes how far the leader has committed. A leader knows that only once it has committed in its own term.
    pub(crate) fn heard_commit(&self, request: &AppendEntriesRequest<TypeConfig>) {
        let term = request.vote.leader_id.term;
        if let Some(commit) = request.leader_commit.filter(|it| it.leader_id == term) {
            let applied = self.applied().next_index;
            let mut catch_up = self.inner.contact.catch_up.lock();
            catch_up.term = catch_up.term.max(term);
            catch_up.note(commit.index.saturating_add(1), applied, Instant::now());
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s30_follower_is_in_sync_while_it_has_a_recent_commit() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut catch_up = CatchUp::default();
        assert!(!catch_up.is_in_sync(5, at(0)), "no leader was heard");
        catch_up.note(1000, 5, at(0));
        assert!(!catch_up.is_in_sync(999, at(1)));
        catch_up.note(1490, 999, at(59));
        assert!(!catch_up.is_in_sync(1000, at(59)));
        catch_up.note(1500, 1000, at(60));
        assert!(!catch_up.is_in_sync(1000, at(60)), "it is a minute behind");
        catch_up.note(1510, 1500, at(61));
        assert!(catch_up.is_in_sync(1500, at(61)));
        assert!(!catch_up.is_in_sync(1500, at(71)), "it has fallen behind");
        assert!(catch_up.is_in_sync(1510, at(90)), "nothing is written");
    }
}
