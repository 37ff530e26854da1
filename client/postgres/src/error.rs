//! The error of this crate.

/// The result of this crate's calls.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a call has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// PostgreSQL has refused a statement, or has not answered.
    #[error("PostgreSQL: {message}")]
    #[non_exhaustive]
    Database {
        /// It is a cause, because `anyhow` hides the type of the error that it wraps.
        #[source]
        #[doc(hidden)]
        code: Option<SqlState>,
        /// What the server or the driver has said, with its causes.
        message: String,
    },
    /// A table or a right is missing, or a table has another layout. The text names the remedy.
    #[error("{0}")]
    Setup(String),
    /// A call of Qute has failed.
    #[error(transparent)]
    Qute(#[from] qute_client::Error),
}

/// The code with which the server has answered.
#[derive(Debug, thiserror::Error)]
#[error("SQLSTATE {0}")]
pub struct SqlState(pub(crate) String);

impl Error {
    /// The SQLSTATE, if PostgreSQL has answered with one.
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Database { code, .. } => code.as_ref().map(|code| code.0.as_str()),
            _ => None,
        }
    }

    /// A failure for which the server has given no SQLSTATE.
    pub(crate) fn database(message: impl Into<String>) -> Self {
        Self::Database {
            code: None,
            message: message.into(),
        }
    }
}
