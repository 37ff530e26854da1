//! Runs the tasks of many replicas within one task of tokio, in rounds.
//!
//! A batch passes through about ten tasks of each replica. tokio would follow one batch to its end before it looks at the next, and
//! wake the flusher and the connections for each. A shard polls its tasks in the order in which they were woken, so batches of all its
//! replicas take each step together, and share runs of Raft, messages and fsyncs.
//!
//! ```text
//!  woken -> yield: connections deliver what they have -> round: poll until no task is ready
//!        -> yield: connections send -> wake the flusher
//! ```
//!
//! A round also yields when tokio's budget is used up. A task that panics ends alone. What a task [spawns](spawn) joins its shard.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use qute_env::Threshold;
use slab::Slab;
use tokio::task::coop::has_budget_remaining;

/// Polls between two yields, at most. Not every task uses tokio's budget.
const POLLS_MAX: Threshold<u64> = Threshold::new("raft.shard_polls_max", 128, &[1, 8]);
/// Shards for each worker thread of tokio. A simulation has one thread.
const SHARDS_PER_WORKER: Threshold<usize> = Threshold::new("raft.shards_per_worker", 1, &[3]);

thread_local! {
    static CURRENT: RefCell<Option<Shard>> = const { RefCell::new(None) };
}

/// The shards of a broker.
pub(crate) struct Shards {
    shards: Vec<Shard>,
    next: AtomicUsize,
}

impl Shards {
    pub(crate) fn new() -> Self {
        let workers = tokio::runtime::Handle::current().metrics().num_workers();
        let count = workers * SHARDS_PER_WORKER.get();
        Self {
            shards: (0..count).map(|_| Shard::default()).collect(),
            next: AtomicUsize::new(0),
        }
    }

    /// Each one in turn.
    pub(crate) fn next(&self) -> Shard {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        self.shards[next % self.shards.len()].clone()
    }
}

/// Clones are the same shard. It has a task of tokio only while it has tasks itself.
#[derive(Clone, Default)]
pub(crate) struct Shard(Arc<Mutex<Inbox>>);

#[derive(Default)]
struct Inbox {
    /// Keys of woken tasks. One may have ended, and its key belong to another by now: a needless poll does no harm.
    woken: VecDeque<usize>,
    spawned: Vec<BoxFuture<'static, ()>>,
    after_round: Vec<Waker>,
    runner: RunnerState,
}

#[derive(Default)]
enum RunnerState {
    #[default]
    Absent,
    /// It looks into the inbox before it sleeps.
    Awake,
    Asleep(Waker),
    /// The runtime has shut down.
    Dropped,
}

impl Shard {
    /// Calls `work` so that what it [spawns](spawn) joins this shard.
    pub(crate) fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        struct Leave(Option<Shard>);
        impl Drop for Leave {
            fn drop(&mut self) {
                CURRENT.set(self.0.take());
            }
        }
        let _leave = Leave(CURRENT.replace(Some(self.clone())));
        work()
    }

    pub(crate) fn spawn(&self, future: BoxFuture<'static, ()>) {
        let mut inbox = self.0.lock();
        if matches!(inbox.runner, RunnerState::Dropped) {
            return drop(inbox);
        }
        inbox.spawned.push(future);
        let before = std::mem::replace(&mut inbox.runner, RunnerState::Awake);
        drop(inbox);
        match before {
            RunnerState::Absent => drop(qute_env::task::spawn(Runner::new(self.clone()))),
            RunnerState::Asleep(runner) => runner.wake(),
            RunnerState::Awake | RunnerState::Dropped => {}
        }
    }
}

/// Starts a task in the shard of the caller, or else in tokio.
pub(super) fn spawn(future: BoxFuture<'static, ()>) {
    match CURRENT.with_borrow(Clone::clone) {
        Some(shard) => shard.spawn(future),
        None => drop(qute_env::task::spawn(future)),
    }
}

/// Wakes `waker` once after the caller's round, and at once outside of a shard.
pub(crate) fn wake_after_round(waker: &Waker) {
    let is_deferred = CURRENT.with_borrow(|shard| {
        let mut inbox = shard.as_ref()?.0.lock();
        matches!(inbox.runner, RunnerState::Awake).then(|| {
            if !inbox.after_round.iter().any(|it| it.will_wake(waker)) {
                inbox.after_round.push(waker.clone());
            }
        })
    });
    if is_deferred.is_none() {
        waker.wake_by_ref();
    }
}

