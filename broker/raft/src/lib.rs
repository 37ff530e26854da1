//! Raft: openraft behind one module.
//!
//! | module | holds |
//! | --- | --- |
//! | [`types`] | the one type config of all groups, [`GroupId`], [`types::Entry`], [`Applied`] |
//! | [`state_machine`] | [`StateMachine`]: the pure trait that sits on a group |
//! | [`groups`] | [`Groups`]: opens, closes and finds the replicas of this broker |
//! | [`replica`] | [`RaftReplica`]: how far applied, confirm |
//! | `members` | the members of a group, and how its leader changes them |
//! | `quorum` | majorities, also of joint memberships |
//! | `election` | who may lead: standing for election, transferring leadership |
//! | `driver` | elections and heartbeats of all groups, by one task |
//! | `stall` | finds a leader that cannot commit, and has it give way |
//! | `step_down` | ends a leadership so that a follower with a shorter log can be elected |
//! | [`proposal`] | writing: admission, proposal, result |
//! | `refused` | [`Refused`]: the only error of a write, with its code for clients |
//! | [`log_store`] | `RaftLogStorage` over [`qute_log::Log`]: one write per byte |
//! | [`machine`] | `RaftStateMachine` over [`StateMachine`]: apply, checkpoints, snapshots |
//! | `checkpoint` | the envelope around a state machine's checkpoint |
//! | `recovery` | groups that go on although most of their voters are lost |
//! | `reversion` | followers that have lost synced entries |
//! | `retention` | purges the logs of records up to the log start |
//! | `replacement` | how a broker gets another replica of `__cluster` |
//! | `purge` | purges the logs that nobody reads once a checkpoint covers them |
//! | [`network`] | `RaftNetworkV2` over the connections to peers |
//! | `peer` | the other brokers: hello, connections, frames |
//! | `inbound` | one replica's queue of appends from its leader |
//! | `codec` | openraft messages <-> `qute_proto::internal` messages; never panics |
//!
//! The journey of a record: `partition` admits and proposes a batch ([`proposal`]), openraft
//! appends it through [`log_store`] and hands it to [`network`], which sends it over the data connection
//! to each follower (`peer`); there it is put into the replica's `inbound` queue, whose
//! task reserves space (S4) and hands it to that replica's openraft, and so to its [`log_store`].
//! The answer comes back when the follower has synced. A quorum of syncs commits it, [`machine`]
//! applies it, the applied watch moves, and the proposal resolves.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]

mod checkpoint;
mod codec;
mod contact;
mod copying;
mod driver;
mod election;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzz;
mod groups;
mod inbound;
mod log_store;
mod machine;
mod members;
mod network;
mod peer;
mod proposal;
mod purge;
mod quorum;
mod recovery;
mod refused;
mod repair;
mod replacement;
mod replica;
mod retention;
mod reversion;
mod runtime;
mod stall;
mod state_machine;
mod step_down;
mod sync_state;
mod types;

pub use codec::MEMBERS_MAX;
pub use groups::{GroupSpec, LogUse, OpenError, RaftGroups};
pub use members::GroupMembers;
pub use peer::identity::{HelloRefusal, Identity, common_version, is_credible, wall_ms};
pub use peer::{
    Dial, HintSink, MESSAGE_BYTES_MAX, PeerAnswers, Peers, SNAPSHOT_BYTES_MAX, Socket, connector,
    dial_unencrypted,
};
pub use proposal::{Admission, Proposal};
pub use recovery::passed_over::{pass_over_replicas, surviving_replica};
pub use recovery::survey::KnownReplicas;
pub use recovery::{StoppedReplica, UNKNOWN_TERMS, expect_survivors, give_up_brokers};
pub use refused::Refused;
pub use repair::RepairError;
pub use replica::{AppliedMark, Confirmed, Leader, Leadership, LeadershipWatch, RaftReplica};
pub use state_machine::{RestoreError, StateMachine, UnknownCommand};
pub use sync_state::SyncState;
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;

pub use types::{Applied, GroupId, ReplicaNode};
