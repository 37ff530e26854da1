//! The gateway's memory, in budgets that are counted in bytes.
//!
//! There is no deadlock because the budgets of [`Memory`] have an order: a task waits for a budget only while it holds nothing of that
//! one or of a later one, except for what is released without its help. Waiters are served in turn, so large ones do not starve.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{sleep, timeout};

/// Stalled batches and connections give up what they can sooner than this.
const STARVED_AFTER: Duration = Duration::from_secs(8);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// The shares of `Limits::memory_bytes`.
pub(crate) struct Memory {
    /// The bytes of large requests.
    pub(crate) requests: Budget,
    /// The decoded form of requests with many elements, and their answers.
    pub(crate) decoded: Budget,
    /// Batches while they are decompressed, converted and appended.
    pub(crate) produce: Budget,
    /// The state of each partition that a connection reads. Like that of connections, it comes on top of the shares.
    pub(crate) cursors: Budget,
    /// Fetched batches, until a request takes them.
    pub(crate) fetch_buffers: Budget,
    /// The part of `fetch_buffers` that stalled reads may keep while others wait.
    pub(crate) stalled_reads: Budget,
    /// The keys that consumers have got while they load compacted topics. Nobody waits for this budget.
    pub(crate) table_keys: Budget,
    /// The answers of fetches, until they are written to the client.
    pub(crate) fetch: Budget,
    /// Members and assignments. They stay for long, so nobody waits for this budget.
    pub(crate) groups: Budget,
}

impl Memory {
    pub(crate) fn new(bytes: usize) -> Self {
        let sixteenths = |share: usize| Budget::new(bytes / 16 * share);
        Self {
            requests: sixteenths(3),
            decoded: sixteenths(2),
            produce: sixteenths(5),
            cursors: Budget::new(bytes.max(16 << 20)),
            fetch_buffers: sixteenths(2),
            stalled_reads: Budget::new(bytes / 32),
            table_keys: sixteenths(1),
            fetch: sixteenths(2),
            groups: sixteenths(1),
        }
    }

    /// In their order, with their names in the metrics.
    pub(crate) fn budgets(&self) -> [(&'static str, &Budget); 7] {
        [
            ("requests", &self.requests),
            ("decoded", &self.decoded),
            ("produce", &self.produce),
            ("fetch_buffers", &self.fetch_buffers),
            ("table_keys", &self.table_keys),
            ("fetch", &self.fetch),
            ("groups", &self.groups),
        ]
    }

    /// Whether more than so many quarters are used of a budget that Produce requests need.
    pub(crate) fn writes_exceed(&self, quarters: usize) -> bool {
        [&self.requests, &self.decoded, &self.produce]
            .iter()
            .any(|it| it.used() > it.capacity() / 4 * quarters)
    }

    /// Returns once somebody waits for a budget of which a stalled peer can hold a part.
    pub(crate) async fn contended(&self) {
        tokio::select! {
            biased;
            () = self.requests.contended() => {}
            () = self.decoded.contended() => {}
            () = self.fetch.contended() => {}
        }
    }

    /// Runs until it is dropped.
    pub(crate) async fn warn_of_starvation(&self) {
        loop {
            let budget = tokio::select! {
                biased;
                () = self.produce.starved() => "produce",
                () = self.decoded.starved() => "decoded",
                () = self.requests.starved() => "requests",
            };
            tracing::warn!(
                budget,
                "requests have waited {STARVED_AFTER:?} for memory that unanswered ones hold: \
                 look for offline partitions and exhausted quotas, or raise --memory"
            );
            sleep(WARNING_INTERVAL).await;
        }
    }
}

/// A number of bytes that tasks reserve. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Budget {
    free: Arc<Semaphore>,
    capacity: usize,
    waiters: watch::Sender<usize>,
    /// Those that have waited for `STARVED_AFTER`.
    starving: watch::Sender<usize>,
}

impl Budget {
    pub(crate) fn new(capacity: usize) -> Self {
        let capacity = capacity.clamp(1, Semaphore::MAX_PERMITS);
        Self {
            free: Arc::new(Semaphore::new(capacity)),
            capacity,
            waiters: watch::Sender::new(0),
            starving: watch::Sender::new(0),
        }
    }

    pub(crate) fn capacity(&self) -> usize {
        self.capacity
    }

    pub(crate) fn used(&self) -> usize {
        self.capacity - self.free.available_permits()
    }

