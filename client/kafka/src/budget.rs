//! The gateway's memory, in budgets that are counted in bytes.
//!
//! There is no deadlock because the budgets of [`Memory`] have an order: a task waits for a budget only while it holds nothing of that
//! one or of a later one, except for what is released without its help. Waiters are served in turn, so large ones do not starve.
//!
//! A login reserves from its share of a budget first, and then from the whole. So whatever one login holds or waits for, the others
//! find a quarter of each budget free, and do not queue behind it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{sleep, timeout};

/// Stalled batches and connections give up what they can sooner than this.
const STARVED_AFTER: Duration = Duration::from_secs(8);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// The parts of `Limits::memory_bytes`, or one login's share of them.
#[derive(Clone)]
pub(crate) struct Memory {
    /// The bytes of large requests.
    pub(crate) requests: Budget,
    /// The decoded form of requests with many elements, and their answers.
    pub(crate) decoded: Budget,
    /// Batches while they are decompressed, converted and appended.
    pub(crate) produce: Budget,
    /// The state of each partition that a connection reads. Like that of connections, it comes on top of the parts.
    pub(crate) cursors: Budget,
    /// Fetched batches, until a request takes them.
    pub(crate) fetch_buffers: Budget,
    /// The part of `fetch_buffers` that stalled reads may keep while others wait.
    pub(crate) stalled_reads: Budget,
    /// Large stored batches while they are decompressed and split. No peer can hold that up. It comes on top of the parts.
    pub(crate) splitting: Budget,
    /// The keys that consumers have got while they load compacted topics. Nobody waits for this budget.
    pub(crate) table_keys: Budget,
    /// The answers of fetches, until they are written to the client.
    pub(crate) fetch: Budget,
    /// Converted batches that other consumers of their partition may want. All logins share it, and nobody waits for it.
    pub(crate) conversions: Budget,
    /// Committed offsets while they are read, at the most that they can take. No peer can hold that up. It comes on top of the parts.
    pub(crate) offsets: Budget,
    /// Members and assignments. They stay for long, so nobody waits for this budget.
    pub(crate) groups: Budget,
}

impl Memory {
    pub(crate) fn new(bytes: usize, has_logins: bool) -> Self {
        let sixteenths = |part: usize| Budget::new(bytes / 16 * part);
        // Where a full budget refuses instead of delaying, one login gets the whole part, and the room for the others comes on top.
        let refusing = |part: usize| match has_logins {
            true => Budget::new(part.saturating_add(part / 3)),
            false => Budget::new(part),
        };
        Self {
            requests: sixteenths(3),
            decoded: sixteenths(2),
            produce: sixteenths(5),
            cursors: refusing(bytes.max(16 << 20)),
            fetch_buffers: sixteenths(2),
            stalled_reads: Budget::new(bytes / 32),
            splitting: sixteenths(1),
            table_keys: refusing(bytes / 16),
            fetch: Budget::new(bytes / 32 * 3),
            conversions: Budget::new(bytes / 32),
            offsets: sixteenths(2),
            groups: refusing(bytes / 16),
        }
    }

    /// The share of a new login in the gateway's memory.
    pub(crate) fn share(&self) -> Self {
        Self {
            requests: self.requests.share(),
            decoded: self.decoded.share(),
            produce: self.produce.share(),
            cursors: self.cursors.share(),
            fetch_buffers: self.fetch_buffers.share(),
            stalled_reads: self.stalled_reads.clone(),
            splitting: self.splitting.share(),
            table_keys: self.table_keys.share(),
            fetch: self.fetch.share(),
            conversions: self.conversions.clone(),
            offsets: self.offsets.share(),
            groups: self.groups.share(),
        }
    }

    /// In their order, with their names in the metrics.
    pub(crate) fn budgets(&self) -> [(&'static str, &Budget); 8] {
        [
            ("requests", &self.requests),
            ("decoded", &self.decoded),
            ("produce", &self.produce),
            ("fetch_buffers", &self.fetch_buffers),
            ("table_keys", &self.table_keys),
            ("fetch", &self.fetch),
            ("conversions", &self.conversions),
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
    own: Arc<Pool>,
    /// The budget of which this one is a share.
    whole: Option<Arc<Pool>>,
    /// The waiters of the whole and of all its shares that have waited for `STARVED_AFTER`.
    starving: watch::Sender<usize>,
}

impl Budget {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            own: Pool::new(capacity),
            whole: None,
            starving: watch::Sender::new(0),
        }
    }

    fn share(&self) -> Self {
        Self {
            own: Pool::new(share_of(self.capacity())),
            whole: Some(Arc::clone(&self.own)),
            starving: self.starving.clone(),
        }
    }

    pub(crate) fn capacity(&self) -> usize {
        self.own.capacity
    }

    /// A share counts as at least as full as the whole.
    pub(crate) fn used(&self) -> usize {
        let of_whole = self.whole.as_ref().map_or(0, |it| share_of(it.used()));
        self.own.used().max(of_whole)
    }

    /// Waits for so many bytes. Whoever asks for more than the capacity gets the whole budget, and so runs alone. It is cancel-safe.
    pub(crate) async fn reserve(&self, bytes: usize) -> Reservation {
        let bytes = bytes.min(self.capacity());
        if let Some(reservation) = self.try_reserve(bytes) {
            return reservation;
        }
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let mut both = pin!(async {
            let own = self.own.acquire(bytes).await;
            let whole = match &self.whole {
                Some(whole) => whole.acquire(bytes).await,
                None => None,
            };
            Reservation([whole, own])
        });
        if let Ok(reservation) = timeout(STARVED_AFTER, &mut both).await {
            return reservation;
        }
        let _starving = Waiter::new(&self.starving);
        both.await
    }

    /// Takes so many bytes if they are free and nobody waits.
    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        if bytes == 0 {
            return Some(Reservation::default());
        }
        let bytes = u32::try_from(bytes).ok()?;
        let own = self.own.try_acquire(bytes)?;
        let whole = match &self.whole {
            Some(whole) => Some(whole.try_acquire(bytes)?),
            None => None,
        };
        Some(Reservation([whole, Some(own)]))
    }

