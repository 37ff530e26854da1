//! `RaftNetworkV2` over the connections to peers: one client for each group, target and purpose.

mod appends;
mod ballot;
mod client;
mod commit_delay;
mod elections;
mod followers;
mod rpc;

pub(crate) use ballot::Ballot;
pub(crate) use client::Network;
pub(crate) use commit_delay::CommitWanted;
pub(crate) use elections::{ELECTION_TIMEOUT_MAX, ELECTION_TIMEOUT_MIN, ElectionPermit, Elections};
pub(crate) use followers::{BackPressure, IsVoter, NeededFrom};
