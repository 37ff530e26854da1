//! How handlers are called, and what follows a failure. Pure.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::schedule::Attempts;
use crate::env;
use crate::net::Backoff;
use crate::record::Name;
use crate::retry::Retry;

/// A late handler needs some time to be cancelled or examined, however short `stop_timeout` is.
const GRACE_MIN: Duration = Duration::from_secs(1);

/// How [`crate::Consumer::run`] calls its handler.
#[derive(Debug, Clone)]
pub struct RunPolicy {
    pub(super) concurrency: usize,
    pub(super) order_by: OrderBy,
    retry_for: Duration,
    pub(super) attempts_max: u32,
    pub(super) keeps_going: bool,
    backoff: (Duration, Duration),
    pub(super) attempt_timeout: Duration,
    pub(super) stop_timeout: Duration,
    pub(super) dead_letters: Option<Arc<str>>,
    pub(super) crashes_max: u32,
    pub(super) cancels_when_lost: bool,
    pub(super) delays_close: bool,
    pub(super) late_handlers: Option<Arc<AssertUnwindSafe<watch::Receiver<usize>>>>,
    /// Between two starts, under a rate limit.
    pub(super) interval: Option<Duration>,
}

/// Which records are handled one after the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OrderBy {
    /// Those with the same key. A record without a key waits for no other.
    Key,
    /// Those of the same partition. A handler needs this if it stores offsets and skips the records below them,
    /// which is right only if a partition's records finish in order. `run_in_transaction` works with any order: see
    /// "Handlers in a transaction" in docs/POSTGRES.md.
    Partition,
    /// No order.
    None,
}

/// The totals of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RunReport {
    /// Records whose handler succeeded.
    pub handled: u64,
    /// Attempts that failed.
    pub failed_attempts: u64,
    /// Records that became dead letters.
    pub dead_lettered: u64,
    /// Jobs of a queue that wait for an operator now. See [`RunPolicy::keep_going`].
    pub parked: u64,
    /// Handlers that were cut off by a stop or a lost claim, or have released their records. These are redelivered.
    pub interrupted: u64,
    /// Offsets that were passed over, because their records were deleted. In a queue, some of them can have been done.
    /// A recreated partition counts as one, because the number of its lost records is unknown.
    pub skipped: u64,
    /// Why the run has ended.
    pub end: RunEnd,
}

/// Why a run has ended without an error.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum RunEnd {
    /// Its `stop` future has ended, or its consumer or client was closed.
    #[default]
    Stopped,
    /// Everything up to the end that was set is handled.
    EndReached,
}

impl Default for RunPolicy {
    fn default() -> Self {
        Self {
            concurrency: 16,
            order_by: OrderBy::Key,
            retry_for: Duration::from_secs(3600),
            backoff: (Duration::from_millis(100), Duration::from_secs(10)),
            attempt_timeout: Duration::from_secs(5 * 60),
            stop_timeout: Duration::from_secs(30),
            dead_letters: None,
            crashes_max: 3,
            attempts_max: u32::MAX,
            keeps_going: false,
            cancels_when_lost: false,
            delays_close: true,
            late_handlers: None,
            interval: None,
        }
    }
}

impl RunPolicy {
    /// Limits how many handlers run at the same time. The default is 16, and the least is one. A record that waits for
    /// its next attempt does not count. While other records wait, retries get half of the handlers and of their time at most.
    #[must_use]
    pub fn concurrency(mut self, handlers: usize) -> Self {
        self.concurrency = handlers.max(1);
        self
    }

    /// Chooses which records wait for each other. The default is [`OrderBy::Key`]. A queue has no order.
    #[must_use]
    pub fn order_by(mut self, order: OrderBy) -> Self {
        self.order_by = order;
        self
    }

    /// Limits how long a record is retried before it fails permanently. The default is an hour, because only its own key
    /// waits. With zero, each record has one attempt. Time in which the run only releases the record does not count.
    #[must_use]
    pub fn retry_for(mut self, limit: Duration) -> Self {
        self.retry_for = env::capped(limit);
        self
    }