    /// Makes a reservation of this budget as large as [`Self::reserve`] would, unless that has to wait.
    pub(crate) fn try_resize(&self, held: &mut Reservation, bytes: usize) -> bool {
        let bytes = bytes.min(self.capacity());
        let Some(more) = self.try_reserve(bytes.saturating_sub(held.bytes())) else {
            return false;
        };
        held.merge(more);
        held.shrink_to(bytes);
        true
    }

    /// Returns once somebody waits for what this budget's holders have, so that they can give up what they only keep in case it is
    /// needed. A login that waits for its own share disturbs no other.
    pub(crate) async fn contended(&self) {
        let whole = self.whole.as_ref().unwrap_or(&self.own);
        tokio::select! {
            biased;
            () = until_any(&self.own.waiters) => {}
            () = until_any(&whole.waiters) => {}
        }
    }

    async fn starved(&self) {
        until_any(&self.starving).await;
    }
}

fn share_of(bytes: usize) -> usize {
    bytes - bytes / 4
}

async fn until_any(waiters: &watch::Sender<usize>) {
    let _ = waiters.subscribe().wait_for(|it| *it > 0).await;
}

/// A semaphore that counts its waiters. It is never closed.
#[derive(Debug)]
struct Pool {
    free: Arc<Semaphore>,
    capacity: usize,
    waiters: watch::Sender<usize>,
}

impl Pool {
    fn new(capacity: usize) -> Arc<Self> {
        let capacity = capacity.clamp(1, Semaphore::MAX_PERMITS);
        Arc::new(Self {
            free: Arc::new(Semaphore::new(capacity)),
            capacity,
            waiters: watch::Sender::new(0),
        })
    }

    fn used(&self) -> usize {
        self.capacity - self.free.available_permits()
    }

    fn try_acquire(&self, bytes: u32) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free).try_acquire_many_owned(bytes).ok()
    }

    async fn acquire(&self, bytes: u32) -> Option<OwnedSemaphorePermit> {
        if let Some(permit) = self.try_acquire(bytes) {
            return Some(permit);
        }
        let _waiter = Waiter::new(&self.waiters);
        Arc::clone(&self.free).acquire_many_owned(bytes).await.ok()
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
///
/// The permit of the whole is released before that of the share, so that the share's next waiter finds the whole free.
#[derive(Debug, Default)]
pub(crate) struct Reservation([Option<OwnedSemaphorePermit>; 2]);

impl Reservation {
    pub(crate) fn bytes(&self) -> usize {
        let [_, own] = &self.0;
        own.as_ref().map_or(0, OwnedSemaphorePermit::num_permits)
    }

    /// Moves up to so many bytes into a reservation of their own.
    pub(crate) fn split(&mut self, bytes: usize) -> Self {
        let bytes = bytes.min(self.bytes());
        Self(
            self.0
                .each_mut()
                .map(|permit| permit.as_mut()?.split(bytes)),
        )
    }

    /// Releases what it holds beyond so many bytes.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        *self = self.split(bytes);
    }

    /// Adds a reservation of the same budget, and so of the same login.
    pub(crate) fn merge(&mut self, other: Self) {
        for permits in self.0.iter_mut().zip(other.0) {
            match permits {
                (Some(held), Some(more)) => held.merge(more),
                (held @ None, more) => *held = more,
                (Some(_), None) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, poll};

    use super::*;

    #[tokio::test]
    async fn login_that_wants_everything_neither_delays_nor_disturbs_another() {
        let whole = Budget::new(100);
        let (greedy, other) = (whole.share(), whole.share());
        let mut held = greedy.reserve(1000).await;
        let mut more = Box::pin(greedy.reserve(50));
        assert!(poll!(&mut more).is_pending());
        assert!(greedy.contended().now_or_never().is_some());
        assert!(other.contended().now_or_never().is_none());
        let mut rest = other.try_reserve(20).unwrap();
        assert!(!other.try_resize(&mut rest, 26));
        assert!(other.try_resize(&mut rest, 25));
        assert_eq!((whole.used(), other.used()), (100, other.capacity()));

        drop(more);
        let mut beyond = Box::pin(other.reserve(5));
        assert!(poll!(&mut beyond).is_pending());
        assert!(greedy.contended().now_or_never().is_some());
        held.shrink_to(70);
        rest.merge(beyond.now_or_never().unwrap());
        drop((held, rest));
        assert_eq!((whole.used(), greedy.used(), other.used()), (0, 0, 0));
    }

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