    /// Waits for so many bytes. Whoever asks for more than the capacity gets the whole budget, and so runs alone. It is cancel-safe.
    pub(crate) async fn reserve(&self, bytes: usize) -> Reservation {
        let bytes = bytes.min(self.capacity);
        if let Some(reservation) = self.try_reserve(bytes) {
            return reservation;
        }
        let _waiter = Waiter::new(&self.waiters);
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        // The semaphore is never closed.
        let mut permit = pin!(Arc::clone(&self.free).acquire_many_owned(bytes));
        if let Ok(permit) = timeout(STARVED_AFTER, &mut permit).await {
            return Reservation(permit.ok());
        }
        let _starving = Waiter::new(&self.starving);
        Reservation(permit.await.ok())
    }

    /// Takes so many bytes if they are free and nobody waits.
    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        let permit = Arc::clone(&self.free).try_acquire_many_owned(u32::try_from(bytes).ok()?);
        Some(Reservation(Some(permit.ok()?)))
    }

    /// Returns once somebody waits for this budget, so that holders can give up what they only keep in case it is needed.
    pub(crate) async fn contended(&self) {
        let _ = self.waiters.subscribe().wait_for(|it| *it > 0).await;
    }

    async fn starved(&self) {
        let _ = self.starving.subscribe().wait_for(|it| *it > 0).await;
    }
}

struct Waiter<'a>(&'a watch::Sender<usize>);

impl<'a> Waiter<'a> {
    fn new(waiters: &'a watch::Sender<usize>) -> Self {
        waiters.send_modify(|waiters| *waiters += 1);
        Self(waiters)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|waiters| *waiters -= 1);
    }
}

/// Bytes of a [`Budget`], which return to it when this is dropped. The default holds nothing.
#[derive(Debug, Default)]
pub(crate) struct Reservation(Option<OwnedSemaphorePermit>);

impl Reservation {
    pub(crate) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, OwnedSemaphorePermit::num_permits)
    }

    /// Moves up to so many bytes into a reservation of their own.
    pub(crate) fn split(&mut self, bytes: usize) -> Self {
        let bytes = bytes.min(self.bytes());
        Self(self.0.as_mut().and_then(|permit| permit.split(bytes)))
    }

    /// Releases what it holds beyond so many bytes.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        *self = self.split(bytes);
    }

    /// Adds a reservation of the same budget.
    pub(crate) fn merge(&mut self, other: Self) {
        match (&mut self.0, other.0) {
            (Some(held), Some(more)) => held.merge(more),
            (held @ None, more) => *held = more,
            (Some(_), None) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, poll};

    use super::*;

    #[tokio::test]
    async fn reservation_beyond_the_capacity_runs_alone_and_is_not_overtaken() {
        let budget = Budget::new(100);
        let small = budget.reserve(10).await;
        let mut large = Box::pin(budget.reserve(1000));
        assert!(poll!(&mut large).is_pending());
        assert!(budget.try_reserve(1).is_none());
        assert!(budget.reserve(0).now_or_never().is_some());
        drop(small);
        assert_eq!(large.now_or_never().unwrap().bytes(), 100);
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn long_wait_is_noticed_and_keeps_its_place() {
        let budget = Budget::new(100);
        let held = budget.reserve(100).await;
        let (mut first, mut second) = (pin!(budget.reserve(60)), pin!(budget.reserve(60)));
        assert!(timeout(STARVED_AFTER / 2, &mut first).await.is_err());
        assert!(poll!(&mut second).is_pending());
        assert!(budget.starved().now_or_never().is_none());
        assert!(timeout(STARVED_AFTER, &mut first).await.is_err());
        assert!(budget.starved().now_or_never().is_some());
        drop(held);
        assert_eq!(first.now_or_never().unwrap().bytes(), 60);
        assert!(budget.starved().now_or_never().is_none());
    }

    #[tokio::test]
    async fn budget_is_contended_only_while_somebody_waits() {
        let budget = Budget::new(100);
        let mut held = budget.reserve(90).await;
        assert!(budget.contended().now_or_never().is_none());
        let mut waiter = Box::pin(budget.reserve(20));
        assert!(poll!(&mut waiter).is_pending());
        assert!(budget.contended().now_or_never().is_some());
        drop(waiter);
        assert!(budget.contended().now_or_never().is_none());
        held.shrink_to(30);
        held.merge(budget.reserve(5).await);
        assert_eq!((held.bytes(), budget.used()), (35, 35));
    }
}
