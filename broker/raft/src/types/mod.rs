//! The types of all layers, and their binding to openraft. Nothing here does I/O.

mod config;
mod decode_error;
mod entry;
mod facts;
mod ids;
mod membership;
mod quorum;
mod runtime;

pub use config::{Admission, Applied};
pub(crate) use config::{Metrics, Responder, TypeConfig};
pub(crate) use decode_error::DecodeError;
pub(crate) use entry::{ENTRY_BYTES_MAX, Entry};
pub(crate) use facts::described;
pub use facts::tell;
pub use ids::GroupId;
pub(crate) use ids::{
    LogId, Vote, log_id, log_id_at, log_id_from_wire, log_id_to_wire, position, vote,
};
pub use membership::{MEMBERS_MAX, ReplicaNode};
pub(crate) use membership::{
    Membership, StoredMembership, decode_membership, encode_membership,
    stored_membership_from_wire, stored_membership_to_wire,
};
pub(crate) use quorum::{Alive, is_alive, is_majority, is_quorum};
pub use runtime::{JoinError, JoinHandle};
pub(crate) use runtime::{MetricsReceiver, Shard, Shards, spawn, wake_after_round};
