//! What a broker stores about the cluster that it belongs to.

use std::collections::BTreeMap;

use qute_proto::ids::{BrokerId, ClusterId, ReplicaId};
use qute_proto::internal::{BootstrapRecord, BootstrapState, FoundingSet};

use crate::cluster::metadata::limits::cluster_voters;

/// The cluster of a broker, for the life of its data directory.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterMembership {
    /// The cluster.
    pub cluster: ClusterId,
    /// The id of this broker's replica of `__cluster` (S9). Those with lower ids are replaced, and may be deleted (S22).
    pub replica: ReplicaId,
    /// The founding set, if this broker is in it: it may then initialize `__cluster` (S10).
    pub founding: Option<FoundingSet>,
}

/// The stored state.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum BootstrapPhase {
    /// The broker belongs to no cluster and has promised nothing.
    #[default]
    Empty,
    /// The broker will found a cluster with exactly this set, or with none.
    Promised(FoundingSet),
    /// The broker belongs to a cluster.
    Member(ClusterMembership),
}

/// A stored record that no version of this code has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the stored record of this broker's cluster is damaged: {0}")]
pub struct RecordError(&'static str);

impl BootstrapPhase {
    /// The stored form.
    #[must_use]
    pub fn to_wire(&self) -> BootstrapRecord {
        match self {
            Self::Empty => BootstrapRecord {
                state: BootstrapState::Empty.into(),
                ..BootstrapRecord::default()
            },
            Self::Promised(set) => BootstrapRecord {
                state: BootstrapState::Promised.into(),
                set: Some(set.clone()),
                ..BootstrapRecord::default()
            },
            Self::Member(membership) => BootstrapRecord {
                state: BootstrapState::Member.into(),
                set: membership.founding.clone(),
                cluster_id: membership.cluster.to_wire(),
                cluster_replica_id: membership.replica.0,
            },
        }
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// [`RecordError`].
    pub fn from_wire(wire: BootstrapRecord) -> Result<Self, RecordError> {
        match wire.state() {
            BootstrapState::Empty => Ok(Self::Empty),
            BootstrapState::Promised => {
                let set = wire.set.ok_or(RecordError("no founding set"))?;
                if cluster_of(&set).is_none() || set.brokers.is_empty() {
                    return Err(RecordError("malformed founding set"));
                }
                Ok(Self::Promised(set))
            }
            BootstrapState::Member => Ok(Self::Member(ClusterMembership {
                cluster: ClusterId::from_wire(&wire.cluster_id)
                    .ok_or(RecordError("malformed cluster id"))?,
                replica: ReplicaId(wire.cluster_replica_id),
                founding: wire.set,
            })),
            BootstrapState::Unspecified => Err(RecordError("no state")),
        }
    }

    /// The state that other brokers are told.
    #[must_use]
    pub fn state(&self) -> BootstrapState {
        match self {
            Self::Empty => BootstrapState::Empty,
            Self::Promised(_) => BootstrapState::Promised,
            Self::Member(_) => BootstrapState::Member,
        }
    }
}

/// The cluster id that a set proposes.
#[must_use]
pub fn cluster_of(set: &FoundingSet) -> Option<ClusterId> {
    ClusterId::from_wire(&set.cluster_id)
}

/// The first voters of `__cluster`. Their replica ids are their ranks in the founding set (S9).
#[must_use]
pub fn founding_voters(set: &FoundingSet) -> BTreeMap<ReplicaId, BrokerId> {
    let voters = cluster_voters(set.brokers.len());
    (1..)
        .zip(&set.brokers)
        .take(voters)
        .map(|(rank, broker)| (ReplicaId(rank), BrokerId(broker.broker_id)))
        .collect()
}

#[cfg(test)]
mod tests {

    use qute_proto::internal::BrokerAddress;

    use super::*;

    #[test]
    fn founding_voters_are_the_first_odd_number_of_ranks() {
        let set = |n: u64| FoundingSet {
            brokers: (1..=n)
                .map(|id| BrokerAddress {
                    broker_id: id * 10,
                    ..BrokerAddress::default()
                })
                .collect(),
            ..FoundingSet::default()
        };
        let voters = founding_voters(&set(4));
        let ids: Vec<_> = voters
            .iter()
            .map(|(replica, broker)| (replica.0, broker.0))
            .collect();
        assert_eq!(ids, [(1, 10), (2, 20), (3, 30)]);
        assert_eq!(founding_voters(&set(2)).len(), 1);
        assert_eq!(founding_voters(&set(7)).len(), 5);
    }
}
