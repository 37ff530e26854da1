//! A future that is polled only after it has been woken itself.
//!
//! A task polls all branches of a `select!` whenever one of them is woken. Those that wait for a shutdown or a timeout would take
//! their locks for each message of the others.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Makes `future` cheap to poll while it has not been woken.
pub fn seldom<F: Future>(future: F) -> Seldom<F> {
    Seldom {
        future,
        signal: None,
    }
}

pin_project_lite::pin_project! {
    /// The future of [`seldom`]. It can be polled again after its end if the inner one can.
    pub struct Seldom<F> {
        #[pin]
        future: F,
        // Set while the future is pending.
        signal: Option<Arc<Signal>>,
    }
}

struct Signal {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl<F: Future> Future for Seldom<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let is_asleep = |signal: &Arc<Signal>| {
            !signal.is_woken.load(Ordering::Acquire) && signal.task.will_wake(cx.waker())
        };
        if this.signal.as_ref().is_some_and(is_asleep) {
            return Poll::Pending;
        }
        let signal = Arc::new(Signal {
            is_woken: AtomicBool::new(false),
            task: cx.waker().clone(),
        });
        let waker = Waker::from(Arc::clone(&signal));
        let polled = this.future.poll(&mut Context::from_waker(&waker));
        *this.signal = polled.is_pending().then_some(signal);
        polled
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::sync::atomic::AtomicU32;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn future_is_polled_once_until_it_is_woken() {
        // In a task, because `will_wake` may not recognize the waker of `block_on`, which has a vtable in each codegen unit.
        let task = tokio::spawn(async {
            let (sender, mut receiver) = oneshot::channel();
            let polls = AtomicU32::new(0);
            let mut counted = pin!(seldom(poll_fn(|cx| {
                polls.fetch_add(1, Ordering::Relaxed);
                Pin::new(&mut receiver).poll(cx)
            })));
            for _ in 0..10 {
                let polled = poll_fn(|cx| Poll::Ready(counted.as_mut().poll(cx))).await;
                assert!(polled.is_pending());
            }
            assert_eq!(polls.load(Ordering::Relaxed), 1);
            tokio::spawn(async { sender.send(7) });
            assert_eq!(counted.await, Ok(7));
            assert_eq!(polls.load(Ordering::Relaxed), 2);
        });
        task.await.unwrap();
    }

    #[tokio::test]
    async fn future_that_moves_to_another_task_wakes_that_one() {
        let (sender, receiver) = oneshot::channel();
        let mut moved = Box::pin(seldom(receiver));
        let polled = moved.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert!(polled.is_pending());
        tokio::spawn(async { sender.send(7) });
        assert_eq!(moved.await, Ok(7));
    }
}
