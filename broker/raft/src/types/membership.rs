//! The members of a group, and their encoding in log entries, checkpoints and messages.
//!
//! The Raft node id is the *replica id* that the controller hands out once per placement (S9). The Raft node is the broker
//! that hosts it, so addresses can change without a membership change.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use prost::Message;
use qute_proto::ids::BrokerId;
use qute_proto::internal;

use super::decode_error::DecodeError;
use super::ids::{log_id_from_wire, log_id_to_wire};

/// Voters and learners of one group, at most.
pub const MEMBERS_MAX: usize = 1024;

/// Sets of voters of one group, at most. There are two while voters are changed, and more in a forced recovery (S24).
const VOTER_SETS_MAX: usize = MEMBERS_MAX + 1;

/// Where a replica lives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaNode {
    /// The broker that hosts the replica.
    pub broker: BrokerId,
}

impl fmt::Display for ReplicaNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "broker {}", self.broker)
    }
}

/// Voters and learners.
pub type Membership = openraft::Membership<u64, ReplicaNode>;

/// A membership and the entry that made it.
pub type StoredMembership = openraft::StoredMembership<u64, Membership>;

fn membership_to_wire(membership: &Membership) -> internal::Membership {
    internal::Membership {
        configs: membership
            .get_joint_config()
            .iter()
            .map(|voters| internal::VoterSet {
                replica_ids: voters.iter().copied().collect(),
            })
            .collect(),
        nodes: membership
            .nodes()
            .map(|(replica_id, node)| internal::MemberNode {
                replica_id: *replica_id,
                broker_id: node.broker.0,
            })
            .collect(),
    }
}

fn membership_from_wire(wire: &internal::Membership) -> Result<Membership, DecodeError> {
    if wire.configs.len() > VOTER_SETS_MAX || wire.nodes.len() > MEMBERS_MAX {
        return Err(DecodeError::OutOfRange("membership"));
    }
    let configs: Vec<BTreeSet<u64>> = wire
        .configs
        .iter()
        .map(|voters| voters.replica_ids.iter().copied().collect())
        .collect();
    let nodes: BTreeMap<u64, ReplicaNode> = wire
        .nodes
        .iter()
        .map(|node| {
            let broker = BrokerId(node.broker_id);
            (node.replica_id, ReplicaNode { broker })
        })
        .collect();
    if configs.iter().any(BTreeSet::is_empty) {
        return Err(DecodeError::OutOfRange("membership"));
    }
    // Refuses voters without a node.
    Membership::new(configs, nodes).map_err(|_| DecodeError::OutOfRange("membership"))
}

/// The payload of a membership entry.
pub(crate) fn encode_membership(membership: &Membership) -> Bytes {
    membership_to_wire(membership).encode_to_vec().into()
}

/// Reads the payload of a membership entry. An entry always has voters.
pub(crate) fn decode_membership(bytes: &[u8]) -> Result<Membership, DecodeError> {
    let membership = membership_from_wire(&internal::Membership::decode(bytes)?)?;
    if membership.get_joint_config().is_empty() {
        return Err(DecodeError::Missing("membership.configs"));
    }
    Ok(membership)
}

pub(crate) fn stored_membership_to_wire(stored: &StoredMembership) -> internal::StoredMembership {
    internal::StoredMembership {
        log_id: stored.log_id().map(log_id_to_wire),
        membership: Some(membership_to_wire(stored.membership())),
    }
}

pub(crate) fn stored_membership_from_wire(
    wire: &internal::StoredMembership,
) -> Result<StoredMembership, DecodeError> {
    let membership = match &wire.membership {
        Some(membership) => membership_from_wire(membership)?,
        None => Membership::default(),
    };
    Ok(StoredMembership::new(
        wire.log_id.map(log_id_from_wire),
        membership,
    ))
}
