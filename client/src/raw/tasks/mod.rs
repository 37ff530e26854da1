//! Tasks: work that a program repeats, and that the cluster misses when it stops. Each one is stored in the group in which it
//! commits, from feature level 5.
//!
//! | file | holds |
//! | --- | --- |
//! | `reports.rs` | the calls that record and forget tasks |
//! | `reporter.rs` | the same in the background, for runners |
//! | `listing.rs` | what the coordinators know |

mod listing;
mod reporter;
mod reports;

pub use listing::{Listing, Task, TopicFailure, list, list_within};
pub use qute_proto::task::{AGENT_GROUP, Kind};
pub use qute_proto::v1::PeriodicJob;
pub use reporter::Reporter;
pub use reports::{FailedTopic, Outcome, Report, forget, report};
