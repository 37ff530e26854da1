//! One outgoing connection to another broker, on which many requests travel at once.
//!
//! There are two connections to each peer, so that a megabyte of batches never delays a heartbeat:
//! one for *control* (votes, heartbeats, leader hints) and one for *data* (entries, snapshots).
//!
//! When the stream ends, all unanswered requests on it fail at once, and nothing is sent twice.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use qute_env::Threshold;
use qute_env::collections::HashMap;
use qute_proto::ids::BrokerId;
use qute_proto::internal::{FrameKind, PeerFrame};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::frames::{FrameQueue, Urgency};
use super::retry::retry_pause;

/// Queued and unanswered bytes of one connection, at most.
const IN_FLIGHT_BYTES_MAX: Threshold<usize> =
    Threshold::new("raft.connection_bytes_max", 64 << 20, &[64 << 10]);

/// What a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Traffic {
    /// Votes, heartbeats and leader hints.
    Control,
    /// Entries and snapshots.
    Data,
}

/// Why a request has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RequestError {
    /// There is no connection, or it broke before the answer came.
    #[error("broker {0} is not connected")]
    NotConnected(BrokerId),
    /// The answer did not come in time.
    #[error("no answer in time")]
    Timeout,
    /// The peer did not handle the request, for example because it has no such replica.
    #[error("refused by the peer: {0}")]
    Refused(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Opening,
    Open,
    /// With the reason, if one of the two brokers has refused the other.
    Closed(Option<String>),
}

#[derive(Default)]
struct Requests {
    last_id: u64,
    last_answer: Option<Instant>,
    unanswered: HashMap<u64, UnansweredRequest>,
    /// The queue of the stream that is open.
    queue: Option<Arc<FrameQueue>>,
}

/// A request without its answer. Its bytes count as in flight until the answer arrives, even if
/// nobody looks at it then: a caller that waits for room must not wait for itself. They are also
/// released with the [`PendingAnswer`].
struct UnansweredRequest {
    answer: oneshot::Sender<PeerFrame>,
    _in_flight: OwnedSemaphorePermit,
}

/// A connection as its users see it.
pub(crate) struct PeerConnection {
    pub(super) peer: BrokerId,
    pub(super) traffic: Traffic,
    pub(crate) created_at: Instant,
    // Held for one map operation or one push, never across an await.
    requests: Mutex<Requests>,
    state: watch::Sender<State>,
    in_flight: Arc<Semaphore>,
    /// Snapshots do not count in `in_flight`: a large one that the peer installs would keep back the
    /// entries of all groups.
    snapshots: Arc<Semaphore>,
    pub(super) retry_now: Notify,
}

impl PeerConnection {
    pub(crate) fn new(peer: BrokerId, traffic: Traffic) -> Arc<Self> {
        Arc::new(Self {
            peer,
            traffic,
            created_at: Instant::now(),
            requests: Mutex::default(),
            state: watch::Sender::new(State::Opening),
            in_flight: Arc::new(Semaphore::new(IN_FLIGHT_BYTES_MAX.get())),
            snapshots: Arc::new(Semaphore::new(1)),
            retry_now: Notify::new(),
        })
    }

    /// Ends the back-off, because the peer has shown that it is there.
    pub(super) fn retry_now(&self) {
        self.retry_now.notify_one();
    }

    pub(super) fn is_open(&self) -> bool {
        *self.state.borrow() == State::Open
    }

    /// Whether a request would leave, now or after the first attempt to connect.
    pub(crate) fn is_reachable(&self) -> bool {
        !matches!(*self.state.borrow(), State::Closed(_))
    }

    /// Delays a request that would probably fail: the connection is closed, or the peer has `refused_for` some time. The pause
    /// grows with the number of callers that wait, and ends when a closed connection opens.
    pub(crate) async fn wait_to_retry(&self, refused_for: Duration) {
        let mut state = self.state.subscribe();
        let waiting = self.state.receiver_count();
        if self.is_reachable() {
            sleep(retry_pause(refused_for, waiting)).await;
        } else {
            let opened = state.wait_for(|state| *state == State::Open);
            let _ = timeout(retry_pause(Duration::MAX, waiting), opened).await;
        }
    }

