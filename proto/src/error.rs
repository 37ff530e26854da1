//! Constructors of [`v1::Error`].

use crate::v1;

impl v1::Error {
    /// An error with a code and a human-readable message: what happened, where, and what to
    /// do next.
    #[must_use]
    pub fn new(code: v1::ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code: code.into(),
            message: message.into(),
            ..Self::default()
        }
    }
}
