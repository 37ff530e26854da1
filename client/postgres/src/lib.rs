//! Qute beside PostgreSQL, with sqlx (feature `sqlx`) or tokio-postgres (feature `tokio-postgres`).
//!
//! | module | holds |
//! | --- | --- |
//! | `error` | [`Error`] |
//! | `driver` | all that differs between the drivers: [`Transaction`], [`Database`], and how to run a statement |
//! | `tables` | the check for a missing table or right |
//! | [`outbox`] | records that are sent if a transaction commits, and the SQL of their relay |
//! | `relay` | the logic of that relay, which the simulation runs too |

#![warn(missing_docs)]
#![cfg_attr(
    not(any(feature = "sqlx", feature = "tokio-postgres")),
    allow(dead_code, reason = "nothing runs without a driver")
)]

mod driver;
mod error;
pub mod outbox;
#[doc(hidden)]
pub mod relay;
mod tables;

#[cfg(feature = "tokio-postgres")]
pub use driver::tokio_postgres::Connector;
pub use driver::{Database, Transaction};
pub use error::{Error, Result};
