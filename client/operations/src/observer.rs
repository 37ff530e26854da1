//! What an operation tells its caller while it runs.

use std::convert::Infallible;
use std::fmt;

use futures::future::BoxFuture;

/// A sentence for an operator. It can contain any characters that names from the network have.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notice {
    /// Something was done.
    Info(String),
    /// Something is worth knowing, and does no harm.
    Note(String),
    /// Records or work can be lost, repeated or held up.
    Warning(String),
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Info(text) => f.write_str(text),
            Self::Note(text) => write!(f, "note: {text}"),
            Self::Warning(text) => write!(f, "warning: {text}"),
        }
    }
}

/// Is called with the numbers of further records and of their bytes.
pub type RecordCounter = Box<dyn Fn(u64, u64) + Send + Sync>;

/// Is called in the operation's task, which waits for it. A closure that takes a [`Notice`] is an observer.
pub trait Observer: Sync {
    /// The operation goes on afterwards.
    fn notice(&self, notice: Notice);

    /// A step begins that can take long. The future is polled beside it, and dropped at its end.
    fn waiting(&self, _what: String) -> BoxFuture<'static, Infallible> {
        Box::pin(std::future::pending())
    }

    /// A step begins that moves so many records. The counter is dropped at its end.
    fn counting(&self, _what: String, _total: u64) -> RecordCounter {
        Box::new(|_, _| {})
    }
}

impl<F: Fn(Notice) + Sync> Observer for F {
    fn notice(&self, notice: Notice) {
        self(notice);
    }
}

impl dyn Observer + '_ {
    pub(crate) fn inform(&self, text: impl fmt::Display) {
        self.notice(Notice::Info(text.to_string()));
    }

    pub(crate) fn note(&self, text: impl fmt::Display) {
        self.notice(Notice::Note(text.to_string()));
    }

    pub(crate) fn warn(&self, text: impl fmt::Display) {
        self.notice(Notice::Warning(text.to_string()));
    }

    /// Runs a step that can take long.
    pub(crate) async fn during<T>(
        &self,
        what: impl Into<String>,
        step: impl Future<Output = T>,
    ) -> T {
        tokio::select! {
            biased;
            done = step => done,
            never = self.waiting(what.into()) => match never {},
        }
    }
}
