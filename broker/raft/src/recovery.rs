//! Forced recovery: groups go on although most of their voters are lost for good (S24).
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
//! Survivors can have stored different members. [`survey`] lets only those with the longest log stand for election.
//!
//! Nothing that is stored changes. Replicas on lost brokers become learners, and [`Peers`](super::Peers) refuses these brokers.

pub(super) mod passed_over;
pub(super) mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use qute_log::{EntryKind, LogEntry, ReplicaKey, StoppedStore, Store};
use qute_proto::ids::{BrokerId, Offset};

use super::checkpoint::Checkpoint;
use super::codec;
use super::groups::{LogUse, OpenError};
use super::state_machine::StateMachine;
use super::types::{Entry, GroupId, Membership, ReplicaNode};

/// The name under which the lost brokers are stored.
const LOST_BROKERS: &str = "raft/lost_brokers";
/// The name under which the number of surviving brokers is stored.
const SURVIVORS: &str = "raft/survivors";

/// The lost brokers may have held so many elections that the survivors do not know of. Clients ignore leaders with lower terms
/// than they have seen. `__cluster` derives replica ids from this number, so it must not change (S13).
pub const UNKNOWN_TERMS: u64 = 1_000_000;

/// Adds brokers to those that this broker does without from its next start on. `replicas` are those whose groups may have no
/// majority without them. Blocks on files.
///
/// # Errors
/// What the file system reports.
pub fn give_up_brokers(
    store: &Store,
    lost: &BTreeSet<BrokerId>,
    replicas: &[ReplicaKey],
) -> Result<(), qute_log::Error> {
    // First: higher terms alone do no harm.
    store.raise_terms(replicas, UNKNOWN_TERMS)?;
    let all = &decode(store.get_blob(LOST_BROKERS)) | lost;
    let bytes: Vec<u8> = all.iter().flat_map(|id| id.0.to_le_bytes()).collect();
    store.put_blob(LOST_BROKERS, bytes.into())
}

/// Has a forced election of `__cluster` wait for the answers of `count` brokers, this one included, whether it knows them or not.
/// Blocks on files.
///
/// # Errors
/// What the file system reports.
pub fn expect_survivors(store: &Store, count: u16) -> Result<(), qute_log::Error> {
    store.put_blob(SURVIVORS, Bytes::copy_from_slice(&count.to_le_bytes()))
}

fn survivors_min(store: &Store) -> usize {
    let blob = store.get_blob(SURVIVORS).unwrap_or_default();
    blob.first_chunk()
        .map_or(0, |count| u16::from_le_bytes(*count).into())
}

pub(super) fn lost_brokers(store: &Store) -> BTreeSet<BrokerId> {
    decode(store.get_blob(LOST_BROKERS))
}

fn decode(blob: Option<Bytes>) -> BTreeSet<BrokerId> {
    let blob = blob.unwrap_or_default();
    let (ids, _) = blob.as_chunks::<8>();
    let ids = ids.iter().map(|id| BrokerId(u64::from_le_bytes(*id)));
    ids.collect()
}

fn has_quorum(members: &Membership, votes: impl Fn(u64) -> bool) -> bool {
    let has_majority =
        |voters: &BTreeSet<u64>| voters.iter().filter(|id| votes(**id)).count() * 2 > voters.len();
    members.get_joint_config().iter().all(has_majority)
}

/// Sets of voters in which each of them is needed for everything.
fn unanimous(voters: &BTreeSet<u64>) -> Vec<BTreeSet<u64>> {
    let each = voters.iter().map(|id| BTreeSet::from([*id]));
    each.chain([voters.clone()]).collect()
}

/// Whether these members are shown in place of stored ones. No ordinary change of the voters has this form.
fn is_forced(members: &Membership) -> bool {
    *members.get_joint_config() == unanimous(&members.voter_ids().collect())
}

fn is_left(members: &Membership, replica: u64, lost: &BTreeSet<BrokerId>) -> bool {
    let node = members.get_node(&replica);
    node.is_some_and(|node| !lost.contains(&node.broker))
}

/// Which members openraft is shown.
#[derive(Clone)]
pub(super) struct Recovery {
    lost: Arc<BTreeSet<BrokerId>>,
    /// This replica and its broker.
    own: Option<(u64, BrokerId)>,
    /// Members that surviving brokers have deleted.
    deleted: BTreeSet<u64>,
    pub(super) log_use: LogUse,
}

