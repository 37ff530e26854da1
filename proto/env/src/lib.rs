//! What brokers and clients take from their environment.
//!
//! Each function uses the operating system, unless its caller runs in a simulated process
//! ([`simulation`]). So the simulation runs the code that is shipped, without a feature or a `cfg`.
//! The `clippy.toml` of the broker, the client and the protocol forbids the direct ways.
//!
//! | module | instead of |
//! | --- | --- |
//! | [`time`] | `SystemTime::now`, `std::time::Instant::now` |
//! | [`random`] | `rand::random`, `rand::rng` |
//! | [`collections`] | the hash maps of `std` |
//! | [`task`] | `tokio::spawn`, `spawn_blocking`, hyper's `TokioExecutor` |
//! | [`net`] | the sockets and the resolver of tokio and `std` |
//! | [`build`] | a commit that is compiled into libraries |
//! | [`Threshold`] | a constant that only long or large runs reach |
//!
//! Tokio's `Instant` and timers are used directly, because the simulation pauses tokio's clock. Files are
//! behind `qute_log::fs`.
//!
//! This library is internal to Qute. Programs use `qute-client`.

#![cfg_attr(not(qute_internal_docs), doc(hidden))]
#![warn(missing_docs)]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this crate wraps them"
)]

pub mod build;
pub mod collections;
pub mod facts;
pub mod net;
pub mod random;
pub mod rate;
mod seldom;
pub mod simulation;
pub mod task;
mod threshold;
pub mod time;

pub use seldom::{Seldom, seldom};
pub use simulation::reached;
pub use threshold::Threshold;
