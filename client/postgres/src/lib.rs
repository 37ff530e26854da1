//! Qute beside PostgreSQL, with sqlx (feature `sqlx`) or tokio-postgres (feature `tokio-postgres`).
//!
//! | module | holds |
//! | --- | --- |
//! | `error` | [`Error`] |
//! | `driver` | all that differs between the drivers: [`Transaction`], [`Database`], and how to run a statement |
//! | `tables` | creating tables, and the check for a missing table or right |
//! | [`outbox`] | records that are sent if a transaction commits, and the SQL of their relay |
//! | `relay` | the logic of that relay, which the simulation runs too |
//! | [`handler`] | handlers that get a transaction, and whose effect happens exactly once |

#![warn(missing_docs)]
#![cfg_attr(
    not(any(feature = "sqlx", feature = "tokio-postgres")),
    allow(dead_code, reason = "nothing runs without a driver")
)]

mod driver;
mod error;
pub mod handler;
pub mod outbox;
#[doc(hidden)]
pub mod relay;
mod tables;

#[cfg(feature = "tokio-postgres")]
pub use driver::tokio_postgres::Connector;
pub use driver::{Database, Transaction};
pub use error::{Error, Result};
pub use handler::RunInTransaction;

/// Creates the tables of the [outbox](outbox::SCHEMA) and of [handlers](handler::SCHEMA) in the first schema of the search path,
/// unless they exist. Any number of programs may call it at once.
///
/// # Errors
/// PostgreSQL cannot be reached, or the role may not create tables.
pub async fn create_tables(database: &impl Database) -> Result<()> {
    let mut sql = database.open().await?;
    tables::create(&mut *sql, outbox::TABLES, outbox::SCHEMA).await?;
    tables::create(&mut *sql, "qute_handled", handler::SCHEMA).await
}
