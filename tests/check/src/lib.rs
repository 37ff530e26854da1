//! The work, the faults and the checkers that the simulation and the chaos run share.

pub mod checkers;
pub mod deployment;
pub mod history;
mod report;
pub mod work;

pub use report::{Report, Violation};
