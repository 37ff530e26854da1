//! The driver sqlx.

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt as _};
use sqlx::postgres::{PgConnection, PgListener, PgPool, PgPoolOptions, PgRow, Postgres};
use sqlx::{AssertSqlSafe, Column as _, Executor as _, Row as _, TypeInfo as _};

use super::{Connect, Database, Parameter, Row, Sql, Transaction, Value, unexpected_column};
use crate::error::{Error, Result};

impl From<sqlx::Error> for Error {
    fn from(error: sqlx::Error) -> Self {
        match error.as_database_error() {
            Some(refusal) => Self::Database {
                code: refusal.code().map(Into::into),
                message: refusal.message().into(),
            },
            None => Self::database(error.to_string()),
        }
    }
}

impl Transaction for sqlx::Transaction<'_, Postgres> {}

impl Sql for sqlx::Transaction<'_, Postgres> {
    fn query<'a>(
        &'a mut self,
        statement: &'static str,
        parameters: &'a [Parameter<'a>],
    ) -> BoxFuture<'a, Result<Vec<Row>>> {
        Box::pin(query(self, statement, parameters, true))
    }

    fn script<'a>(&'a mut self, statements: &'a str) -> BoxFuture<'a, Result<()>> {
        (**self).script(statements)
    }
}

impl Sql for PgConnection {
    fn query<'a>(
        &'a mut self,
        statement: &'static str,
        parameters: &'a [Parameter<'a>],
    ) -> BoxFuture<'a, Result<Vec<Row>>> {
        Box::pin(query(self, statement, parameters, false))
    }

    fn script<'a>(&'a mut self, statements: &'a str) -> BoxFuture<'a, Result<()>> {
        let done = self.execute(sqlx::raw_sql(AssertSqlSafe(statements.to_owned())));
        Box::pin(async move { Ok(done.await.map(drop)?) })
    }
}

async fn query(
    connection: &mut PgConnection,
    statement: &'static str,
    parameters: &[Parameter<'_>],
    stays_prepared: bool,
) -> Result<Vec<Row>> {
    let mut query = sqlx::query(statement).persistent(stays_prepared);
    for parameter in parameters {
        query = match *parameter {
            Parameter::Int(value) => query.bind(value),
            Parameter::Text(value) => query.bind(value),
            Parameter::Bytes(value) => query.bind(value),
            Parameter::Ints(value) => query.bind(value),
            Parameter::Texts(value) => query.bind(value),
            Parameter::ByteStrings(value) => query.bind(value),
        };
    }
    let rows = connection.fetch_all(query).await?;
    rows.iter().map(decode).collect()
}

fn decode(row: &PgRow) -> Result<Row> {
    let values = row.columns().iter().map(|column| {
        let at = column.ordinal();
        let value = match column.type_info().name() {
            "BOOL" => row.try_get::<Option<_>, _>(at)?.map(Value::Bool),
            "INT8" => row.try_get::<Option<_>, _>(at)?.map(Value::Int),
            "TEXT" => row.try_get::<Option<_>, _>(at)?.map(Value::Text),
            "BYTEA" => row
                .try_get::<Option<Vec<u8>>, _>(at)?
                .map(|bytes| Value::Bytes(bytes.into())),
            "BYTEA[]" => row.try_get::<Option<_>, _>(at)?.map(Value::ByteStrings),
            "VOID" => None,
            _ => return Err(unexpected_column()),
        };
        Ok(value.unwrap_or(Value::Null))
    });
    values.collect::<Result<_>>().map(Row::new)
}

impl Database for PgPool {}

impl Connect for PgPool {
    fn open(&self) -> BoxFuture<'_, Result<Box<dyn Sql>>> {
        // Through the pool, since its hooks may set the search path or the role.
        Box::pin(async move { Ok(Box::new(self.acquire().await?.detach()) as Box<dyn Sql>) })
    }

    fn listen(&self, channel: &'static str) -> BoxFuture<'_, Result<BoxStream<'static, ()>>> {
        Box::pin(async move {
            // A listener keeps a connection of its pool, and the program's pool may have only one.
            let options = (*self.connect_options()).clone();
            let pool = PgPoolOptions::new().max_connections(1);
            let mut listener = PgListener::connect_with(&pool.connect_lazy_with(options)).await?;
            listener.eager_reconnect(false);
            listener.listen(channel).await?;
            let heard = stream::unfold(listener, |mut listener| async move {
                listener.try_recv().await.ok()??;
                Some(((), listener))
            });
            Ok(heard.boxed())
        })
    }
}
