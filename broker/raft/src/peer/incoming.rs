//! An incoming stream of another broker: its hello, its frames, and the answers to them.
//!
//! One task reads the stream and passes the frames to a [`FrameReceiver`].

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::StreamExt;
use futures::{Stream, TryStream};
use prost::Message;
use qute_env::seldom;
use qute_proto::ids::BrokerId;
use qute_proto::internal::{FrameKind, PeerFrame, PeerHello, PeerMessage};
use tokio::time::Instant;

use super::clock::wall_ms;
use super::frames::{FrameQueue, Urgency};
use super::hello::HelloRefusal;
use super::identity::AcceptedPeer;
use super::peers::Peers;
use super::reply::Reply;

/// The first message must come within this time.
const HELLO_DEADLINE: Duration = Duration::from_secs(5);

/// How often a broker looks whether it can connect to the one that has connected to it.
const REACH_INTERVAL: Duration = Duration::from_secs(1);

/// Connections take a moment after a start.
const FAILURES_TOLERATED: u32 = 3;

/// Answers that wait for a peer that does not read them, at most.
const ANSWERS_BYTES_MAX: usize = 64 << 20;

/// What is sent back on a peer stream.
pub type PeerAnswers = Pin<Box<dyn Stream<Item = Result<PeerMessage, tonic::Status>> + Send>>;

/// Takes the frames of one incoming stream.
pub(crate) trait FrameReceiver: Send + Sync + 'static {
    /// Called for each message, in order. It must not wait.
    fn receive(&self, from: BrokerId, frames: impl Iterator<Item = (Reply, PeerFrame)>);
}

impl Peers {
    /// Serves an incoming peer stream until it ends: the hello, then requests and their answers.
    ///
    /// [`Self::shutdown`] waits for the task of the stream.
    pub(crate) fn serve<S>(&self, inbound: S, receiver: impl FrameReceiver) -> PeerAnswers
    where
        S: Stream<Item = Result<PeerMessage, tonic::Status>> + Send + Unpin + 'static,
    {
        let queue = Arc::new(FrameQueue::new());
        let (first, hello) = tokio::sync::oneshot::channel();
        self.spawn(serve(
            self.clone(),
            inbound,
            Arc::clone(&queue),
            first,
            receiver,
        ));
        let last_sent = Instant::now();
        let hello = async move { hello.await.ok().map(Ok) };
        let answers = futures::stream::unfold((queue, last_sent), |(queue, mut last)| async move {
            let message = queue.next(&mut last).await?;
            Some((message, (queue, last)))
        });
        let context = Arc::clone(&self.context);
        let answers = answers.map(move |message| PeerMessage {
            age: context.ages.own(),
            ..message
        });
        let hello = futures::stream::once(hello).filter_map(std::future::ready);
        Box::pin(hello.chain(answers.map(Ok)))
    }
}

async fn serve<S>(
    peers: Peers,
    mut inbound: S,
    queue: Arc<FrameQueue>,
    first: tokio::sync::oneshot::Sender<PeerMessage>,
    receiver: impl FrameReceiver,
) where
    S: Stream<Item = Result<PeerMessage, tonic::Status>> + Send + Unpin + 'static,
{
    let context = Arc::clone(&peers.context);
    let served = async {
        let mut outdated = false;
        let hello = receive_hello(&mut inbound).await;
        let accepted = hello.and_then(|(hello, time_ms)| {
            outdated =
                context.ages.missed_by(&hello).is_some() || context.known.has_run_beside(&hello);
            accept(&peers, &hello, time_ms)
        });
        let peer = match accepted {
            Ok((peer, answer)) => {
                if first.send(answer).is_err() {
                    return;
                }
                peer
            }
            Err(refusal) => {
                tracing::warn!(%refusal, "refused the connection of another broker");
                let _ = first.send(PeerMessage {
                    refused: Some(refusal.to_wire()),
                    outdated: outdated && matches!(refusal, HelloRefusal::Copied { .. }),
                    ..Default::default()
                });
                return;
            }
        };
        peers.connect_now(peer.broker);
        tokio::select! {
            () = read(&peers, &mut inbound, &queue, &peer, &receiver) => {}
            () = seldom(peer.superseded.cancelled()) => {
                tracing::warn!(peer = %peer.broker, "another process has taken over the id of a broker");
            }
            () = seldom(context.ages.outdated.cancelled()) => {}
            () = seldom(complain(&peers, &queue, peer.broker)) => {}
        }
        context.known.lost(&peer);
    };
    tokio::select! {
        () = served => {}
        () = seldom(context.shutdown.cancelled()) => {}
    }
    queue.close();
}

/// Returns the hello and the clock of its sender.
async fn receive_hello<S>(inbound: &mut S) -> Result<(PeerHello, u64), HelloRefusal>
where
    S: TryStream<Ok = PeerMessage, Error = tonic::Status>
        + Stream<Item = Result<PeerMessage, tonic::Status>>
        + Unpin,
{
    let message = tokio::time::timeout(HELLO_DEADLINE, inbound.next())
        .await
        .map_err(|_| HelloRefusal::Malformed("no hello in time"))?;
    let Some(Ok(message)) = message else {
        return Err(HelloRefusal::Malformed("the stream ended before the hello"));
    };
    let hello = message
        .hello
        .ok_or(HelloRefusal::Malformed("the first message has no hello"))?;
    Ok((hello, message.time_ms))
}

/// Returns the answer to a hello.
fn accept(
    peers: &Peers,
    hello: &PeerHello,
    time_ms: u64,
) -> Result<(AcceptedPeer, PeerMessage), HelloRefusal> {
    let context = &peers.context;
    let peer = context.accept(hello)?;
    context.known.heard(&peer, time_ms);
    let own = context.hello().ok_or(HelloRefusal::NotFormed)?;
    let answer = PeerMessage {
        hello: Some(own),
        time_ms: wall_ms(),
        ..Default::default()
    };
    Ok((peer, answer))
}

/// Tells a broker that it cannot be reached, although its own connections work: it does not notice that by itself. Runs for
/// ever.
async fn complain(peers: &Peers, queue: &FrameQueue, peer: BrokerId) {
    let mut failures = 0;
    loop {
        tokio::time::sleep(REACH_INTERVAL).await;
        failures = if peers.is_connected(peer) {
            0
        } else {
            failures + 1
        };
        if failures >= FAILURES_TOLERATED {
            let frame = PeerFrame {
                kind: FrameKind::Unreachable.into(),
                ..Default::default()
            };
            let bytes = frame.encoded_len();
            queue.push(frame, bytes, Urgency::Now);
        }
    }
}

async fn read<S>(
    peers: &Peers,
    inbound: &mut S,
    queue: &Arc<FrameQueue>,
    peer: &AcceptedPeer,
    receiver: &impl FrameReceiver,
) where
    S: Stream<Item = Result<PeerMessage, tonic::Status>> + Unpin,
{
    loop {
        let message = match inbound.next().await {
            Some(Ok(message)) => message,
            None => return,
            Some(Err(status)) => {
                tracing::debug!(peer = %peer.broker, status = status.message(), "a peer stream broke");
                return;
            }
        };
        peers.context.heard(peer, &message);
        if queue.bytes() > ANSWERS_BYTES_MAX {
            tracing::warn!(peer = %peer.broker, "closed the stream of a peer that does not read its answers");
            return;
        }
        let with_reply = |frame| (Reply::to(&frame, queue), frame);
        receiver.receive(peer.broker, message.frames.into_iter().map(with_reply));
    }
}
