//! The task that keeps one outgoing connection up.
//!
//! ```text
//!              address known                 hello answered
//!   Closed ---------------------> Opening ---------------------> Open
//!     ^                              |  refused or timed out       |  broken or superseded (S23)
//!     '----- back-off with jitter ---'-----------------------------'
//! ```
//!
//! It owns the stream; everybody else uses [`PeerConnection`]. A refusal by the peer is shown and tried again, whatever
//! its code.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use qute_env::seldom;
use qute_proto::internal::{FrameKind, PeerHello, PeerMessage};
use qute_proto::streaming::{self, Incoming};
use rand::RngExt;
use tokio::time::{Instant, Sleep};
use tonic::transport::{Channel, Endpoint};

use super::clock::wall_ms;
use super::connection::{PeerConnection, Traffic};
use super::context::Context;
use super::dial::{Dial, connector};
use super::frames::FrameQueue;
use super::identity::AcceptedPeer;
use crate::codec::MESSAGE_BYTES_MAX;

const STREAM_PATH: &str = "/qute.internal.v1.Peer/Stream";

// HTTP/2 settings between brokers; the listener uses the same.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 8 << 20;
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
pub(crate) const HTTP2_FRAME_BYTES: u32 = 256 << 10;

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
        biased;
        () = seldom(context.shutdown.cancelled()) => End::Shutdown,
        () = seldom(context.ages.outdated.cancelled()) => {
            End::Refused("this data directory is a copy or an old backup".to_owned())
        }
        end = work => end,
    };
    // However it ended: the HTTP/2 connection lasts until then, and the peer would hear this broker for ever.
    queue.close();
    end
}

async fn open(
    connection: &PeerConnection,
    context: &Arc<Context>,
    address: &str,
    hello: PeerHello,
    queue: &Arc<FrameQueue>,
) -> Result<(Incoming<PeerMessage>, AcceptedPeer), End> {
    let broken = |reason: &dyn std::fmt::Display| End::Broken(format!("{address}: {reason}"));
    let channel = connect(address, &context.dial).await.map_err(|error| {
        if is_refused(&error) {
            context.known.unreachable(connection.peer);
            context.review_requested.notify_one();
        }
        broken(&error)
    })?;
    let interval = match connection.traffic {
        Traffic::Control => HEARTBEAT_INTERVAL,
        Traffic::Data => KEEP_ALIVE_INTERVAL,
    };
    let sender = Arc::clone(context);
    let outbound = outbound(hello, Arc::clone(queue), interval).map(move |message| PeerMessage {
        age: sender.ages.own(),
        ..message
    });
    let answered = tokio::time::timeout(HELLO_DEADLINE, async {
        let mut inbound: Incoming<PeerMessage> =
            streaming::call(channel, STREAM_PATH, outbound, MESSAGE_BYTES_MAX).await?;
        let first = inbound.message().await?;
        Ok::<_, tonic::Status>((inbound, first))
    });
    let (inbound, first) = answered
        .await
        .map_err(|_| broken(&"no hello in time"))?
        .map_err(|status| broken(&status.message()))?;
    let first = first.ok_or_else(|| broken(&"the stream ended before the hello"))?;
    if let Some(refused) = first.refused {
        // S23: brokers that have not heard as much would accept this one, and elect a leader with it.
        if first.outdated {
            context.ages.outdated.cancel();
        }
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
    // It is set again only when it ends, because a timer for each message would cost more.
    let timer = Box::pin(tokio::time::sleep_until(last_sent + interval));
    let state = (queue, last_sent, last_sent, timer);
    let next = move |(queue, mut last_frames, last_sent, mut timer): Outbound| async move {
        let mut message = loop {
            tokio::select! {
                biased;
                message = queue.next(&mut last_frames) => break message?,
                () = &mut timer => match last_sent + interval {
                    due if due > timer.deadline() => timer.as_mut().reset(due),
                    _ => break PeerMessage::default(),
                },
            }
        };
        message.time_ms = wall_ms();
        Some((message, (queue, last_frames, Instant::now(), timer)))
    };
    futures::stream::iter([first]).chain(futures::stream::unfold(state, next))
}

/// The queue, when the last frames and the last message have left, and the timer for an empty message.
type Outbound = (Arc<FrameQueue>, Instant, Instant, Pin<Box<Sleep>>);

async fn serve(
    connection: &PeerConnection,
    context: &Context,
    mut inbound: Incoming<PeerMessage>,
    peer: AcceptedPeer,
) -> End {
    tracing::debug!(
        peer = %connection.peer, traffic = ?connection.traffic,
        protocol_version = peer.protocol_version, "connected to a peer"
    );
    let mut superseded = pin!(seldom(peer.superseded.cancelled()));
    let end = loop {
        let message = tokio::select! {
            message = inbound.message() => message,
            () = &mut superseded => {
                break End::Broken("another process has taken over its broker id".to_owned());
            }
        };
        match message {
            Ok(Some(message)) => {
                context.heard(&peer, &message);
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
