//! How much memory the requests and answers of one connection take.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use qute_env::Threshold;

/// Bytes of messages that arrive at the same time on all streams of a connection.
const ARRIVING_BYTES_MAX: usize = 32 << 20;
/// Bytes of batches that all produce streams of a connection have unanswered.
const UNANSWERED_BYTES_MAX: Threshold<usize> = Threshold::new(
    "connection.unanswered_bytes_max",
    32 << 20,
    &[16 << 10, 128 << 10],
);
/// Bytes of fetched batches that wait for their turn on the connection.
const QUEUED_BYTES_MAX: Threshold<usize> =
    Threshold::new("connection.queued_bytes_max", 8 << 20, &[1 << 10, 16 << 10]);
/// Bytes of answers that are being sent: the client has not read them.
const UNREAD_BYTES_MAX: Threshold<usize> =
    Threshold::new("connection.unread_bytes_max", 8 << 20, &[1 << 10, 16 << 10]);
/// What all subscriptions of a connection may take.
const SUBSCRIPTION_BYTES_MAX: usize = 16 << 20;

/// What all streams of a connection share.
pub(crate) struct Usage {
    pub(crate) arriving: ByteBudget,
    pub(crate) unanswered: ByteBudget,
    /// Not a part of `unread`: queued answers can only leave the queue while that has room.
    pub(crate) queued: ByteBudget,
    pub(crate) unread: ByteBudget,
    pub(crate) subscriptions: ByteBudget,
}

impl Default for Usage {
    fn default() -> Self {
        Self {
            arriving: ByteBudget::new(ARRIVING_BYTES_MAX),
            unanswered: ByteBudget::new(UNANSWERED_BYTES_MAX.get()),
            queued: ByteBudget::new(QUEUED_BYTES_MAX.get()),
            unread: ByteBudget::new(UNREAD_BYTES_MAX.get()),
            subscriptions: ByteBudget::new(SUBSCRIPTION_BYTES_MAX),
        }
    }
}

/// A number of bytes that may be held at once. Only a budget that is used up makes others wait, so
/// whoever comes last can exceed it by the size of one message.
#[derive(Clone)]
pub(crate) struct ByteBudget(Arc<Inner>);

struct Inner {
    bytes_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    held_bytes: usize,
    waiting: Vec<Waker>,
}

impl ByteBudget {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self(Arc::new(Inner {
            bytes_max,
            state: Mutex::default(),
        }))
    }

    /// Holds `bytes` at once, whatever is held already.
    pub(crate) fn hold(&self, bytes: usize) -> Held {
        self.0.state.lock().held_bytes += bytes;
        Held {
            budget: self.clone(),
            bytes,
        }
    }

    /// Holds `bytes`, or `None` if the budget is used up.
    pub(crate) fn try_hold(&self, bytes: usize) -> Option<Held> {
        let mut state = self.0.state.lock();
        if state.held_bytes >= self.0.bytes_max {
            return None;
        }
        state.held_bytes += bytes;
        drop(state);
        Some(Held {
            budget: self.clone(),
            bytes,
        })
    }

    /// Waits while the budget is used up.
    ///
    /// # Cancel safety
    /// Safe.
    pub(crate) async fn wait_hold(&self, bytes: usize) -> Held {
        poll_fn(|cx| match self.try_hold(bytes) {
            Some(held) => Poll::Ready(held),
            None => self.poll_room(cx).map(|()| self.hold(bytes)),
        })
        .await
    }

    /// Ready unless the budget is used up.
    pub(crate) fn poll_room(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.0.state.lock();
        if state.held_bytes < self.0.bytes_max {
            return Poll::Ready(());
        }
        if !state
            .waiting
            .iter()
            .any(|waker| waker.will_wake(cx.waker()))
        {
            state.waiting.push(cx.waker().clone());
        }
        Poll::Pending
    }
}

/// A part of a [`ByteBudget`]; dropping it gives it back.
pub(crate) struct Held {
    budget: ByteBudget,
    bytes: usize,
}

impl Held {
    /// Corrects the number of bytes, whatever else is held.
    pub(crate) fn resize(&mut self, bytes: usize) {
        *self = self.budget.hold(bytes);
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let mut state = self.budget.0.state.lock();
        state.held_bytes -= self.bytes;
        if state.held_bytes < self.budget.0.bytes_max {
            let waiting = std::mem::take(&mut state.waiting);
            // Outside the lock, because a waker can run the task at once.
            drop(state);
            waiting.into_iter().for_each(Waker::wake);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn wait_hold_waits_only_while_the_budget_is_used_up() {
        let budget = ByteBudget::new(10);
        let first = budget.wait_hold(9).await;
        let mut second = budget.wait_hold(9).await;
        assert!(budget.try_hold(1).is_none());
        let mut third = Box::pin(budget.wait_hold(1));
        assert!(third.as_mut().now_or_never().is_none());
        second.resize(1);
        assert!(third.as_mut().now_or_never().is_none());
        drop(first);
        let third = third.await;
        drop((second, third));
        assert_eq!(budget.0.state.lock().held_bytes, 0);
    }
}