    /// Whether an answer has arrived lately, for whichever group, and even if it came too late.
    pub(crate) fn has_answered(&self, within: Duration) -> bool {
        let last = self.requests.lock().last_answer;
        last.is_some_and(|last| last.elapsed() < within)
    }

    /// Why the last attempt was refused, by this broker or by the peer.
    pub(super) fn refusal(&self) -> Option<String> {
        match &*self.state.borrow() {
            State::Closed(refusal) => refusal.clone(),
            State::Opening | State::Open => None,
        }
    }

    /// Sends a request. The requests of one caller leave in the order of its calls.
    ///
    /// Waits for the first attempt to connect and for room among the bytes in flight, but never
    /// beyond `deadline`.
    pub(crate) async fn send(
        self: &Arc<Self>,
        frame: PeerFrame,
        urgency: Urgency,
        deadline: Instant,
    ) -> Result<PendingAnswer, RequestError> {
        let bytes = frame.encoded_len();
        let (limit, permits) = if frame.kind() == FrameKind::SnapshotRequest {
            (&self.snapshots, 1)
        } else {
            let permits = u32::try_from(bytes.clamp(1, IN_FLIGHT_BYTES_MAX.get()));
            let permits = permits.map_err(|error| RequestError::Refused(error.to_string()))?;
            (&self.in_flight, permits)
        };
        let permit = match Arc::clone(limit).try_acquire_many_owned(permits) {
            Ok(permit) if self.is_open() => permit,
            unused => {
                drop(unused);
                // Boxed: few requests have to wait.
                let room = Box::pin(timeout_at(deadline, self.wait_for_room(limit, permits)));
                room.await.map_err(|_elapsed| RequestError::Timeout)??
            }
        };
        self.submit(frame, bytes, urgency, permit)
    }

    async fn wait_for_room(
        &self,
        limit: &Arc<Semaphore>,
        permits: u32,
    ) -> Result<OwnedSemaphorePermit, RequestError> {
        let mut state = self.state.subscribe();
        let attempted = state.wait_for(|state| *state != State::Opening).await;
        if !attempted.is_ok_and(|state| *state == State::Open) {
            return Err(RequestError::NotConnected(self.peer));
        }
        let permit = Arc::clone(limit).acquire_many_owned(permits).await;
        permit.map_err(|_| RequestError::NotConnected(self.peer))
    }

    fn submit(
        self: &Arc<Self>,
        mut frame: PeerFrame,
        frame_bytes: usize,
        urgency: Urgency,
        permit: OwnedSemaphorePermit,
    ) -> Result<PendingAnswer, RequestError> {
        let (sender, answer) = oneshot::channel();
        let mut requests = self.requests.lock();
        requests.last_id += 1;
        let id = requests.last_id;
        frame.correlation_id = id;
        // Under the lock, so that ids and frames have the same order.
        let is_queued = requests
            .queue
            .as_ref()
            .is_some_and(|queue| queue.push(frame, frame_bytes, urgency));
        if !is_queued {
            return Err(RequestError::NotConnected(self.peer));
        }
        let unanswered = UnansweredRequest {
            answer: sender,
            _in_flight: permit,
        };
        let behind = requests.unanswered.len();
        requests.unanswered.insert(id, unanswered);
        drop(requests);
        Ok(PendingAnswer {
            connection: Arc::clone(self),
            id,
            frame_bytes,
            behind,
            answer,
        })
    }

    /// Sends a frame that has no answer; `false` if there is no connection.
    pub(crate) fn notify(&self, frame: PeerFrame) -> bool {
        let bytes = frame.encoded_len();
        let requests = self.requests.lock();
        requests
            .queue
            .as_ref()
            .is_some_and(|queue| queue.push(frame, bytes, Urgency::Now))
    }

    pub(super) fn on_answer(&self, frame: PeerFrame) {
        let unanswered = {
            let mut requests = self.requests.lock();
            requests.last_answer = Some(Instant::now());
            requests.unanswered.remove(&frame.correlation_id)
        };
        if let Some(unanswered) = unanswered {
            // The caller may have stopped waiting.
            let _ = unanswered.answer.send(frame);
        }
    }

