//! The one error type of this crate.

use std::fmt;

/// The result of a call of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The category of an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A URL or a setting is wrong.
    Invalid,
    /// Going on would lose records or mix up two histories, or the bucket does not exist.
    Refused,
    /// There are no credentials for the store, or it refuses them.
    Denied,
    /// The store has failed or not answered. A later attempt can succeed.
    Unavailable,
    /// An object or the archive does not exist.
    Missing,
    /// An object fails its checks, or is too large.
    Damaged,
    /// A later release has written the object.
    Newer,
    /// A call to the cluster has failed: see [`Error::cluster`].
    Cluster,
}

/// What has failed. Its text names the object or the partition.
#[derive(Clone)]
pub struct Error {
    kind: ErrorKind,
    message: String,
    cluster: Option<qute_client::Error>,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            cluster: None,
        }
    }

    /// Its category.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The client's error, for [`ErrorKind::Cluster`].
    #[must_use]
    pub fn cluster(&self) -> Option<&qute_client::Error> {
        self.cluster.as_ref()
    }

    /// Whether an object is missing or cannot be decoded, while the store works.
    #[doc(hidden)]
    #[must_use]
    pub fn is_of_object(&self) -> bool {
        matches!(
            self.kind,
            ErrorKind::Missing | ErrorKind::Damaged | ErrorKind::Newer
        )
    }

    /// Whether the same call can succeed later.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        self.kind == ErrorKind::Unavailable || self.cluster().is_some_and(|it| it.is_retriable())
    }
}

impl From<qute_client::Error> for Error {
    fn from(error: qute_client::Error) -> Self {
        Self {
            kind: ErrorKind::Cluster,
            message: error.to_string(),
            cluster: Some(error),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Error {}
