//! `RaftNetworkV2` over the connections to peers: one client for each group, target and purpose.

mod appends;
mod client;
mod followers;
mod rpc;

pub(crate) use client::Network;
pub(crate) use followers::{BackPressure, IsVoter, NeededFrom};