struct Task {
    future: BoxFuture<'static, ()>,
    signal: Arc<Signal>,
    waker: Waker,
}

struct Signal {
    key: usize,
    is_woken: AtomicBool,
    shard: Shard,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.is_woken.swap(true, Ordering::AcqRel) {
            return;
        }
        let mut inbox = self.shard.0.lock();
        match std::mem::replace(&mut inbox.runner, RunnerState::Awake) {
            RunnerState::Awake => inbox.woken.push_back(self.key),
            RunnerState::Asleep(runner) => {
                inbox.woken.push_back(self.key);
                drop(inbox);
                runner.wake();
            }
            gone => inbox.runner = gone,
        }
    }
}

/// The task of tokio. It owns the futures, so they end with their runtime.
struct Runner {
    shard: Shard,
    tasks: Slab<Task>,
    ready: VecDeque<usize>,
    /// Other tasks of tokio have run since this one was woken.
    has_yielded: bool,
    has_ended: bool,
    polls: metrics::Counter,
}

impl Runner {
    fn new(shard: Shard) -> Self {
        Self {
            shard,
            tasks: Slab::new(),
            ready: VecDeque::new(),
            has_yielded: false,
            has_ended: false,
            polls: qute_metrics::broker::RAFT_TASK_POLLS.with([]),
        }
    }

    fn run_round(&mut self) {
        let (mut polls, polls_max) = (0, POLLS_MAX.get());
        while polls < polls_max
            && has_budget_remaining()
            && let Some(key) = self.next_ready()
        {
            self.poll_task(key);
            polls += 1;
        }
        self.polls.increment(polls);
    }

    fn next_ready(&mut self) -> Option<usize> {
        if self.ready.is_empty() {
            let mut inbox = self.shard.0.lock();
            std::mem::swap(&mut self.ready, &mut inbox.woken);
            for future in inbox.spawned.drain(..) {
                let place = self.tasks.vacant_entry();
                let signal = Arc::new(Signal {
                    key: place.key(),
                    is_woken: AtomicBool::new(true),
                    shard: self.shard.clone(),
                });
                self.ready.push_back(place.key());
                place.insert(Task {
                    future,
                    waker: Arc::clone(&signal).into(),
                    signal,
                });
            }
        }
        self.ready.pop_front()
    }

    fn poll_task(&mut self, key: usize) {
        let Some(task) = self.tasks.get_mut(key) else {
            return;
        };
        // A swap, so that the task sees what those have written whose wake-ups were merged into this one.
        task.signal.is_woken.swap(false, Ordering::AcqRel);
        let mut context = Context::from_waker(&task.waker);
        // The panic hook has reported it, and the task's handle says so.
        let polled = catch_unwind(AssertUnwindSafe(|| task.future.as_mut().poll(&mut context)));
        if !matches!(polled, Ok(Poll::Pending)) {
            let ended = self.tasks.remove(key);
            let _ = catch_unwind(AssertUnwindSafe(|| drop(ended)));
        }
    }

    fn wake_deferred(&self) {
        let deferred = std::mem::take(&mut self.shard.0.lock().after_round);
        deferred.into_iter().for_each(Waker::wake);
    }
}

impl Future for Runner {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let shard = self.shard.clone();
        if self.has_yielded {
            self.wake_deferred();
            shard.enter(|| self.run_round());
        }
        let mut inbox = shard.0.lock();
        self.has_yielded = !(self.ready.is_empty()
            && inbox.woken.is_empty()
            && inbox.spawned.is_empty()
            && inbox.after_round.is_empty());
        if self.has_yielded {
            // Not `yield_now`, which waits until the runtime has polled its sockets.
            context.waker().wake_by_ref();
        } else if self.tasks.is_empty() {
            (inbox.runner, self.has_ended) = (RunnerState::Absent, true);
            return Poll::Ready(());
        } else {
            inbox.runner = RunnerState::Asleep(context.waker().clone());
        }
        Poll::Pending
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        let mut inbox = self.shard.0.lock();
        let state = std::mem::replace(&mut inbox.runner, RunnerState::Dropped);
        let spawned = std::mem::take(&mut inbox.spawned);
        drop(inbox);
        // Outside the lock, because their destructors wake others.
        drop((state, spawned));
        self.wake_deferred();
    }
}

#[cfg(test)]
mod tests;
