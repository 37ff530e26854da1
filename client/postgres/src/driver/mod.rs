//! All that differs between the drivers. The rest of the crate runs its statements through [`Sql`].

#[cfg(feature = "sqlx")]
mod sqlx;
#[cfg(feature = "tokio-postgres")]
pub(crate) mod tokio_postgres;

use std::str::FromStr;

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::error::{Error, Result};

/// An open transaction: `sqlx::Transaction` or `tokio_postgres::Transaction`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an open transaction",
    note = "begin one, and pass `&mut transaction`; with deadpool, pass `&mut *transaction`",
    note = "qute-postgres needs its feature `sqlx` or `tokio-postgres`, and the same version of that driver"
)]
pub trait Transaction: Sql {}

/// Where connections come from: `sqlx::PgPool`, or a `Connector` for tokio-postgres.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot open connections to PostgreSQL",
    note = "pass a `sqlx::PgPool` (feature `sqlx`) or a `qute_postgres::Connector` (feature `tokio-postgres`)"
)]
pub trait Database: Connect {}

/// Runs statements. Other crates cannot name it, which seals [`Transaction`].
pub trait Sql: Send {
    /// Runs one statement. Its columns have to be of the types of [`Value`].
    fn query<'a>(
        &'a mut self,
        statement: &'static str,
        parameters: &'a [Parameter<'a>],
    ) -> BoxFuture<'a, Result<Vec<Row>>>;

    /// Runs several statements without parameters in one round trip, and returns the rows of all. Each column is text or null.
    ///
    /// Outside of a transaction, only this is safe behind a pooler: sqlx prepares a query in a round trip of its own.
    fn script_rows<'a>(&'a mut self, statements: &'a str) -> BoxFuture<'a, Result<Vec<Row>>>;

    /// As [`Self::script_rows`], without the rows.
    fn script<'a>(&'a mut self, statements: &'a str) -> BoxFuture<'a, Result<()>> {
        let rows = self.script_rows(statements);
        Box::pin(async move { rows.await.map(drop) })
    }
}

/// Opens connections. Other crates cannot name it, which seals [`Database`].
pub trait Connect: Send + Sync + 'static {
    /// A connection that belongs to no pool, and closes when it is dropped. It keeps no prepared statements.
    fn open(&self) -> BoxFuture<'_, Result<Box<dyn Sql>>>;
}

/// A parameter of a statement.
#[derive(Debug, Clone, Copy)]
pub enum Parameter<'a> {
    /// `bigint`
    Int(Option<i64>),
    /// `text`
    Text(&'a str),
    /// `bytea`
    Bytes(Option<&'a [u8]>),
    /// `bigint[]`
    Ints(&'a [i64]),
    /// `text[]`
    Texts(&'a [&'a str]),
    /// `bytea[]`
    ByteStrings(&'a [Option<&'a [u8]>]),
}

/// A column of a result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    Null,
    /// `boolean`
    Bool(bool),
    /// `bigint`; cast smaller integers to it.
    Int(i64),
    /// `text`
    Text(String),
    /// `bytea`
    Bytes(Bytes),
    /// `bytea[]`
    ByteStrings(Vec<Option<Vec<u8>>>),
}

/// A row of a result, whose columns are taken from left to right.
#[derive(Debug)]
pub struct Row(std::vec::IntoIter<Value>);

impl Row {
    fn new(values: Vec<Value>) -> Self {
        Self(values.into_iter())
    }

    /// The next column.
    pub(crate) fn take<T: FromValue>(&mut self) -> Result<T> {
        let value = self.0.next().and_then(T::from_value);
        value.ok_or_else(unexpected_column)
    }

    /// The next column of a script's row, which can be null.
    pub(crate) fn optional<T: FromStr>(&mut self) -> Result<Option<T>> {
        let parsed = self.take::<Option<String>>()?.map(|text| text.parse());
        parsed.transpose().map_err(|_| unexpected_column())
    }

    /// The next column of a script's row.
    pub(crate) fn number<T: FromStr>(&mut self) -> Result<T> {
        self.optional()?.ok_or_else(unexpected_column)
    }
}

/// The text as a constant in a script, whatever the server's encoding and settings are. A character other than printable ASCII
/// is replaced by the text of its escape sequence.
pub(crate) fn literal(text: &str) -> String {
    let mut quoted = String::from("E'");
    for character in text.chars() {
        match character {
            '\'' | '\\' => quoted.extend([character; 2]),
            ' '..='~' => quoted.push(character),
            _ => quoted.extend(std::iter::once('\\').chain(character.escape_unicode())),
        }
    }
    quoted + "'"
}

pub(crate) fn unexpected_column() -> Error {
    Error::Setup("a column of Qute's tables has another type than their layout says".into())
}

/// A type that a column can be read as.
pub(crate) trait FromValue: Sized {
    fn from_value(value: Value) -> Option<Self>;
}

macro_rules! from_value {
    ($($variant:ident($type:ty)),*) => {$(
        impl FromValue for $type {
            fn from_value(value: Value) -> Option<Self> {
                match value {
                    Value::$variant(value) => Some(value),
                    _ => None,
                }
            }
        }
    )*};
}

from_value!(
    Bool(bool),
    Int(i64),
    Text(String),
    Bytes(Bytes),
    ByteStrings(Vec<Option<Vec<u8>>>)
);

impl<T: FromValue> FromValue for Option<T> {
    fn from_value(value: Value) -> Option<Self> {
        match value {
            Value::Null => Some(None),
            value => T::from_value(value).map(Some),
        }
    }
}
