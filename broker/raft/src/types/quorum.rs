//! Counts majorities (S14). While the voters are being changed, a quorum is a majority of every voter set.

use std::collections::{BTreeMap, BTreeSet};

use qute_proto::ids::BrokerId;

use super::membership::StoredMembership;

/// The brokers that are alive, with the start of each one.
pub(crate) type Alive = BTreeMap<BrokerId, u64>;

pub(crate) fn is_majority(voters: &BTreeSet<u64>, counts: impl Fn(u64) -> bool) -> bool {
    voters.iter().filter(|voter| counts(**voter)).count() * 2 > voters.len()
}

/// Whether the voters that count are a quorum.
pub(crate) fn is_quorum(members: &StoredMembership, counts: impl Fn(u64) -> bool) -> bool {
    let sets = members.membership().get_joint_config();
    !sets.is_empty() && sets.iter().all(|voters| is_majority(voters, &counts))
}

/// Whether the broker of a member is alive.
pub(crate) fn is_alive(members: &StoredMembership, replica: u64, alive: &Alive) -> bool {
    let node = members.get_node(&replica);
    node.is_some_and(|node| alive.contains_key(&node.broker))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::membership::Membership;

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
