//! The work, the faults and the checkers that the simulation and the chaos run share.
//!
//! [`run()`] carries out a [`Plan`] on a [`deployment::Deployment`], and returns a [`Report`].
//!
//! | module | holds |
//! | --- | --- |
//! | `plan`, `dice` | what a seed chooses |
//! | `run`, `storm` | the phases and rounds of a run |
//! | [`Driver`] | the same steps, for a caller with programs and recoveries of its own |
//! | `cluster`, `truth`, `targets` | the actions on machines and partitions, and what they have done to them |
//! | `faults` | when and where faults strike |
//! | `operator`, `supervisor` | administration by the manual; restarts |
//! | [`work`], [`history`] | producers, consumers and groups, and what they have seen |
//! | [`checkers`] | the properties of the history and of the final state |
//! | `observer`, `samples`, `liveness` | the properties of the running cluster |

pub mod checkers;
mod cluster;
pub mod deployment;
mod dice;
mod driver;
mod faults;
pub mod history;
mod liveness;
mod observer;
mod operator;
pub mod plan;
mod report;
mod run;
mod samples;
mod snapshot;
mod storm;
mod supervisor;
mod targets;
mod truth;
pub mod work;

pub use driver::Driver;
pub use plan::Plan;
pub use report::{Report, Violation};
pub use run::run;
pub use samples::Samples;
pub use snapshot::Snapshot;
