//! The Qute broker: hosts Raft-replicated partition logs and gossips metadata.
//!
//! Programs embed a broker with [`Broker`], [`Settings`] and [`StartError`]. Inside, each layer uses
//! only those listed before it:
//!
//! | layer | holds |
//! | --- | --- |
//! | `clock` | the clocks of the operating system, and one for tests |
//! | `tasks` | sets of tasks that end together, and whose panic stops the broker |
//! | `net` | accepted connections: their number and their memory |
//! | `directory` | where brokers are, whether they live, who leads each partition, which topics exist |
//! | `replicas` | which replicas are open here, and the lifecycle of each one |
//! | `records` | replicas of topic partitions: append, read, state machine, producer table |
//! | `gossip` | foca over UDP: which brokers are alive |
//! | `cluster` | the `__cluster` state machine: topics, brokers, placement, reconciler |
//! | `consumer_groups` | the `__groups` state machine, sessions, coordinators |
//! | `retention` | which records are deleted |
//! | `open_transactions` | asks the coordinators of transactions that stay open |
//! | `api` | one file per gRPC service |
//! | `http` | `/metrics`, `/healthz`, `/readyz` |

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]

mod api;
mod broker;
mod clock;
mod cluster;
mod config;
mod consumer_groups;
mod directory;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzz;
mod gossip;
mod http;
mod net;
mod open_transactions;
mod records;
mod replicas;
mod retention;
mod tasks;
#[cfg(test)]
mod wait;

pub use broker::{Broker, StartError};
#[doc(hidden)]
pub use cluster::metadata::features::level_max as feature_level_max;
pub use cluster::recovery::{RecoveryError, RecoveryOutcome, RecoveryPlan};
#[doc(hidden)]
pub use cluster::restore::accept_restored;
pub use config::{Config, Settings};
