//! What the tests of this crate and of those above share.

#![allow(clippy::unwrap_used, missing_docs, reason = "only tests call it")]

mod leader;
mod streams;

pub use leader::{Played, PlayedLeader};
pub use streams::StreamOnly;
