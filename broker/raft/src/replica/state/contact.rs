//! Remembers when a replica last heard from its leader, and whether it has given that leader up.
//!
//! openraft continues to name a leader that has been silent for long. An answered append costs one
//! atomic store.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::catch_up::CatchUp;
use crate::peer::millis;

/// A leader that is silent for longer does not lead any more, even if its broker is alive. It sends each group a heartbeat
/// every 20 seconds (`groups/driver.rs`).
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(45);
/// A leader sends a heartbeat at once to a replica that has just been opened, or whose broker has just connected.
const FIRST_CONTACT_MAX: Duration = Duration::from_secs(3);

/// What this replica knows of the leader that it follows.
pub(crate) struct Contact {
    opened: Instant,
    pub(crate) catch_up: Mutex<CatchUp>,
    /// Milliseconds from `opened`, plus one; 0 before the first message.
    heard: AtomicU64,
    /// The same, for the moment at which this replica has given its leader up.
    given_up: AtomicU64,
    /// Notified when a leader is given up that had been heard since the last one was.
    pub(crate) leader_lost: Notify,
    /// This replica is trying to get a new leader elected.
    pub(crate) is_campaigning: AtomicBool,
    /// Has its campaign skip the pauses before the next election.
    pub(crate) stand_now: Notify,
}

impl Contact {
    pub(crate) fn new(is_reopened: bool) -> Self {
        Self {
            opened: Instant::now(),
            catch_up: Mutex::new(CatchUp::new(is_reopened.then(Instant::now))),
            heard: AtomicU64::new(0),
            given_up: AtomicU64::new(0),
            leader_lost: Notify::new(),
            is_campaigning: AtomicBool::new(false),
            stand_now: Notify::new(),
        }
    }

    fn now(&self) -> u64 {
        millis(self.opened.elapsed()) + 1
    }

    /// Notes that a leader was heard now.
    pub(crate) fn heard(&self) {
        // Relaxed, because no other memory depends on it.
        self.heard.fetch_max(self.now(), Ordering::Relaxed);
    }

    /// Notes that the present leader has failed. Only a later message shows that there is one.
    pub(crate) fn give_up(&self) {
        let later = self.now() + 1;
        let before = self.given_up.fetch_max(later, Ordering::Relaxed);
        if self.heard.load(Ordering::Relaxed) >= before {
            self.leader_lost.notify_waiters();
        }
    }

    /// The time since the last message; `None` if there was none since this replica was opened.
    pub(crate) fn silence(&self) -> Option<Duration> {
        let heard = self.heard.load(Ordering::Relaxed).checked_sub(1)?;
        let heard = Duration::from_millis(heard);
        Some(self.opened.elapsed().saturating_sub(heard))
    }

    /// The time since the last message, or since this replica was opened.
    pub(crate) fn silence_since_opened(&self) -> Duration {
        self.silence().unwrap_or_else(|| self.opened.elapsed())
    }

    /// Whether the leader may still be there, as far as its messages show.
    pub(crate) fn has_leader(&self) -> bool {
        let is_recent = match self.silence() {
            Some(silence) => silence < SILENCE_MAX,
            None => self.opened.elapsed() < FIRST_CONTACT_MAX,
        };
        is_recent && self.heard.load(Ordering::Relaxed) >= self.given_up.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silence_is_counted_from_the_last_message() {
        let contact = Contact::new(false);
        tokio::time::advance(Duration::from_millis(10)).await;
        assert_eq!(contact.silence(), None);
        contact.heard();
        tokio::time::advance(Duration::from_millis(250)).await;
        assert_eq!(contact.silence(), Some(Duration::from_millis(250)));
    }

    #[tokio::test(start_paused = true)]
    async fn leader_is_gone_once_it_is_given_up_or_silent_for_long() {
        let contact = Contact::new(false);
        assert!(contact.has_leader());
        tokio::time::advance(FIRST_CONTACT_MAX).await;
        assert!(!contact.has_leader(), "it has never been heard");
        contact.heard();
        assert!(contact.has_leader());
        contact.give_up();
        assert!(!contact.has_leader());
        tokio::time::advance(Duration::from_millis(5)).await;
        contact.heard();
        assert!(contact.has_leader());
        tokio::time::advance(SILENCE_MAX).await;
        assert!(!contact.has_leader());
    }
}
