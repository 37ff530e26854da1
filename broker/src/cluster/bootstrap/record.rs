//! What a broker stores about the cluster that it belongs to.

use qute_proto::ids::{ClusterId, ReplicaId};
use qute_proto::internal::{BootstrapRecord, BootstrapState, FoundingSet};

use super::machine::cluster_of;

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
