//! The tests that need PostgreSQL. `tests/postgres/run` starts one and runs them.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "test code"
)]

mod drill;
mod handler;
mod harness;
mod outbox;
mod process;
mod service;
