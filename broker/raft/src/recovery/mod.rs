//! Forced recovery: groups go on although most of their voters are lost for good (S24).
//!
//! 1. `qute-broker recover` reads the replicas (`stopped`), and stores what the broker does without (`lost`, `passed_over`).
//! 2. From the next start on, [`crate::Peers`] refuses the lost brokers, and openraft is shown members that can elect a leader
//!    ([`crate::storage::Recovery`]).
//! 3. Survivors can have stored different members, so only those with the longest log stand for election (`survey`, `verdict`).
//!    One whose log is empty gets the first members of its group for that (`first_entry`).

mod first_entry;
mod lost;
mod passed_over;
mod stopped;
mod survey;
mod verdict;

pub(crate) use first_entry::write_first_entry;
pub(crate) use lost::lost_brokers;
pub use lost::{UNKNOWN_TERMS, expect_survivors, give_up_brokers};
pub use passed_over::{pass_over_replicas, surviving_replica};
pub use stopped::StoppedReplica;
pub(crate) use survey::{Survey, Surveys};
pub use verdict::KnownReplicas;
pub(crate) use verdict::LogEnd;
