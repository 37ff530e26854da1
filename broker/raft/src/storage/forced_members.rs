//! The members that openraft is shown after a forced recovery (S24).
//!
//! `qute-broker recover` stores which brokers are lost. Whenever a replica opens afterwards, openraft is shown other members
//! than the stored ones if those cannot elect a leader without the lost brokers:
//!
//! ```text
//! stored:  voters 1 2 3 4 5, and the brokers of 3 4 5 are lost
//! shown:   voters {1} and {2} and {1 2}: both are needed for everything
//! ```
//!
//! A majority of them would not do: it could elect a leader without the survivor that alone has the last entries, and that one
//! could later replace what the others have written since. The leader's first change of the members is an ordinary log entry,
//! and ends this state.
//!
//! Nothing that is stored changes. Replicas on lost brokers become learners.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use qute_log::{EntryKind, LogEntry};
use qute_proto::ids::BrokerId;

use super::spec::LogUse;
use crate::types::{
    Entry, Membership, ReplicaNode, decode_membership, encode_membership, is_majority,
};

pub(crate) fn has_quorum(members: &Membership, votes: impl Fn(u64) -> bool) -> bool {
    members
        .get_joint_config()
        .iter()
        .all(|voters| is_majority(voters, &votes))
}

/// Sets of voters in which each of them is needed for everything.
fn unanimous(voters: &BTreeSet<u64>) -> Vec<BTreeSet<u64>> {
    let each = voters.iter().map(|id| BTreeSet::from([*id]));
    each.chain([voters.clone()]).collect()
}

/// Whether these members are shown in place of stored ones. No ordinary change of the voters has this form.
pub(crate) fn is_forced(members: &Membership) -> bool {
    *members.get_joint_config() == unanimous(&members.voter_ids().collect())
}

pub(crate) fn is_left(members: &Membership, replica: u64, lost: &BTreeSet<BrokerId>) -> bool {
    let node = members.get_node(&replica);
    node.is_some_and(|node| !lost.contains(&node.broker))
}

/// Which members openraft is shown.
#[derive(Clone)]
pub(crate) struct Recovery {
    lost: Arc<BTreeSet<BrokerId>>,
    /// This replica and its broker.
    own: Option<(u64, BrokerId)>,
    /// Members that surviving brokers have deleted.
    deleted: BTreeSet<u64>,
    pub(crate) log_use: LogUse,
}

impl Recovery {
    pub(crate) fn new(lost: Arc<BTreeSet<BrokerId>>, log_use: LogUse) -> Self {
        Self {
            lost,
            own: None,
            deleted: BTreeSet::new(),
            log_use,
        }
    }

    /// The same for this replica, without the `deleted` members.
    pub(crate) fn for_replica(
        self,
        replica: u64,
        broker: BrokerId,
        deleted: BTreeSet<u64>,
    ) -> Self {
        Self {
            own: Some((replica, broker)),
            deleted,
            ..self
        }
    }

    /// The members in place of the stored ones. `None`: those can elect a leader.
    pub(crate) fn members(&self, stored: &Membership) -> Option<Membership> {
        let is_left = |id: &u64| is_left(stored, *id, &self.lost) && !self.deleted.contains(id);
        if has_quorum(stored, |id| is_left(&id)) {
            return None;
        }
        qute_env::reached("raft.forced_recovery");
        let mut voters: BTreeSet<u64> = stored.voter_ids().filter(is_left).collect();
        // Learners can lack most of the records. But they have applied nearly all commands, and perhaps more than a voter has.
        if voters.is_empty() || self.log_use == LogUse::Commands {
            voters.extend(stored.nodes().map(|(id, _)| *id).filter(is_left));
        }
        let mut nodes: BTreeMap<_, _> = stored.nodes().map(|(id, node)| (*id, *node)).collect();
        // Any replica can have the longest log, also a copy that has not got the entry which adds it.
        if let Some((replica, broker)) = self.own {
            voters.insert(replica);
            nodes.insert(replica, ReplicaNode { broker });
        }
        Membership::new(unanimous(&voters), nodes)
            .ok()
            .filter(|_| !voters.is_empty())
    }

    /// The entry with the members that openraft is shown.
    pub(crate) fn entry(&self, Entry(entry): Entry) -> Entry {
        let stored = match entry.kind {
            EntryKind::Membership => decode_membership(&entry.payload).ok(),
            _ => None,
        };
        let members = stored.and_then(|stored| self.members(&stored));
        Entry(match members {
            Some(members) => LogEntry {
                payload: encode_membership(&members),
                ..entry
            },
            None => entry,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::tests::members;

    fn ids(ids: &[u64]) -> BTreeSet<u64> {
        ids.iter().copied().collect()
    }

    /// The sets of voters that openraft is shown.
    fn shown(stored: &Membership, lost: &[u64], log_use: LogUse) -> Option<Vec<BTreeSet<u64>>> {
        let lost = lost.iter().copied().map(BrokerId).collect();
        let shown = Recovery::new(Arc::new(lost), log_use).members(stored)?;
        // All members stay: a leader goes on sending to learners.
        assert!(shown.nodes().eq(stored.nodes()));
        // As it is written into entries.
        let decoded = decode_membership(&encode_membership(&shown));
        assert_eq!(decoded.as_ref(), Ok(&shown));
        Some(shown.get_joint_config().clone())
    }

    #[test]
    fn members_change_only_if_a_majority_is_lost() {
        let stored = members(&[&[1, 2, 3]], &[4]);
        let shown = |lost| shown(&stored, lost, LogUse::Records);
        assert_eq!(shown(&[]), None);
        assert_eq!(shown(&[1, 4]), None);
        assert_eq!(shown(&[1, 2]), Some(vec![ids(&[3]), ids(&[3])]));
        // Only a learner is left.
        assert_eq!(shown(&[1, 2, 3]), Some(vec![ids(&[4]), ids(&[4])]));
        assert_eq!(shown(&[1, 2, 3, 4]), None);
    }

    // S24: otherwise, entries that only one survivor has could replace later ones.
    #[test]
    fn every_survivor_has_to_agree() {
        let stored = members(&[&[1, 2, 3, 4, 5, 6, 7]], &[]);
        let each = [ids(&[1]), ids(&[2]), ids(&[3]), ids(&[1, 2, 3])];
        let lost = [4, 5, 6, 7];
        assert_eq!(shown(&stored, &lost, LogUse::Records), Some(each.into()));
    }

    #[test]
    fn learners_have_to_agree_where_they_may_have_applied_more() {
        let stored = members(&[&[1, 2, 3]], &[4]);
        let each = [ids(&[3]), ids(&[4]), ids(&[3, 4])];
        assert_eq!(shown(&stored, &[1, 2], LogUse::Commands), Some(each.into()));
    }

    #[test]
    fn change_of_voters_that_cannot_end_is_replaced() {
        let stored = members(&[&[1, 2, 3], &[1, 4, 5]], &[]);
        let each = [ids(&[1]), ids(&[2]), ids(&[3]), ids(&[1, 2, 3])];
        assert_eq!(shown(&stored, &[4, 5], LogUse::Records), Some(each.into()));
    }
}
