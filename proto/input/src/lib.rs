//! How brokers, clients and the command line read what people type and save. Errors are sentences for people; the caller adds
//! the setting or the file that they are about.
//!
//! This library is internal to Qute. Programs use `qute-client`.

#![cfg_attr(not(qute_internal_docs), doc(hidden))]
#![warn(missing_docs)]

pub mod file;
#[cfg(feature = "tls")]
pub mod tls;
mod units;

pub use units::{duration, duration_ms, rate, size};
