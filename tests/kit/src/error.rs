//! What can go wrong in the kit itself.

use std::io;

/// Why the kit could not do what a test asked for.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No port or no directory.
    #[error("{what}: {source}")]
    Io {
        /// What was tried.
        what: &'static str,
        /// The OS error.
        source: io::Error,
    },
    /// A broker did not start.
    #[error("broker {broker} did not start: {source}")]
    Start {
        /// Its index in the cluster.
        broker: usize,
        /// Why.
        source: qute_broker::StartError,
    },
    /// The test named a broker that does not exist, or asked a killed one.
    #[error("broker {broker} {problem}")]
    NoBroker {
        /// Its index in the cluster.
        broker: usize,
        /// The problem.
        problem: &'static str,
    },
    /// A wait timed out.
    #[error("waited {waited_ms} ms for {what}: timeout")]
    Timeout {
        /// What was waited for.
        what: String,
        /// How long.
        waited_ms: u128,
    },
    /// The client failed.
    #[error(transparent)]
    Client(#[from] qute_client::Error),
}

impl Error {
    pub(crate) fn io(what: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { what, source }
    }
}
