//! Frames that wait for a peer stream.
//!
//! What is queued while a message is on its way travels together in the next one, up to about a
//! megabyte. Heartbeats and their answers are *lazy*: when many groups produce them, they wait a
//! few milliseconds for each other, so that 1,000 groups do not make 1,000 messages. A single
//! heartbeat on a quiet broker does not wait.
//!
//! Any task pushes frames; the task of the stream takes them. The queue counts bytes but does not
//! limit them: senders have reserved them before ([`super::connection`]), and answers belong to
//! requests that were limited.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use qute_env::Threshold;
use qute_proto::internal::{PeerFrame, PeerMessage};
use tokio::sync::Notify;
use tokio::time::Instant;

/// A message is closed once it holds this many bytes. One frame may be larger.
pub(super) const MESSAGE_BYTES: Threshold<usize> =
    Threshold::new("raft.message_bytes", 1 << 20, &[256, 8 << 10]);

/// Frames of one message, at most.
const MESSAGE_FRAMES_MAX: Threshold<usize> =
    Threshold::new("raft.message_frames_max", 4096, &[1, 4]);

/// Lazy frames leave at most this often.
const LAZY_INTERVAL: Duration = Duration::from_millis(5);

/// How soon a frame must leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// With the next message.
    Now,
    /// Within [`LAZY_INTERVAL`].
    Lazy,
}

#[derive(Default)]
struct State {
    // Each with its encoded size.
    frames: VecDeque<(usize, PeerFrame)>,
    bytes: usize,
    urgent: bool,
    /// The last message had several frames.
    is_busy: bool,
    closed: bool,
}

/// Frames for one stream, in order.
pub(super) struct FrameQueue {
    // Held to push, take or count, never across an await.
    state: Mutex<State>,
    changed: Notify,
    messages: metrics::Counter,
    frames: metrics::Counter,
}

impl FrameQueue {
    pub(crate) fn new() -> Self {
        Self {
            state: Mutex::default(),
            changed: Notify::new(),
            messages: qute_metrics::broker::RAFT_PEER_MESSAGES.with([]),
            frames: qute_metrics::broker::RAFT_PEER_FRAMES.with([]),
        }
    }

    /// Queues a frame with about this encoded size; `false` if the stream is gone.
    pub(crate) fn push(&self, frame: PeerFrame, size: usize, urgency: Urgency) -> bool {
        {
            let mut state = self.state.lock();
            if state.closed {
                return false;
            }
            state.frames.push_back((size, frame));
            state.bytes += size;
            state.urgent |= urgency == Urgency::Now;
        }
        self.changed.notify_one();
        true
    }

    /// Removes the frame with this correlation id if it has not been taken yet.
    pub(super) fn withdraw(&self, correlation_id: u64) {
        let mut state = self.state.lock();
        let found = state
            .frames
            .iter()
            .position(|(_, frame)| frame.correlation_id == correlation_id);
        if let Some((size, _)) = found.and_then(|at| state.frames.remove(at)) {
            state.bytes -= size;
            state.urgent &= !state.frames.is_empty();
        }
    }

    /// The encoded size of all queued frames.
    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Ends the stream once the queued frames have been taken.
    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.changed.notify_one();
    }

    /// The next message; `None` after [`close`](Self::close). `last_sent` is when the previous one
    /// was taken.
    ///
    /// # Cancel safety
    /// Safe: frames are taken at the end.
    pub(crate) async fn next(&self, last_sent: &mut Instant) -> Option<PeerMessage> {
        let mut has_yielded = false;
        loop {
            // Registered before the check, so that no push in between is missed.
            let changed = self.changed.notified();
            match self.next_step(*last_sent) {
                NextMessage::Take if !has_yielded && self.state.lock().is_busy => {
                    // Other groups that are ready to run add their frames first.
                    tokio::task::yield_now().await;
                    has_yielded = true;
                }
                NextMessage::Take => break,
                NextMessage::Closed => return None,
                NextMessage::Empty => changed.await,
                NextMessage::Until(when) => {
                    let _ = tokio::time::timeout_at(when, changed).await;
                }
            }
        }
        *last_sent = Instant::now();
        Some(self.take())
    }

    fn next_step(&self, last_sent: Instant) -> NextMessage {
        let state = self.state.lock();
        if state.frames.is_empty() {
            return if state.closed {
                NextMessage::Closed
            } else {
                NextMessage::Empty
            };
        }
        let lazy_at = last_sent + LAZY_INTERVAL;
        if state.urgent
            || state.closed
            || state.bytes >= MESSAGE_BYTES.get()
            || lazy_at <= Instant::now()
        {
            NextMessage::Take
        } else {
            NextMessage::Until(lazy_at)
        }
    }

    fn take(&self) -> PeerMessage {
        let mut state = self.state.lock();
        let mut message = PeerMessage::default();
        let mut bytes = 0;
        let (bytes_max, frames_max) = (MESSAGE_BYTES.get(), MESSAGE_FRAMES_MAX.get());
        while bytes < bytes_max && message.frames.len() < frames_max {
            let Some((size, frame)) = state.frames.pop_front() else {
                break;
            };
            bytes += size;
            message.frames.push(frame);
        }
        self.messages.increment(1);
        self.frames.increment(message.frames.len() as u64);
        state.bytes -= bytes;
        state.is_busy = message.frames.len() > 1 && state.frames.is_empty();
        // The remaining frames did not fit, and need not wait for others.
        state.urgent = !state.frames.is_empty();
        message
    }
}