impl Recovery {
    pub(super) fn new(lost: Arc<BTreeSet<BrokerId>>, log_use: LogUse) -> Self {
        Self {
            lost,
            own: None,
            deleted: BTreeSet::new(),
            log_use,
        }
    }

    /// The members in place of the stored ones. `None`: those can elect a leader.
    pub(super) fn members(&self, stored: &Membership) -> Option<Membership> {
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
        Membership::new(unanimous(&voters), nodes).ok()
    }

    /// The entry with the members that openraft is shown.
    pub(super) fn entry(&self, Entry(entry): Entry) -> Entry {
        let stored = match entry.kind {
            EntryKind::Membership => codec::decode_membership(&entry.payload).ok(),
            _ => None,
        };
        let members = stored.and_then(|stored| self.members(&stored));
        Entry(match members {
            Some(members) => LogEntry {
                payload: codec::encode_membership(&members),
                ..entry
            },
            None => entry,
        })
    }
}

/// A replica of a stopped broker.
#[derive(Debug)]
pub struct StoppedReplica {
    /// Which one.
    pub key: ReplicaKey,
    /// The offset after its last record.
    pub end: Offset,
    /// The index after its last log entry.
    pub next_index: u64,
    /// The term of that entry.
    pub last_term: u64,
    members: Membership,
}

impl StoppedReplica {
    /// Reads the end of its log. `state` becomes the state after the last entry, committed or not. Blocks on files.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn read(
        store: &StoppedStore,
        key: ReplicaKey,
        state: Option<&mut dyn StateMachine>,
    ) -> Result<Self, OpenError> {
        let damaged = |reason: String| OpenError::Damaged {
            group: GroupId::new(key.partition),
            replica: key.replica,
            reason,
        };
        let log = store.read(key)?;
        let checkpoint = log.checkpoint.map(Checkpoint::decode).transpose();
        let checkpoint = checkpoint.map_err(|error| damaged(error.to_string()))?;
        let known_end = checkpoint.as_ref().map_or(0, |it| it.next_offset.0);
        // Each term begins with an entry that is no batch.
        let known_term = checkpoint.as_ref().map_or(0, |it| it.last.leader_id);
        let last_term = log.entries.last().map_or(known_term, |entry| entry.term);
        let last = log.entries.iter().rev();
        let mut last = last.filter(|entry| entry.kind == EntryKind::Membership);
        let members = match last.next() {
            Some(entry) => codec::decode_membership(&entry.payload)
                .map_err(|error| damaged(error.to_string()))?,
            None => checkpoint
                .as_ref()
                .map_or_else(Membership::default, |it| it.membership.membership().clone()),
        };
        if let Some(state) = state {
            let restored = checkpoint.map(|it| it.state).unwrap_or_default();
            let restored = state.restore(&restored);
            restored.map_err(|error| damaged(error.to_string()))?;
            for entry in &log.entries {
                let applied = state.apply(entry);
                applied.map_err(|error| damaged(error.to_string()))?;
            }
        }
        Ok(Self {
            key,
            end: Offset(log.end_offset.unwrap_or(known_end)),
            next_index: log.next_index,
            last_term,
            members,
        })
    }

    /// Whether its group can elect a leader without these brokers.
    #[must_use]
    pub fn can_elect_without(&self, lost: &BTreeSet<BrokerId>) -> bool {
        has_quorum(&self.members, |id| is_left(&self.members, id, lost))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> BTreeSet<u64> {
        ids.iter().copied().collect()
    }

    /// Replicas and their brokers have the same ids.
    pub(super) fn members(configs: &[&[u64]], learners: &[u64]) -> Membership {
        let all = configs.iter().copied().flatten().chain(learners);
        let node = |id| ReplicaNode {
            broker: BrokerId(id),
        };
        let nodes: BTreeMap<u64, ReplicaNode> = all.map(|id| (*id, node(*id))).collect();
        Membership::new(configs.iter().map(|voters| ids(voters)).collect(), nodes).unwrap()
    }

    /// The sets of voters that openraft is shown.
    fn shown(stored: &Membership, lost: &[u64], log_use: LogUse) -> Option<Vec<BTreeSet<u64>>> {
        let lost = lost.iter().copied().map(BrokerId).collect();
        let shown = Recovery::new(Arc::new(lost), log_use).members(stored)?;
        // All members stay: a leader goes on sending to learners.
        assert!(shown.nodes().eq(stored.nodes()));
        // As it is written into entries.
        let decoded = codec::decode_membership(&codec::encode_membership(&shown));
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
