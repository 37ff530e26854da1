//! Qute beside PostgreSQL, with sqlx (feature `sqlx`) or tokio-postgres (feature `tokio-postgres`).
//!
//! | module | holds |
//! | --- | --- |
//! | `error` | [`Error`] |
//! | `driver` | all that differs between the drivers: [`Transaction`], [`Database`], and how to run a statement |
//! | `tables` | the check for a missing table or right |

#![warn(missing_docs)]
#![cfg_attr(
    not(any(feature = "sqlx", feature = "tokio-postgres")),
    allow(dead_code, reason = "nothing runs without a driver")
)]

mod driver;
mod error;
mod tables;

#[cfg(feature = "tokio-postgres")]
pub use driver::tokio_postgres::Connector;
pub use driver::{Database, Transaction};
pub use error::{Error, Result};