    /// A record fails permanently once this attempt or a later one has failed, also by [`crate::Failure::retry_after`], or when
    /// [`Self::retry_for`] ends before. By default there is no limit. A queue counts the attempts of all its workers; in a group, each
    /// member counts anew.
    #[doc(alias = "max_deliver", alias = "max_retries")]
    #[must_use]
    pub fn attempts_max(mut self, attempts: u32) -> Self {
        self.attempts_max = attempts;
        self
    }

    /// In a queue, a job that can be neither done nor a dead letter is parked until an operator runs or cancels it. By default the
    /// run then ends with that job's error; with this setting it goes on, and also parks jobs while the dead-letter topic is
    /// unavailable. It has no effect in a group, or below feature level 4.
    #[doc(alias = "park")]
    #[must_use]
    pub fn keep_going(mut self, keeps_going: bool) -> Self {
        self.keeps_going = keeps_going;
        self
    }

    /// Sets the first and the longest back-off between attempts. The defaults are 100 ms and 10 s. The back-off doubles,
    /// with jitter, so that records that failed together are not retried together.
    #[must_use]
    pub fn backoff(mut self, first: Duration, longest: Duration) -> Self {
        self.backoff = (env::capped(first), env::capped(longest));
        self
    }

    /// Limits each attempt; one that takes longer has failed, and its future is dropped. The default is 5 min. A
    /// [blocking handler](crate::Consumer::run_blocking) goes on, and keeps its key meanwhile.
    #[must_use]
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt_timeout = timeout;
        self
    }

    /// Limits how long handlers may continue when the run stops. The default is 30 s. Then their futures are dropped, and
    /// their records are redelivered.
    #[must_use]
    pub fn stop_timeout(mut self, timeout: Duration) -> Self {
        self.stop_timeout = timeout;
        self
    }

    /// Writes permanently failed records to this topic, with the headers of a [`crate::DeadLetter`]. The run fails at its
    /// start if the topic does not exist. Without this setting, such a record ends the run.
    ///
    /// A record is acknowledged once its dead letter is stored, and its key waits until then. A crash in between can write
    /// a dead letter twice; [`crate::DeadLetterOrigin`] identifies duplicates.
    #[doc(alias = "dlq", alias = "dead_letter_queue")]
    #[must_use]
    pub fn dead_letters(mut self, topic: impl Name) -> Self {
        self.dead_letters = Some(topic.into_name());
        self
    }

    /// In a queue, a record fails permanently once so many workers in a row have expired while they held it. No handler
    /// or interceptor sees it again. The default is 3, and the least is one.
    ///
    /// A crash counts for all records of its worker. So the last attempt runs alone, and only a crash in that one gives a
    /// record up. Below feature level 4, any crash does.
    #[doc(alias = "poison", alias = "max_receive_count")]
    #[must_use]
    pub fn crashes_max(mut self, crashes: u32) -> Self {
        self.crashes_max = crashes.max(1);
        self
    }

    /// Drops the future of a handler whose record goes to another member, for example after a lost session. By default
    /// the handler runs to its end, beside that of the other member.
    #[must_use]
    pub fn cancel_when_lost(mut self, cancels: bool) -> Self {
        self.cancels_when_lost = cancels;
        self
    }

    /// For handlers that go on after their future is dropped, as threads do: so many of them still occupy a slot.
    /// It stays for released programs. New ones return a `LateHandler`.
    #[doc(hidden)]
    #[must_use]
    pub fn late_handlers(mut self, count: watch::Receiver<usize>) -> Self {
        // The wrapper keeps the policy unwind-safe.
        self.late_handlers = Some(Arc::new(AssertUnwindSafe(count)));
        self
    }

    /// Whether [`crate::Client::close`] waits for the run. It cannot tell when a handler in another language is its caller.
    #[doc(hidden)]
    #[must_use]
    pub fn delay_close(mut self, delays: bool) -> Self {
        self.delays_close = delays;
        self
    }

    /// Starts at most so many attempts in each period, evenly spaced. The least is one, and by default there is no limit. It
    /// holds for this run alone; retries count, and a batch counts once.
    ///
    /// Waiting for a turn costs no attempt, and is no part of [`Self::attempt_timeout`]. A queue's worker takes a job only
    /// just before its turn, so other workers can have the rest.
    #[doc(alias = "throttle")]
    #[must_use]
    pub fn rate_limit(mut self, starts: u32, period: Duration) -> Self {
        self.interval = Some(env::capped(period / starts.max(1)));
        self
    }

    /// Returns how long a handler may be late before it is overdue.
    #[doc(hidden)]
    #[must_use]
    pub fn grace(&self) -> Duration {
        env::capped(self.stop_timeout).max(GRACE_MIN)
    }

    /// Returns the concurrency, the attempt timeout and the stop timeout.
    #[doc(hidden)]
    #[must_use]
    pub fn limits(&self) -> (usize, Duration, Duration) {
        (
            self.concurrency,
            env::capped(self.attempt_timeout),
            env::capped(self.stop_timeout),
        )
    }

    /// The attempts of a queue's record, which may all have been at other workers.
    pub(super) fn resumed(&self, count: u32, since: Option<Instant>) -> Attempts {
        let mut attempts = Attempts {
            count,
            since,
            ..Attempts::default()
        };
        // The back-off doubles, so it is at its limit by then.
        for _ in 1..count.min(64) {
            self.next_pause(&mut attempts, 1.0);
        }
        attempts
    }

    /// The pause before the next attempt. `None` if the record has failed for good. `draw` is between 0 and 1.
    pub(super) fn pause(
        &self,
        attempts: &mut Attempts,
        retry: Retry,
        now: Instant,
        draw: f64,
    ) -> Option<Duration> {
        match retry {
            Retry::Release => {
                attempts.count = attempts.count.saturating_sub(1);
                if let (Some(since), Some(due)) = (&mut attempts.since, &mut attempts.due) {
                    *since += now - std::mem::replace(due, now);
                }
                Some(Duration::ZERO)
            }
            Retry::Never => None,
            _ if attempts.count >= self.attempts_max => None,
            Retry::After(pause) => {
                // The program knows the reason, so this time does not count.
                (attempts.since, attempts.backoff) = (None, None);
                Some(pause)
            }
            Retry::Backoff => {
                let since = *attempts.since.get_or_insert(now);
                let left = self.retry_for.saturating_sub(now - since);
                let pause = self.next_pause(attempts, draw);
                // The last attempt comes when the limit ends.
                let pause = pause.min(left);
                attempts.due = Some(now + pause);
                (!left.is_zero()).then_some(pause)
            }
        }
    }

    pub(super) fn next_pause(&self, attempts: &mut Attempts, draw: f64) -> Duration {
        let (first, longest) = self.backoff;
        let backoff = &mut attempts.backoff;
        let backoff = backoff.get_or_insert_with(|| Backoff::between(first, longest));
        backoff.step_drawn(draw)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn pauses_grow_until_the_limit_ends() {
        let policy = RunPolicy::default().retry_for(60 * SECOND);
        let policy = policy.backoff(SECOND, 20 * SECOND);
        let (begin, mut attempts) = (env::now(), Attempts::default());
        let (mut now, mut pauses) = (begin, Vec::new());
        while let Some(pause) = policy.pause(&mut attempts, Retry::Backoff, now, 1.0) {
            pauses.push(pause.as_secs());
            now += pause;
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 20, 9]);
        assert_eq!(now - begin, 60 * SECOND);
    }

    #[test]
    fn pause_that_a_handler_chooses_begins_the_limit_again() {
        let policy = RunPolicy::default().retry_for(SECOND);
        let (begin, mut attempts) = (env::now(), Attempts::default());
        let mut pause = |retry, at| policy.pause(&mut attempts, retry, begin + at, 1.0);
        assert!(pause(Retry::Backoff, Duration::ZERO).is_some());
        let day = 86_400 * SECOND;
        assert_eq!(pause(Retry::After(day), 2 * SECOND), Some(day));
        assert!(pause(Retry::Backoff, day).is_some());
        assert_eq!(pause(Retry::Backoff, day + SECOND), None);
        assert_eq!(pause(Retry::Never, day), None);
    }

    #[test]
    fn record_without_retries_has_one_attempt() {
        let policy = RunPolicy::default().retry_for(Duration::ZERO);
        let pause = policy.pause(&mut Attempts::default(), Retry::Backoff, env::now(), 1.0);
        assert_eq!(pause, None);
    }
}
