//! Gives the keep-alive more time on slow links.
//!
//! A ping and its answer wait behind the batches that are on their way. On a slow link they miss the timeout, and each new
//! connection would fail at the same batch. So the next connections to a broker get [`SLOW_TIMEOUT`] when the keep-alive has closed
//!
//! - a connection on which data were still arriving, or
//! - two connections in a row that had sent much. A sender cannot see its data arrive, so one may only have met an outage.
//!
//! Each lane has its own verdict, so the connection that watches the metadata still notices a frozen broker within seconds.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use qute_env::collections::HashMap;
use tokio::time::Instant;

use super::{Address, Lane};
use crate::env;

const SLOW_TIMEOUT: Duration = Duration::from_secs(60);
/// A verdict holds for the connections that are made within this time, as long as they live.
const VERDICT_LASTS: Duration = Duration::from_secs(10);
/// A connection that has lived so long does not confirm the suspicion against the one before it.
const PROVEN_AFTER: Duration = Duration::from_secs(60);
/// More than pings have, and less than the smallest full TCP segment.
const DATA_BYTES_MIN: usize = 512;
/// Less holds no ping up for long.
const SENT_BYTES_MIN: usize = 32 << 10;
/// A connection that has sent so much does not confirm a suspicion either. It is more than a socket's buffer holds.
const PROVEN_BYTES: usize = 16 << 20;
/// On a slow link, data can pause this long: TLS delivers only whole records, and lost packets are sent again late.
const SLOW_PAUSE_MAX: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, PartialEq)]
enum Verdict {
    Suspect,
    Slow,
}

/// Each with its end.
type Verdicts = HashMap<(Address, Lane), (Verdict, Instant)>;

/// The verdicts of one client.
#[derive(Clone, Default)]
pub(super) struct SlowLinks(Arc<Mutex<Verdicts>>);

impl SlowLinks {
    /// For a new connection. `timeout` is the configured one of the keep-alive.
    pub(super) fn open(&self, address: &Address, lane: Lane, timeout: Duration) -> Link {
        let now = env::now();
        let mut verdicts = self.0.lock();
        verdicts.retain(|_, (_, until)| now < *until);
        let key = (Arc::clone(address), lane);
        Link {
            all: self.clone(),
            verdict: verdicts.get(&key).map(|(verdict, _)| *verdict),
            key,
            timeout,
            opened_at: now,
            received_at: Mutex::default(),
            sent_bytes: AtomicUsize::new(0),
        }
    }
}

/// What one connection shows of its link.
pub(crate) struct Link {
    all: SlowLinks,
    key: (Address, Lane),
    timeout: Duration,
    /// The one that held when it was opened.
    verdict: Option<Verdict>,
    opened_at: Instant,
    received_at: Mutex<Option<Instant>>,
    sent_bytes: AtomicUsize,
}

impl Link {
    pub(super) fn is_slow(&self) -> bool {
        self.verdict == Some(Verdict::Slow)
    }

    pub(super) fn keep_alive_timeout(&self) -> Duration {
        match self.is_slow() {
            true => self.timeout.max(SLOW_TIMEOUT),
            false => self.timeout,
        }
    }

    /// Whether data are arriving, behind which an answer may wait.
    pub(crate) fn is_receiving(&self) -> bool {
        let received_at = *self.received_at.lock();
        let pause_max = match self.is_slow() {
            true => self.timeout.max(SLOW_PAUSE_MAX),
            false => self.timeout,
        };
        received_at.is_some_and(|at| env::now() - at < pause_max)
    }

    pub(super) fn received(&self, bytes: usize) {
        if bytes >= DATA_BYTES_MIN {
            *self.received_at.lock() = Some(env::now());
        }
    }

    pub(super) fn sent(&self, bytes: usize) {
        if bytes >= DATA_BYTES_MIN {
            self.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// The keep-alive has closed the connection.
    pub(super) fn timed_out(&self) {
        let now = env::now();
        let age = now - self.opened_at;
        let sent_bytes = self.sent_bytes.load(Ordering::Relaxed);
        let has_sent = sent_bytes >= SENT_BYTES_MIN;
        let is_second = self.verdict.is_some() && age < PROVEN_AFTER && sent_bytes < PROVEN_BYTES;
        let verdict = if age < self.timeout {
            // A dial that was given up.
            return;
        } else if self.is_receiving() || (has_sent && is_second) {
            Verdict::Slow
        } else if has_sent {
            Verdict::Suspect
        } else {
            return;
        };
        let mut verdicts = self.all.0.lock();
        verdicts.insert(self.key.clone(), (verdict, now + VERDICT_LASTS));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(2);

    fn open(links: &SlowLinks) -> Link {
        links.open(&"a:1".into(), Lane::Produce, TIMEOUT)
    }

    async fn time_out_sending(links: &SlowLinks, after: Duration) {
        let link = open(links);
        link.sent(SENT_BYTES_MIN);
        sleep(after).await;
        link.timed_out();
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_while_data_arrive_makes_that_link_slow_for_a_while() {
        let links = SlowLinks::default();
        let link = open(&links);
        sleep(2 * TIMEOUT).await;
        link.received(DATA_BYTES_MIN);
        link.timed_out();
        assert_eq!(open(&links).keep_alive_timeout(), SLOW_TIMEOUT);
        assert!(!links.open(&"b:1".into(), Lane::Produce, TIMEOUT).is_slow());
        assert!(!links.open(&"a:1".into(), Lane::Control, TIMEOUT).is_slow());
        let slow = open(&links);
        slow.received(DATA_BYTES_MIN);
        sleep(VERDICT_LASTS).await;
        assert!(slow.is_receiving());
        assert_eq!(open(&links).keep_alive_timeout(), TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn broker_that_falls_silent_or_only_pings_has_no_slow_link() {
        let links = SlowLinks::default();
        for _ in 0..3 {
            let link = open(&links);
            link.received(1 << 20);
            sleep(2 * TIMEOUT).await;
            link.received(17);
            link.timed_out();
            assert!(!open(&links).is_slow());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn two_outages_of_a_fast_sender_make_no_slow_link() {
        let links = SlowLinks::default();
        time_out_sending(&links, 2 * TIMEOUT).await;
        let link = open(&links);
        link.sent(PROVEN_BYTES);
        sleep(2 * TIMEOUT).await;
        link.timed_out();
        assert!(!open(&links).is_slow());
    }

    #[tokio::test(start_paused = true)]
    async fn sender_needs_two_timeouts_in_a_row() {
        let links = SlowLinks::default();
        time_out_sending(&links, 2 * TIMEOUT).await;
        assert!(!open(&links).is_slow());
        time_out_sending(&links, PROVEN_AFTER).await;
        assert!(!open(&links).is_slow());
        time_out_sending(&links, 2 * TIMEOUT).await;
        assert!(open(&links).is_slow());
    }
}
