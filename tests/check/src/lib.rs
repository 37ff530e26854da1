//! The work, the faults and the checkers that the simulation and the chaos run share.

pub mod deployment;
mod report;

pub use report::{Report, Violation};
