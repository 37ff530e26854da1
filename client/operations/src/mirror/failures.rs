//! The topics that fail while the others are copied, and when each one is tried again.
//!
//! ```text
//!  copied --error--> suspended --after a pause--> on trial --no error for a while--> copied
//!                        ^--------------error--------'
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::RETRY_PAUSE;
use crate::error::Error;

const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
const TRIAL: Duration = Duration::from_secs(10);

struct Failure {
    error: Error,
    count: u32,
    is_suspended: bool,
    /// The end of the pause or of the trial.
    until: Instant,
}

/// By the name of the original.
#[derive(Default)]
pub(super) struct Failures(BTreeMap<String, Failure>);

impl Failures {
    /// Returns whether the error is news. Further errors of a suspended topic usually follow from its first one.
    pub(super) fn suspend(&mut self, topic: &str, error: &Error) -> bool {
        let earlier = self.0.get(topic);
        if earlier
            .is_some_and(|it| it.is_suspended && (error.is_retriable() || !it.error.is_retriable()))
        {
            return false;
        }
        let is_news = earlier.is_none_or(|it| it.error != *error);
        let count = earlier.map_or(0, |it| it.count);
        let pause = RETRY_PAUSE.saturating_mul(2_u32.saturating_pow(count));
        let failure = Failure {
            error: error.clone(),
            count: count.saturating_add(1),
            is_suspended: true,
            until: Instant::now() + pause.min(RETRY_PAUSE_MAX),
        };
        self.0.insert(topic.to_owned(), failure);
        is_news
    }

    pub(super) fn is_suspended(&self, topic: &str) -> bool {
        self.0.get(topic).is_some_and(|it| it.is_suspended)
    }

    /// It is suspended or on trial.
    pub(super) fn has_failed(&self, topic: &str) -> bool {
        self.0.contains_key(topic)
    }

    pub(super) fn has_failed_again(&self, topic: &str) -> bool {
        self.0.get(topic).is_some_and(|it| it.count > 1)
    }

    /// The topics whose pause or trial is over.
    pub(super) fn due(&self) -> Vec<String> {
        let now = Instant::now();
        let due = self.0.iter().filter(|(_, it)| it.until <= now);
        due.map(|(topic, _)| topic.clone()).collect()
    }

    pub(super) fn begin_trial(&mut self, topic: &str) {
        if let Some(failure) = self.0.get_mut(topic) {
            failure.is_suspended = false;
            failure.until = Instant::now() + TRIAL;
        }
    }

    pub(super) fn begin_all_trials(&mut self) {
        for topic in self.errors().keys() {
            self.begin_trial(topic);
        }
    }

    pub(super) fn end_all_trials(&mut self) {
        self.0.retain(|_, it| it.is_suspended);
    }

    pub(super) fn forget(&mut self, topic: &str) {
        self.0.remove(topic);
    }

    pub(super) fn errors(&self) -> BTreeMap<String, Error> {
        self.0
            .iter()
            .map(|(topic, it)| (topic.clone(), it.error.clone()))
            .collect()
    }

    /// The errors of the suspended topics. Those that do not pass by themselves come first.
    pub(super) fn causes(&self) -> Vec<Error> {
        let suspended = self.0.values().filter(|it| it.is_suspended);
        let mut causes = Vec::from_iter(suspended.map(|it| it.error.clone()));
        causes.sort_by_key(Error::is_retriable);
        causes
    }
}
