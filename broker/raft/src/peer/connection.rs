//! One outgoing connection to another broker, on which many requests travel at once.
//!
//! There are two connections to each peer, so that a megabyte of batches never delays a heartbeat:
//! one for *control* (votes, heartbeats, leader hints) and one for *data* (entries, snapshots).
//!
//! ```text
//!              address known                 hello answered
//!   Closed ---------------------> Opening ---------------------> Open
//!     ^                              |  refused or timed out       |  broken or superseded (S23)
//!     '----- back-off with jitter ---'-----------------------------'
//! ```
//!
//! One task ([`run`]) owns the stream; everybody else uses [`PeerConnection`]. When the stream ends, all
//! unanswered requests on it fail at once, and nothing is sent twice. A refusal by the peer is shown
//! and tried again, whatever its code.

use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use parking_lot::Mutex;
use prost::Message;
use qute_env::Threshold;
use qute_env::collections::HashMap;
use qute_proto::ids::BrokerId;
use qute_proto::internal::peer_client::PeerClient;
use qute_proto::internal::{FrameKind, PeerFrame, PeerHello, PeerMessage};
use rand::RngExt;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};

use super::Context;
use super::dial::{Dial, connector};
use super::frames::{FrameQueue, Urgency};
use super::identity::{AcceptedPeer, wall_ms};

/// Bytes of one message between brokers, at most: one frame can carry a large snapshot.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Bytes of one snapshot, at most, because it travels in one frame. A state machine keeps its state
/// below.
pub const SNAPSHOT_BYTES_MAX: usize = MESSAGE_BYTES_MAX - (1 << 20);

// HTTP/2 settings between brokers; the listener uses the same.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 8 << 20;
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
pub(crate) const HTTP2_FRAME_BYTES: u32 = 256 << 10;

/// Queued and unanswered bytes of one connection, at most.
const IN_FLIGHT_BYTES_MAX: Threshold<usize> =
    Threshold::new("raft.connection_bytes_max", 64 << 20, &[64 << 10]);

const CONNECT_DEADLINE: Duration = Duration::from_secs(2);
const HELLO_DEADLINE: Duration = Duration::from_secs(2);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// A quiet control connection carries an empty message this often, by which the peer knows that this process is alive.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
const KEEP_ALIVE_DEADLINE: Duration = Duration::from_secs(2);
const BACK_OFF_MIN: Duration = Duration::from_millis(50);
const BACK_OFF_MAX: Duration = Duration::from_secs(1);

/// How often a refusal is logged while it lasts.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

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
    peer: BrokerId,
    traffic: Traffic,
    // Held for one map operation or one push, never across an await.
    requests: Mutex<Requests>,
    state: watch::Sender<State>,
    in_flight: Arc<Semaphore>,
    /// Snapshots do not count in `in_flight`: a large one that the peer installs would keep back the
    /// entries of all groups.
    snapshots: Arc<Semaphore>,
    retry_now: Notify,
}

/// An answer to come. Dropping it cancels the request, and takes its frame back if it has not been
/// sent yet: on a slow connection, a repeated request must not wait behind cancelled ones.
pub(crate) struct PendingAnswer {
    connection: Arc<PeerConnection>,
    id: u64,
    /// The size of the request.
    pub(crate) frame_bytes: usize,
    answer: oneshot::Receiver<PeerFrame>,
}

