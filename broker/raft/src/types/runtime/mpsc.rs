//! The bounded channel of openraft.
//!
//! A replica has six of them, and they hardly ever hold more than one message. tokio's allocates blocks of 32 messages and goes
//! through all of their places in turn, which with many replicas are never in the processor's cache. This one uses its first place
//! again whenever it is empty.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use openraft::async_runtime::mpsc::{self, SendError, TryRecvError};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::coop;

/// An empty channel keeps memory for so many messages.
const KEPT_MESSAGES: usize = 8;

pub struct Mpsc;

struct Shared<T> {
    state: Mutex<State<T>>,
    /// Notified when a full channel gets room, or is closed.
    room: Notify,
}

struct State<T> {
    messages: VecDeque<T>,
    messages_max: usize,
    receiver: Option<Waker>,
    has_receiver: bool,
    senders: usize,
}

pub struct Sender<T>(Arc<Shared<T>>);
pub struct WeakSender<T>(Arc<Shared<T>>);
pub struct Receiver<T>(Arc<Shared<T>>);

impl mpsc::Mpsc for Mpsc {
    type Sender<T: Send> = Sender<T>;
    type Receiver<T: Send> = Receiver<T>;
    type WeakSender<T: Send> = WeakSender<T>;

    fn channel<T: Send>(messages_max: usize) -> (Sender<T>, Receiver<T>) {
        let shared = Arc::new(Shared {
            state: Mutex::new(State {
                messages: VecDeque::new(),
                messages_max,
                receiver: None,
                has_receiver: true,
                senders: 1,
            }),
            room: Notify::new(),
        });
        (Sender(Arc::clone(&shared)), Receiver(shared))
    }
}

enum NotSent<T> {
    Full(T),
    Closed(T),
}

impl<T> Sender<T> {
    fn try_send(&self, message: T) -> Result<(), NotSent<T>> {
        let mut state = self.0.state.lock();
        if !state.has_receiver {
            return Err(NotSent::Closed(message));
        }
        if state.messages.len() >= state.messages_max {
            return Err(NotSent::Full(message));
        }
        state.messages.push_back(message);
        let receiver = state.receiver.take();
        drop(state);
        if let Some(receiver) = receiver {
            receiver.wake();
        }
        Ok(())
    }

    async fn send_with_room(&self, mut message: T) -> Result<(), SendError<T>> {
        loop {
            // It gets every notification from here on.
            let room = self.0.room.notified();
            match self.try_send(message) {
                Ok(()) => return Ok(()),
                Err(NotSent::Closed(message)) => return Err(SendError(message)),
                Err(NotSent::Full(unsent)) => message = unsent,
            }
            room.await;
        }
    }
}

impl<T: Send> mpsc::MpscSender<Mpsc, T> for Sender<T> {
    async fn send(&self, message: T) -> Result<(), SendError<T>> {
        // Boxed: this future is a part of many others, and hardly ever waits.
        let waiting = match self.try_send(message) {
            Ok(()) => return Ok(()),
            Err(NotSent::Closed(message)) => return Err(SendError(message)),
            Err(NotSent::Full(message)) => Box::pin(self.send_with_room(message)),
        };
        waiting.await
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(Arc::clone(&self.0))
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.state.lock().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.senders -= 1;
        let is_last = state.senders == 0;
        let receiver = state.receiver.take_if(|_| is_last);
        drop(state);
        if let Some(receiver) = receiver {
            receiver.wake();
        }
    }
}

impl<T: Send> mpsc::MpscWeakSender<Mpsc, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        let mut state = self.0.state.lock();
        (state.senders > 0).then(|| {
            state.senders += 1;
            Sender(Arc::clone(&self.0))
        })
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Receiver<T> {
    /// If there is no message yet, `waker` is woken by the next one.
    fn take(&self, waker: Option<&Waker>) -> Result<T, TryRecvError> {
        let mut state = self.0.state.lock();
        let was_full = state.messages.len() >= state.messages_max;
        let Some(message) = state.messages.pop_front() else {
            if state.senders == 0 {
                return Err(TryRecvError::Disconnected);
            }
            if let Some(waker) = waker
                && !state
                    .receiver
                    .as_ref()
                    .is_some_and(|it| it.will_wake(waker))
            {
                state.receiver = Some(waker.clone());
            }
            return Err(TryRecvError::Empty);
        };
        if state.messages.is_empty() {
            // The next message gets the first place.
            state.messages.clear();
            state.messages.shrink_to(KEPT_MESSAGES);
        }
        drop(state);
        if was_full {
            self.0.room.notify_waiters();
        }
        Ok(message)
    }

    fn poll_recv(&self, context: &mut Context<'_>) -> Poll<Option<T>> {
        let budget = ready!(coop::poll_proceed(context));
        let message = match self.take(Some(context.waker())) {
            Ok(message) => Some(message),
            Err(TryRecvError::Disconnected) => None,
            Err(TryRecvError::Empty) => return Poll::Pending,
        };
        budget.made_progress();
        Poll::Ready(message)
    }
}

impl<T: Send> mpsc::MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + Send {
        poll_fn(|context| self.poll_recv(context))
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.take(None)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.has_receiver = false;
        let left = (std::mem::take(&mut state.messages), state.receiver.take());
        drop(state);
        // Outside the lock: a message can hold a sender.
        drop(left);
        self.0.room.notify_waiters();
    }
}
