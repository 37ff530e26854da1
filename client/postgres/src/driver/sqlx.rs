//! The driver sqlx.

use std::time::Duration;

use futures::future::BoxFuture;
use sqlx::postgres::{PgConnection, PgPool, PgRow, Postgres};
use sqlx::{AssertSqlSafe, Column as _, Connection as _, Executor as _, Row as _, TypeInfo as _};
use tokio::time::timeout;

use super::{Connect, Database, Parameter, Row, Sql, Transaction, Value, unexpected_column};
use crate::error::{Error, Result, SqlState};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

impl From<sqlx::Error> for Error {
    fn from(error: sqlx::Error) -> Self {
        match error.as_database_error() {
            Some(refusal) => Self::Database {
                code: refusal.code().map(|code| SqlState(code.into())),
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

    fn script_rows<'a>(&'a mut self, statements: &'a str) -> BoxFuture<'a, Result<Vec<Row>>> {
        (**self).script_rows(statements)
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

    fn script_rows<'a>(&'a mut self, statements: &'a str) -> BoxFuture<'a, Result<Vec<Row>>> {
        let rows = self.fetch_all(sqlx::raw_sql(AssertSqlSafe(statements.to_owned())));
        Box::pin(async move { rows.await?.into_iter().map(decode_text).collect() })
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

fn decode_text(row: PgRow) -> Result<Row> {
    let values = (0..row.len()).map(|at| {
        let text: Option<String> = row.try_get_unchecked(at)?;
        Ok(text.map_or(Value::Null, Value::Text))
    });
    values.collect::<Result<_>>().map(Row::new)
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
        Box::pin(async move {
            // Through the pool, since its hooks may set the search path or the role.
            match self.acquire().await {
                Ok(connection) => Ok(Box::new(connection.detach()) as Box<dyn Sql>),
                Err(sqlx::Error::PoolTimedOut) => Err(cause_of_timeout(self).await),
                Err(error) => Err(error.into()),
            }
        })
    }
}

/// The pool retries a refused connection until its timeout, and then forgets the cause.
async fn cause_of_timeout(pool: &PgPool) -> Error {
    let options = pool.connect_options();
    let cause = match timeout(PROBE_TIMEOUT, PgConnection::connect_with(&options)).await {
        Ok(Ok(connection)) => {
            _ = timeout(PROBE_TIMEOUT, connection.close()).await;
            return sqlx::Error::PoolTimedOut.into();
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => "it does not answer".to_owned(),
    };
    let (host, port) = (options.get_host(), options.get_port());
    Error::database(format!("no connection to {host}:{port}: {cause}"))
}