impl PeerConnection {
    pub(super) fn new(peer: BrokerId, traffic: Traffic) -> Arc<Self> {
        Arc::new(Self {
            peer,
            traffic,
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
        let sent = async {
            let mut state = self.state.subscribe();
            let attempted = state.wait_for(|state| *state != State::Opening).await;
            if !attempted.is_ok_and(|state| *state == State::Open) {
                return Err(RequestError::NotConnected(self.peer));
            }
            let bytes = frame.encoded_len();
            let (limit, permits) = if frame.kind() == FrameKind::SnapshotRequest {
                (&self.snapshots, 1)
            } else {
                let permits = u32::try_from(bytes.clamp(1, IN_FLIGHT_BYTES_MAX.get()));
                (&self.in_flight, permits.unwrap_or(u32::MAX))
            };
            let permit = Arc::clone(limit)
                .acquire_many_owned(permits)
                .await
                .map_err(|_| RequestError::NotConnected(self.peer))?;
            self.submit(frame, bytes, urgency, permit)
        };
        match tokio::time::timeout_at(deadline, sent).await {
            Ok(result) => result,
            Err(_elapsed) => Err(RequestError::Timeout),
        }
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
        requests.unanswered.insert(id, unanswered);
        drop(requests);
        Ok(PendingAnswer {
            connection: Arc::clone(self),
            id,
            frame_bytes,
            answer,
        })
    }

    /// Sends a frame that has no answer; `false` if there is no connection.
    pub(super) fn notify(&self, frame: PeerFrame) -> bool {
        let bytes = frame.encoded_len();
        let requests = self.requests.lock();
        requests
            .queue
            .as_ref()
            .is_some_and(|queue| queue.push(frame, bytes, Urgency::Now))
    }

    fn on_answer(&self, frame: PeerFrame) {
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

    fn on_open(&self, queue: Arc<FrameQueue>) {
        self.requests.lock().queue = Some(queue);
        self.state.send_replace(State::Open);
    }

    fn on_closed(&self, refusal: Option<String>) {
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

impl PendingAnswer {
    /// Waits for the answer.
    ///
    /// # Cancel safety
    /// Safe: the wait can be repeated.
    pub(crate) async fn wait(&mut self, deadline: Instant) -> Result<PeerFrame, RequestError> {
        match tokio::time::timeout_at(deadline, &mut self.answer).await {
            Err(_elapsed) => Err(RequestError::Timeout),
            Ok(Err(_closed)) => Err(RequestError::NotConnected(self.connection.peer)),
            Ok(Ok(frame)) if frame.failure.is_empty() => Ok(frame),
            Ok(Ok(frame)) => Err(RequestError::Refused(frame.failure)),
        }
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

/// How a stream ended.
enum End {
    Shutdown,
    /// One of the two brokers has refused the other.
    Refused(String),
    Broken(String),
}

/// Connects again and again until the shutdown.
pub(super) async fn run(connection: Arc<PeerConnection>, context: Arc<Context>) {
    let mut back_off = BACK_OFF_MIN;
    let mut is_outage_logged = false;
    let mut warned: Option<Instant> = None;
    loop {
        let mut addresses = context.addresses.subscribe();
        let mut cluster = context.cluster.subscribe();
        let started = Instant::now();
        let end = connect_and_serve(&connection, &context).await;
        if connection.is_open() {
            back_off = BACK_OFF_MIN;
            is_outage_logged = false;
            warned = None;
        }
        let refusal = match end {
            End::Shutdown => {
                connection.on_closed(None);
                return;
            }
            End::Refused(reason) => {
                back_off = BACK_OFF_MAX;
                if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
                    warned = Some(Instant::now());
                    tracing::warn!(peer = %connection.peer, reason, "no connection to a peer");
                }
                Some(reason)
            }
            End::Broken(reason) => {
                // Once per outage: a missing peer is not news every second.
                if !std::mem::replace(&mut is_outage_logged, true) {
                    tracing::info!(
                        peer = %connection.peer, traffic = ?connection.traffic, reason,
                        "no connection to a peer"
                    );
                }
                None
            }
        };
        connection.on_closed(refusal);
        let jittered = back_off.mul_f64(qute_env::random::rng().random_range(0.5..1.5));
        back_off = (back_off * 2).min(BACK_OFF_MAX);
        tokio::select! {
            () = tokio::time::sleep_until(started + jittered) => {}
            () = connection.retry_now.notified() => {}
            _ = addresses.changed() => {}
            _ = cluster.changed() => {}
            () = context.shutdown.cancelled() => return,
        }
    }
}

async fn connect_and_serve(connection: &Arc<PeerConnection>, context: &Arc<Context>) -> End {
    let queue = Arc::new(FrameQueue::new());
    let work = async {
        let Some(address) = context.address(connection.peer) else {
            return End::Broken("its address is not known".to_owned());
        };
        let Some(hello) = context.hello() else {
            return End::Broken("this broker does not belong to a cluster yet".to_owned());
        };
        match open(connection, context, &address, hello, &queue).await {
            Ok((inbound, peer)) => {
                connection.on_open(Arc::clone(&queue));
                serve(connection, context, inbound, peer).await
            }
            Err(end) => end,
        }
    };
    let end = tokio::select! {
        end = work => end,
        () = context.shutdown.cancelled() => End::Shutdown,
    };
    // However it ended: the HTTP/2 connection lasts until then, and the peer would hear this broker for ever.
    queue.close();
    end
}

async fn open(
    connection: &PeerConnection,
    context: &Context,
    address: &str,
    hello: PeerHello,
    queue: &Arc<FrameQueue>,
) -> Result<(tonic::Streaming<PeerMessage>, AcceptedPeer), End> {
    let broken = |reason: &dyn std::fmt::Display| End::Broken(format!("{address}: {reason}"));
    let channel = connect(address, &context.dial).await.map_err(|error| {
        if is_refused(&error) {
            context.known.unreachable(connection.peer);
            context.review_requested.notify_one();
        }
        broken(&error)
    })?;
    let mut client = PeerClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let interval = match connection.traffic {
        Traffic::Control => HEARTBEAT_INTERVAL,
        Traffic::Data => KEEP_ALIVE_INTERVAL,
    };
    let outbound = outbound(hello, Arc::clone(queue), interval);
    let answered = tokio::time::timeout(HELLO_DEADLINE, async {
        let mut inbound = client.stream(outbound).await?.into_inner();
        let first = inbound.message().await?;
        Ok::<_, tonic::Status>((inbound, first))
    });
    let (inbound, first) = answered
        .await
        .map_err(|_| broken(&"no hello in time"))?
        .map_err(|status| broken(&status.message()))?;
    let first = first.ok_or_else(|| broken(&"the stream ended before the hello"))?;
    if let Some(refused) = first.refused {
        let reason = format!(
            "the broker at {address} refuses this one: {}",
            refused.message
        );
        return Err(End::Refused(reason));
    }
    let time_ms = first.time_ms;
    let hello = first.hello.ok_or_else(|| broken(&"no hello"))?;
    if hello.broker_id != connection.peer.0 {
        return Err(broken(&format_args!(
            "broker {} answers there",
            hello.broker_id
        )));
    }
    let peer = context.accept(&hello).map_err(|refusal| {
        End::Refused(format!(
            "this broker refuses the one at {address}: {refusal}"
        ))
    })?;
    context.known.heard(&peer, time_ms);
    Ok((inbound, peer))
}

/// Connects to another broker, with the settings that brokers use among themselves.
async fn connect(address: &str, dial: &Dial) -> Result<Channel, tonic::transport::Error> {
    Endpoint::from_shared(format!("http://{address}"))?
        .executor(qute_env::task::Executor)
        .connect_timeout(CONNECT_DEADLINE)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(HTTP2_FRAME_BYTES)
        .http2_adaptive_window(false)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_DEADLINE)
        .keep_alive_while_idle(true)
        .connect_with_connector(connector(Dial::clone(dial)))
        .await
}

/// Whether nobody listens at the address.
fn is_refused(error: &(dyn std::error::Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let mut causes = causes.filter_map(|cause| cause.downcast_ref::<std::io::Error>());
    causes.any(|cause| cause.kind() == std::io::ErrorKind::ConnectionRefused)
}

/// The hello, then the queued frames. A quiet stream carries an empty message at each interval, so that
/// the peer knows that this process is alive (S23).
fn outbound(
    hello: PeerHello,
    queue: Arc<FrameQueue>,
    interval: Duration,
) -> impl Stream<Item = PeerMessage> + Send + 'static {
    let first = PeerMessage {
        hello: Some(hello),
        time_ms: wall_ms(),
        ..Default::default()
    };
    let last_sent = Instant::now();
    futures::stream::unfold(
        (Some(first), queue, last_sent),
        move |(first, queue, mut last_sent)| async move {
            if let Some(first) = first {
                return Some((first, (None, queue, last_sent)));
            }
            let next = queue.next(&mut last_sent);
            let mut message = match tokio::time::timeout(interval, next).await {
                Ok(message) => message?,
                Err(_elapsed) => PeerMessage::default(),
            };
            message.time_ms = wall_ms();
            Some((message, (None, queue, last_sent)))
        },
    )
}

async fn serve(
    connection: &PeerConnection,
    context: &Context,
    mut inbound: tonic::Streaming<PeerMessage>,
    peer: AcceptedPeer,
) -> End {
    tracing::debug!(
        peer = %connection.peer, traffic = ?connection.traffic,
        protocol_version = peer.protocol_version, "connected to a peer"
    );
    let end = loop {
        let message = tokio::select! {
            message = inbound.message() => message,
            () = peer.superseded.cancelled() => {
                break End::Broken("another process has taken over its broker id".to_owned());
            }
        };
        match message {
            Ok(Some(message)) => {
                context.known.heard(&peer, message.time_ms);
                for frame in message.frames {
                    match frame.kind() {
                        FrameKind::Unreachable => context.known.cannot_connect(&peer),
                        _ => connection.on_answer(frame),
                    }
                }
            }
            Ok(None) => break End::Broken("the peer ended the stream".to_owned()),
            Err(status) => break End::Broken(status.message().to_owned()),
        }
    };
    context.known.lost(&peer);
    end
}

#[cfg(test)]
mod tests {
    use super::*;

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
