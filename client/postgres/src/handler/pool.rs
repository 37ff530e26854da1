//! The transactions that handlers get, for each driver.
//!
//! Invariant: a connection is used again only after its transaction has ended. If a call is cancelled, its socket is closed.

use std::error::Error as StdError;

use futures::future::BoxFuture;

use crate::driver::{Database, Sql};
use crate::error::{Result, SqlState};

/// A [`Database`] with the type of its transactions. Other crates cannot name it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot begin transactions",
    note = "pass a `sqlx::PgPool` (feature `sqlx`) or a `qute_postgres::Connector` (feature `tokio-postgres`), by value"
)]
pub trait Pool: Database {
    /// It is closed when it is dropped.
    type Connection: Send + 'static;
    /// What a handler gets.
    type Transaction<'c>: Sql;

    /// How many connections handlers may take at once.
    fn share(&self) -> usize;

    /// Whether it will never give a connection again.
    fn is_closed(&self) -> bool;

    fn acquire(&self) -> BoxFuture<'_, Result<Self::Connection>>;

    /// Takes back a connection without a transaction, or leaves it to the caller.
    fn release(connection: Self::Connection) -> Option<Self::Connection>;

    /// Whether a connection that the caller has kept is still open.
    fn is_open(connection: &Self::Connection) -> bool;

    /// Begins a transaction with these statements.
    fn begin<'c>(
        connection: &'c mut Self::Connection,
        statements: &'c str,
    ) -> BoxFuture<'c, Result<Self::Transaction<'c>>>;

    fn end<'c>(transaction: Self::Transaction<'c>, commits: bool) -> BoxFuture<'c, Result<()>>;
}

/// The SQLSTATE in a handler's error. `anyhow` hides the type of the error that it wraps, but not the types of its causes.
pub(super) fn sqlstate(error: &(dyn StdError + 'static)) -> Option<String> {
    let mut causes = std::iter::successors(Some(error), |error| (**error).source()).take(100);
    causes.find_map(|cause| {
        #[cfg(feature = "sqlx")]
        if let Some(refusal) = cause.downcast_ref::<Box<dyn sqlx::error::DatabaseError>>() {
            return refusal.code().map(Into::into);
        }
        #[cfg(feature = "tokio-postgres")]
        if let Some(refusal) = cause.downcast_ref::<tokio_postgres::error::DbError>() {
            return Some(refusal.code().code().into());
        }
        cause.downcast_ref::<SqlState>().map(|code| code.0.clone())
    })
}

/// Whether a handler has waited in vain for a second connection. That error has no cause, so under `anyhow` only its text shows it.
pub(super) fn is_pool_timeout(error: &(dyn StdError + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| (**error).source()).take(100);
    causes.any(|cause| cause.to_string() == "pool timed out while waiting for an open connection")
}

#[cfg(feature = "sqlx")]
mod with_sqlx {
    use sqlx::pool::PoolConnection;
    use sqlx::{AssertSqlSafe, Connection as _, PgPool, Postgres};

    use super::{BoxFuture, Pool, Result};
    use crate::error::Error;

    /// The pool would wait for a cancelled handler's statement before it rolls back.
    pub struct Borrowed(Option<PoolConnection<Postgres>>);

    impl Drop for Borrowed {
        fn drop(&mut self) {
            drop(self.0.take().map(PoolConnection::detach));
        }
    }

    impl Pool for PgPool {
        type Connection = Borrowed;
        type Transaction<'c> = sqlx::Transaction<'c, Postgres>;

        fn share(&self) -> usize {
            // One is left for the rest of the program, and for handlers that need a second one.
            (self.options().get_max_connections() as usize).saturating_sub(1)
        }

        fn is_closed(&self) -> bool {
            PgPool::is_closed(self)
        }

        fn acquire(&self) -> BoxFuture<'_, Result<Borrowed>> {
            Box::pin(async move { Ok(Borrowed(Some(PgPool::acquire(self).await?))) })
        }

        fn release(mut connection: Borrowed) -> Option<Borrowed> {
            drop(connection.0.take());
            None
        }

        fn is_open(connection: &Borrowed) -> bool {
            connection.0.is_some()
        }

        fn begin<'c>(
            connection: &'c mut Borrowed,
            statements: &'c str,
        ) -> BoxFuture<'c, Result<Self::Transaction<'c>>> {
            Box::pin(async move {
                let released = || Error::database("the connection is back in its pool");
                let connection = connection.0.as_mut().ok_or_else(released)?;
                Ok(connection
                    .begin_with(AssertSqlSafe(format!("BEGIN; {statements}")))
                    .await?)
            })
        }

        fn end<'c>(transaction: Self::Transaction<'c>, commits: bool) -> BoxFuture<'c, Result<()>> {
            Box::pin(async move {
                match commits {
                    true => Ok(transaction.commit().await?),
                    false => Ok(transaction.rollback().await?),
                }
            })
        }
    }
}

#[cfg(feature = "tokio-postgres")]
mod with_tokio_postgres {
    use super::{BoxFuture, Pool, Result};
    use crate::driver::tokio_postgres::{Connection, Connector};

    pub struct Owned(Connection);

    impl Pool for Connector {
        type Connection = Owned;
        type Transaction<'c> = tokio_postgres::Transaction<'c>;

        fn share(&self) -> usize {
            usize::MAX
        }

        fn is_closed(&self) -> bool {
            false
        }

        fn acquire(&self) -> BoxFuture<'_, Result<Owned>> {
            Box::pin(async move { Ok(Owned(self.connection().await?)) })
        }

        fn release(connection: Owned) -> Option<Owned> {
            Some(connection)
        }

        fn is_open(connection: &Owned) -> bool {
            !connection.0.client.is_closed()
        }

        fn begin<'c>(
            connection: &'c mut Owned,
            statements: &'c str,
        ) -> BoxFuture<'c, Result<Self::Transaction<'c>>> {
            Box::pin(async move {
                let transaction = connection.0.client.transaction().await?;
                transaction.batch_execute(statements).await?;
                Ok(transaction)
            })
        }

        fn end<'c>(transaction: Self::Transaction<'c>, commits: bool) -> BoxFuture<'c, Result<()>> {
            Box::pin(async move {
                match commits {
                    true => Ok(transaction.commit().await?),
                    false => Ok(transaction.rollback().await?),
                }
            })
        }
    }
}
