//! Counts majorities. While the voters are being changed, a quorum is a majority of every voter set.

use std::collections::BTreeSet;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use qute_proto::ids::ReplicaId;

use super::contact::SILENCE_MAX;
use super::driver::Alive;
use super::replica::RaftReplica;
use super::types::{Metrics, StoredMembership};

pub(super) fn is_majority(voters: &BTreeSet<u64>, counts: impl Fn(u64) -> bool) -> bool {
    voters.iter().filter(|voter| counts(**voter)).count() * 2 > voters.len()
}

/// Whether the voters that count are a quorum.
pub(super) fn is_quorum(members: &StoredMembership, counts: impl Fn(u64) -> bool) -> bool {
    let sets = members.membership().get_joint_config();
    !sets.is_empty() && sets.iter().all(|voters| is_majority(voters, &counts))
}

/// Whether the broker of a member is alive.
pub(super) fn is_alive(members: &StoredMembership, replica: u64, alive: &Alive) -> bool {
    let node = members.get_node(&replica);
    node.is_some_and(|node| alive.contains_key(&node.broker))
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
}

#[cfg(test)]
mod tests {
    use super::super::types::Membership;
    use super::*;

    #[test]
    fn quorum_of_a_joint_membership_is_a_majority_of_each_set() {
        let sets = vec![[1, 2, 3].into(), [1, 2, 4].into()];
        let joint = StoredMembership::new(None, Membership::new_with_defaults(sets, []));
        assert!(is_quorum(&joint, |voter| voter <= 2), "two of four");
        let sets = vec![[1, 2, 3].into(), [3, 4, 5].into()];
        let joint = StoredMembership::new(None, Membership::new_with_defaults(sets, []));
        assert!(!is_quorum(&joint, |voter| voter <= 3), "three of five");
        assert!(is_quorum(&joint, |voter| (2..=4).contains(&voter)));
        assert!(!is_quorum(&StoredMembership::default(), |_| true));
    }
}
