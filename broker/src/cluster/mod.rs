//! The replicated metadata of the cluster (`__cluster`), and what acts on it.
//!
//! ```text
//!   controller --- topics, targets ---> metadata --- views ---> member ---> replicas
//!       ^                                  ^                     |  |
//!       |                                  '-- targets reached --'  |
//!       '------------------------- reports -------------------------'
//! ```
//!
//! Each module uses only those above it, and `controller` and `member` do not know each other.
//!
//! | module | holds |
//! | --- | --- |
//! | `calls` | unary calls to other brokers |
//! | [`metadata`] | the state machine, its views, and the way of commands to the controller |
//! | `config` | what the broker passes at the start |
//! | `reconfiguration` | the steps that change the members of a Raft group |
//! | [`bootstrap`] | how an empty broker founds or joins a cluster (S21) |
//! | [`recovery`] | lets a stopped broker go on without those that are lost for good (S24) |
//! | `controller` | what the leader of `__cluster` does: requests of operators, the planner |
//! | `member` | what every broker does: opens and moves replicas, registers, reports |
//! | `facade` | [`Cluster`]: the parts put together |

pub mod bootstrap;
mod calls;
mod config;
mod controller;
mod facade;
mod member;
pub mod metadata;
mod reconfiguration;
pub mod recovery;
pub mod restore;

pub use calls::Calls;
pub use config::{ClusterConfig, Dependencies};
pub use controller::Overview;
pub use facade::Cluster;