    pub(super) fn on_open(&self, queue: Arc<FrameQueue>) {
        self.requests.lock().queue = Some(queue);
        self.state.send_replace(State::Open);
    }

    pub(super) fn on_closed(&self, refusal: Option<String>) {
        self.state.send_replace(State::Closed(refusal));
        let failed = {
            let mut requests = self.requests.lock();
            requests.queue = None;
            std::mem::take(&mut requests.unanswered)
        };
        // Outside the lock, because dropping them wakes their callers.
        drop(failed);
    }
}

/// An answer to come. Dropping it cancels the request, and takes its frame back if it has not been
/// sent yet: on a slow connection, a repeated request must not wait behind cancelled ones.
pub(crate) struct PendingAnswer {
    connection: Arc<PeerConnection>,
    id: u64,
    /// The size of the request.
    pub(crate) frame_bytes: usize,
    /// So many others were unanswered when it was sent.
    pub(crate) behind: usize,
    answer: oneshot::Receiver<PeerFrame>,
}

impl PendingAnswer {
    /// Waits for the answer.
    ///
    /// # Cancel safety
    /// Safe: the wait can be repeated.
    pub(crate) async fn wait(&mut self, deadline: Instant) -> Result<PeerFrame, RequestError> {
        let answer = timeout_at(deadline, poll_fn(|context| self.poll(context))).await;
        answer.unwrap_or(Err(RequestError::Timeout))
    }

    /// The answer, without a deadline.
    pub(crate) fn poll(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<PeerFrame, RequestError>> {
        Poll::Ready(match ready!(Pin::new(&mut self.answer).poll(context)) {
            Err(_closed) => Err(RequestError::NotConnected(self.connection.peer)),
            Ok(frame) if frame.failure.is_empty() => Ok(frame),
            Ok(frame) => Err(RequestError::Refused(frame.failure)),
        })
    }
}

impl Drop for PendingAnswer {
    fn drop(&mut self) {
        let mut requests = self.connection.requests.lock();
        let unanswered = requests.unanswered.remove(&self.id);
        if unanswered.is_some()
            && let Some(queue) = &requests.queue
        {
            queue.withdraw(self.id);
        }
        drop(requests);
        // Outside the lock, and after the frame has been withdrawn: this releases its bytes.
        drop(unanswered);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn retries_on_a_closed_connection_are_spread_until_it_opens() {
        let connection = PeerConnection::new(BrokerId(2), Traffic::Data);
        connection.on_closed(None);
        let mut retries = Vec::new();
        for _ in 0..500 {
            let connection = Arc::clone(&connection);
            retries.push(tokio::spawn(async move {
                connection.wait_to_retry(Duration::ZERO).await
            }));
        }
        sleep(Duration::from_millis(1005)).await;
        assert_eq!(retries.iter().filter(|it| it.is_finished()).count(), 100);
        connection.on_open(Arc::new(FrameQueue::new()));
        sleep(Duration::from_millis(1)).await;
        assert!(retries.iter().all(|it| it.is_finished()));
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_request_releases_its_frame_and_its_bytes() {
        let connection = PeerConnection::new(BrokerId(2), Traffic::Data);
        let queue = Arc::new(FrameQueue::new());
        connection.on_open(Arc::clone(&queue));
        let frame = PeerFrame {
            payload: vec![0; 1 << 20].into(),
            ..Default::default()
        };
        // The peer takes nothing, as on a connection that is stuck.
        for _ in 0..3 {
            let deadline = Instant::now() + Duration::from_secs(5);
            let sent = connection.send(frame.clone(), Urgency::Now, deadline).await;
            let mut answer = sent.unwrap();
            assert!(queue.bytes() > 1 << 20);
            assert_eq!(answer.wait(deadline).await, Err(RequestError::Timeout));
            assert!(connection.in_flight.available_permits() < IN_FLIGHT_BYTES_MAX.get());
            drop(answer);
            assert_eq!(queue.bytes(), 0);
            assert_eq!(
                connection.in_flight.available_permits(),
                IN_FLIGHT_BYTES_MAX.get()
            );
        }
    }
}
