//! The watch channel of openraft.
//!
//! A replica has about twenty of them, and each event of its Raft instance writes to several, mostly while nobody waits. tokio's is
//! made for many receivers: each change locks eight lists of waiters. This one has one list, in which a receiver keeps its
//! place from one wait to the next.

use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker, ready};

use openraft::async_runtime::watch::{self, RecvError, SendError};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use slab::Slab;
use tokio::task::coop;

pub struct Watch;

type Filter<T> = Box<dyn Fn(&T) -> bool + Send + Sync>;

struct Shared<T> {
    value: RwLock<T>,
    /// Rises with each change, while the value is locked.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    waiters: Mutex<Slab<Waiter>>,
    /// Whether a new value counts as a change.
    filter: OnceLock<Filter<T>>,
}

struct Waiter {
    waker: Waker,
    /// It has not been woken since it was polled. It may have given up the wait, and is then woken once in vain.
    is_waiting: bool,
}

impl<T> Shared<T> {
    fn wake_receivers(&self) {
        for (_, waiter) in self.waiters.lock().iter_mut() {
            if std::mem::take(&mut waiter.is_waiting) {
                waiter.waker.wake_by_ref();
            }
        }
    }
}

pub struct Sender<T>(Arc<Shared<T>>);

pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
    /// Its place among the waiters, once it has waited.
    key: Option<usize>,
}

impl watch::Watch for Watch {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(value: T) -> (Sender<T>, Receiver<T>) {
        let shared = Arc::new(Shared {
            value: RwLock::new(value),
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
            waiters: Mutex::default(),
            filter: OnceLock::new(),
        });
        let receiver = Receiver::new(&shared, 0);
        (Sender(shared), receiver)
    }
}

impl<T: Send + Sync> watch::WatchSender<Watch, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(Ordering::Relaxed) == 0 {
            return Err(SendError(value));
        }
        // The old value is dropped outside the lock.
        self.send_if_modified(|old| {
            std::mem::swap(old, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        if self.0.filter.get().is_some_and(|counts| !counts(&value)) {
            return true;
        }
        self.0.version.fetch_add(1, Ordering::SeqCst);
        drop(value);
        self.0.wake_receivers();
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read_recursive()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, self.0.version.load(Ordering::SeqCst))
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.wake_receivers();
        }
    }
}

impl<T> Receiver<T> {
    fn new(shared: &Arc<Shared<T>>, seen: u64) -> Self {
        shared.receivers.fetch_add(1, Ordering::Relaxed);
        Self {
            shared: Arc::clone(shared),
            seen,
            key: None,
        }
    }

    /// From now on, only a value that `counts` wakes the receivers of this channel. They still read the newest one.
    /// Only the first call has an effect.
    pub(crate) fn filter_changes(&self, counts: Filter<T>) {
        let _ = self.shared.filter.set(counts);
    }

    fn poll_changed(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RecvError>> {
        // Locked first: a change that is not seen here wakes the waiter.
        let mut waiters = self.shared.waiters.lock();
        // Before the version: the last change precedes the end.
        let is_closed = self.shared.senders.load(Ordering::SeqCst) == 0;
        let version = self.shared.version.load(Ordering::SeqCst);
        if version != self.seen || is_closed {
            drop(waiters);
            ready!(coop::poll_proceed(context)).made_progress();
            let has_changed = std::mem::replace(&mut self.seen, version) != version;
            return Poll::Ready(has_changed.then_some(()).ok_or(RecvError(())));
        }
        let new = || Waiter {
            waker: context.waker().clone(),
            is_waiting: true,
        };
        match self.key.and_then(|key| waiters.get_mut(key)) {
            Some(waiter) if waiter.waker.will_wake(context.waker()) => waiter.is_waiting = true,
            Some(waiter) => {
                let replaced = std::mem::replace(waiter, new());
                drop(waiters);
                // Outside the lock: a waker can own a receiver.
                drop(replaced);
            }
            None => self.key = Some(waiters.insert(new())),
        }
        Poll::Pending
    }
}

impl<T: Send + Sync> watch::WatchReceiver<Watch, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        poll_fn(|context| self.poll_changed(context))
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        // A thread that holds the value already must not wait for a sender that waits for it.
        self.shared.value.read_recursive()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read_recursive();
        self.seen = self.shared.version.load(Ordering::SeqCst);
        value
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, Ordering::Relaxed);
        if let Some(key) = self.key {
            let waiter = self.shared.waiters.lock().try_remove(key);
            // Outside the lock, as above.
            drop(waiter);
        }
    }
}
