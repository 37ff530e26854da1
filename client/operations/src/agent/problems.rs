//! The agent's failures as warnings. Each is retried for ever, and must not fill the log.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use qute_client::raw;
use tokio::time::Instant;

use crate::error::{Error, failure};
use crate::observer::Observer;
use crate::text::settings::reworded;

/// The pause between two warnings about one subject, if their texts differ and if they do not.
const CHANGE_AFTER: Duration = Duration::from_secs(60);
const REPEAT_AFTER: Duration = Duration::from_secs(3600);

/// One attempt at a task.
pub(super) type Attempt<'a> = LocalBoxFuture<'a, Result<(), Error>>;

pub(super) struct Problems<'a> {
    observer: &'a dyn Observer,
    /// The last warning about each subject.
    said: RefCell<BTreeMap<String, (String, Instant)>>,
}

impl<'a> Problems<'a> {
    pub(super) fn new(observer: &'a dyn Observer) -> Self {
        let said = RefCell::default();
        Self { observer, said }
    }

    pub(super) fn failed(&self, subject: &str, error: &Error) {
        self.warn(subject, &described(error));
    }

    pub(super) fn warn(&self, subject: &str, text: &str) {
        let mut said = self.said.borrow_mut();
        let is_due = said
            .get(subject)
            .is_none_or(|(last, at)| match last == text {
                true => at.elapsed() >= REPEAT_AFTER,
                false => at.elapsed() >= CHANGE_AFTER,
            });
        if is_due {
            // Subjects such as deleted topics are never solved.
            said.retain(|_, (_, at)| at.elapsed() < 2 * REPEAT_AFTER);
            said.insert(subject.to_owned(), (text.to_owned(), Instant::now()));
            self.observer.warn(format_args!("{subject}: {text}"));
        }
    }

    pub(super) fn solved(&self, subject: &str) {
        if self.said.borrow_mut().remove(subject).is_some() {
            self.observer.inform(format_args!("{subject}: works again"));
        }
    }
}

/// The message with its hint.
pub(super) fn described(error: &Error) -> String {
    match &error.hint {
        Some(hint) => reworded(&format!("{error}; {hint}")),
        None => reworded(&error.message),
    }
}

pub(super) fn of_cluster(error: qute_client::Error) -> Error {
    match raw::code(&error) {
        raw::Code::Denied => {
            failure(&error).hint("`qute acl grant-agent PRINCIPAL` gives an agent its rights")
        }
        _ => failure(&error),
    }
}

/// Turns a panic into an error. The next attempt begins with new state.
pub(super) async fn caught(attempt: Attempt<'_>) -> Result<(), Error> {
    let ended = AssertUnwindSafe(attempt).catch_unwind().await;
    ended.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied());
        let text = text.unwrap_or("no message");
        Err(Error::failed(format!("the task has panicked: {text}")))
    })
}