enum NextMessage {
    Take,
    Closed,
    Empty,
    Until(Instant),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(payload: usize) -> PeerFrame {
        PeerFrame {
            payload: vec![0; payload].into(),
            ..Default::default()
        }
    }

    fn long_ago() -> Instant {
        Instant::now()
            .checked_sub(Duration::from_secs(60))
            .unwrap_or_else(Instant::now)
    }

    #[tokio::test]
    async fn queue_with_many_frames_packs_them_into_one_message() {
        let queue = FrameQueue::new();
        for _ in 0..100 {
            queue.push(frame(10), 10, Urgency::Now);
        }
        let message = queue.next(&mut long_ago()).await.unwrap();
        assert_eq!(message.frames.len(), 100);
    }

    #[tokio::test]
    async fn queue_that_is_busy_takes_the_frames_of_tasks_that_are_ready() {
        let queue = std::sync::Arc::new(FrameQueue::new());
        let mut last = long_ago();
        for (before, expected) in [(1, 1), (2, 2)] {
            for _ in 0..before {
                queue.push(frame(1), 1, Urgency::Now);
            }
            queue.next(&mut last).await.unwrap();
            queue.push(frame(1), 1, Urgency::Now);
            let other = std::sync::Arc::clone(&queue);
            let ready = tokio::spawn(async move { other.push(frame(1), 1, Urgency::Now) });
            assert_eq!(queue.next(&mut last).await.unwrap().frames.len(), expected);
            ready.await.unwrap();
            queue.take();
        }
    }

    #[tokio::test]
    async fn queue_with_megabytes_splits_them_into_messages() {
        let queue = FrameQueue::new();
        for _ in 0..4 {
            queue.push(frame(700 << 10), 700 << 10, Urgency::Now);
        }
        let mut last = long_ago();
        assert_eq!(queue.next(&mut last).await.unwrap().frames.len(), 2);
        assert_eq!(queue.next(&mut last).await.unwrap().frames.len(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn queue_with_lazy_frames_waits_for_more_unless_it_was_quiet() {
        let queue = FrameQueue::new();
        let mut last = Instant::now();
        tokio::time::advance(Duration::from_secs(1)).await;
        let before = Instant::now();
        queue.push(frame(1), 1, Urgency::Lazy);
        queue.next(&mut last).await.unwrap();
        assert_eq!(Instant::now(), before, "quiet: at once");
        queue.push(frame(1), 1, Urgency::Lazy);
        queue.push(frame(1), 1, Urgency::Lazy);
        assert_eq!(queue.next(&mut last).await.unwrap().frames.len(), 2);
        assert_eq!(Instant::now(), before + LAZY_INTERVAL, "busy: together");
    }

    #[tokio::test]
    async fn queue_with_a_frame_taken_back_sends_the_others_in_order() {
        let queue = FrameQueue::new();
        for id in 1..=3 {
            let numbered = PeerFrame {
                correlation_id: id,
                ..frame(10)
            };
            queue.push(numbered, 10, Urgency::Now);
        }
        queue.withdraw(2);
        queue.withdraw(9);
        let message = queue.next(&mut long_ago()).await.unwrap();
        let ids = message.frames.iter().map(|frame| frame.correlation_id);
        assert_eq!(ids.collect::<Vec<_>>(), [1, 3]);
        assert_eq!(queue.bytes(), 0);
        queue.withdraw(1);
    }

    #[tokio::test]
    async fn queue_that_is_closed_gives_what_it_holds_and_then_ends() {
        let queue = FrameQueue::new();
        queue.push(frame(1), 1, Urgency::Lazy);
        queue.close();
        assert!(!queue.push(frame(1), 1, Urgency::Now));
        let mut last = Instant::now();
        assert!(queue.next(&mut last).await.is_some());
        assert!(queue.next(&mut last).await.is_none());
    }
}
