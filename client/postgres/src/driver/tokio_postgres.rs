//! The driver tokio-postgres.

use std::error::Error as _;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, SimpleQueryMessage, Socket};

use super::{Connect, Database, Parameter, Row, Sql, Transaction, Value, unexpected_column};
use crate::error::{Error, Result, SqlState};

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Self {
        match (error.as_db_error(), error.source()) {
            (Some(refusal), _) => Self::Database {
                code: Some(SqlState(refusal.code().code().into())),
                message: refusal.message().into(),
            },
            (None, Some(cause)) => Self::database(format!("{error}: {cause}")),
            (None, None) => Self::database(error.to_string()),
        }
    }
}

impl Transaction for tokio_postgres::Transaction<'_> {}

impl Sql for tokio_postgres::Transaction<'_> {
    fn query<'a>(
        &'a mut self,
        statement: &'static str,
        parameters: &'a [Parameter<'a>],
    ) -> BoxFuture<'a, Result<Vec<Row>>> {
        Box::pin(query(self.client(), statement, parameters))
    }

    fn script_rows<'a>(&'a mut self, statements: &'a str) -> BoxFuture<'a, Result<Vec<Row>>> {
        Box::pin(script(self.client(), statements))
    }
}

async fn query(client: &Client, statement: &str, parameters: &[Parameter<'_>]) -> Result<Vec<Row>> {
    let typed = Vec::from_iter(parameters.iter().map(typed));
    let rows = client.query_typed(statement, &typed).await?;
    rows.iter().map(decode).collect()
}

async fn script(client: &Client, statements: &str) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for message in client.simple_query(statements).await? {
        if let SimpleQueryMessage::Row(row) = message {
            let value = |at| {
                Ok(row
                    .try_get(at)?
                    .map_or(Value::Null, |it| Value::Text(it.into())))
            };
            let values = (0..row.len()).map(value);
            rows.push(Row::new(values.collect::<Result<_>>()?));
        }
    }
    Ok(rows)
}

fn typed<'a>(parameter: &'a Parameter<'_>) -> (&'a (dyn ToSql + Sync), Type) {
    match parameter {
        Parameter::Int(value) => (value, Type::INT8),
        Parameter::Text(value) => (value, Type::TEXT),
        Parameter::Bytes(value) => (value, Type::BYTEA),
        Parameter::Ints(value) => (value, Type::INT8_ARRAY),
        Parameter::Texts(value) => (value, Type::TEXT_ARRAY),
        Parameter::ByteStrings(value) => (value, Type::BYTEA_ARRAY),
    }
}

fn decode(row: &tokio_postgres::Row) -> Result<Row> {
    let values = row.columns().iter().enumerate().map(|(at, column)| {
        let value = match *column.type_() {
            Type::BOOL => row.try_get::<_, Option<_>>(at)?.map(Value::Bool),
            Type::INT8 => row.try_get::<_, Option<_>>(at)?.map(Value::Int),
            Type::TEXT => row.try_get::<_, Option<_>>(at)?.map(Value::Text),
            Type::BYTEA => row
                .try_get::<_, Option<Vec<u8>>>(at)?
                .map(|bytes| Value::Bytes(bytes.into())),
            Type::BYTEA_ARRAY => row.try_get::<_, Option<_>>(at)?.map(Value::ByteStrings),
            Type::VOID => None,
            _ => return Err(unexpected_column()),
        };
        Ok(value.unwrap_or(Value::Null))
    });
    values.collect::<Result<_>>().map(Row::new)
}

/// A client with the task that drives its connection. Dropping it closes the socket, even if the server is silent.
pub(crate) struct Connection {
    pub(crate) client: Client,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Sql for Connection {
    fn query<'a>(
        &'a mut self,
        statement: &'static str,
        parameters: &'a [Parameter<'a>],
    ) -> BoxFuture<'a, Result<Vec<Row>>> {
        Box::pin(query(&self.client, statement, parameters))
    }

    fn script_rows<'a>(&'a mut self, statements: &'a str) -> BoxFuture<'a, Result<Vec<Row>>> {
        Box::pin(script(&self.client, statements))
    }
}

/// Opens connections with tokio-postgres, which has no pool of its own.
///
/// ```
/// # fn example() -> Result<(), tokio_postgres::Error> {
/// let database = qute_postgres::Connector::new("host=localhost user=shop".parse()?, tokio_postgres::NoTls);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Connector(Arc<dyn Fn() -> BoxFuture<'static, Result<Connection>> + Send + Sync>);

impl Connector {
    /// Connects as `config.connect(tls)` does.
    pub fn new<T>(config: Config, tls: T) -> Self
    where
        T: MakeTlsConnect<Socket> + Clone + Send + Sync + 'static,
        T::Stream: Send,
        T::TlsConnect: Send,
        <T::TlsConnect as TlsConnect<Socket>>::Future: Send,
    {
        Self(Arc::new(move || {
            let (config, tls) = (config.clone(), tls.clone());
            Box::pin(async move {
                let (client, connection) = config.connect(tls).await?;
                // The client's calls report a failure.
                let task = qute_env::task::spawn(async move { drop(connection.await) });
                Ok(Connection { client, task })
            })
        }))
    }

    pub(crate) fn connection(&self) -> BoxFuture<'static, Result<Connection>> {
        (self.0)()
    }
}

impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

impl Database for Connector {}

impl Connect for Connector {
    fn open(&self) -> BoxFuture<'_, Result<Box<dyn Sql>>> {
        Box::pin(async move { Ok(Box::new(self.connection().await?) as Box<dyn Sql>) })
    }
}
