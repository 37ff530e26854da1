//! An incoming stream of another broker: requests for the replicas here, and their answers.
//!
//! One task reads the stream and never waits for a replica. Entries go into the queue of their
//! replica ([`crate::inbound`]). The other requests of a message are handled in a task of their own,
//! and only a few of each kind at once for one group: a replica that waits for its disk does not
//! delay the votes and heartbeats of other groups.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use futures::{Stream, TryStream};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesResponse, VoteResponse};
use parking_lot::Mutex;
use prost::Message;
use qute_env::collections::HashMap;
use qute_proto::ids::{BrokerId, ReplicaId};
use qute_proto::internal::{FrameKind, LeaderHints, PeerFrame, PeerMessage};
use tokio::time::Instant;

use super::frames::{FrameQueue, Urgency};
use super::identity::{AcceptedPeer, HelloRefusal, is_credible, wall_ms};
use crate::codec::{self, AppendAnswer, DecodeError};
use crate::groups::{HEARTBEAT_WAIT_MS, OpenGroup, RaftGroups};
use crate::machine::SnapshotMeta;
use crate::repair;
use crate::replacement;
use crate::types::{GroupId, TypeConfig};

/// The first message must come within this time.
const HELLO_DEADLINE: Duration = Duration::from_secs(5);

/// A request that a replica has not answered by then is given up. Its sender no longer waits.
const HANDLE_DEADLINE: Duration = Duration::from_secs(30);

/// The same for a heartbeat: its sender sends the next one soon, for which there has to be room.
const HEARTBEAT_DEADLINE: Duration = Duration::from_millis(HEARTBEAT_WAIT_MS);

/// Requests of one kind that are handled at once for one group. There can be more than one, because
/// a leader sends the next heartbeat even if the last one was not answered.
const SAME_KIND_MAX: usize = 4;

/// How often a broker looks whether it can connect to the one that has connected to it.
const REACH_INTERVAL: Duration = Duration::from_secs(1);
/// Connections take a moment after a start.
const FAILURES_TOLERATED: u32 = 3;

/// Answers that wait for a peer that does not read them, at most.
const ANSWERS_BYTES_MAX: usize = 64 << 20;

/// What is sent back on a peer stream.
pub type PeerAnswers = Pin<Box<dyn Stream<Item = Result<PeerMessage, tonic::Status>> + Send>>;

/// Answers one request.
pub(crate) struct Reply {
    queue: Arc<FrameQueue>,
    correlation_id: u64,
    kind: FrameKind,
    urgency: Urgency,
}

impl Reply {
    pub(crate) fn append(self, answer: &AppendAnswer) {
        let payload = codec::append_answer_to_wire(answer).encode_to_vec();
        self.send(payload.into(), String::new());
    }

    pub(crate) fn fail(self, reason: &dyn std::fmt::Display) {
        let reason = reason.to_string();
        self.send(Bytes::new(), reason);
    }

    fn send(self, payload: Bytes, failure: String) {
        let frame = PeerFrame {
            kind: self.kind.into(),
            correlation_id: self.correlation_id,
            payload,
            failure,
            ..Default::default()
        };
        // If the stream has ended, nobody waits for the answer.
        let bytes = frame.encoded_len();
        self.queue.push(frame, bytes, self.urgency);
    }
}

fn answer_kind(kind: FrameKind) -> FrameKind {
    match kind {
        FrameKind::AppendRequest => FrameKind::AppendResponse,
        FrameKind::VoteRequest => FrameKind::VoteResponse,
        FrameKind::PreVoteRequest => FrameKind::PreVoteResponse,
        FrameKind::SnapshotRequest => FrameKind::SnapshotResponse,
        FrameKind::TransferRequest => FrameKind::TransferResponse,
        FrameKind::ReadEntriesRequest => FrameKind::ReadEntriesResponse,
        FrameKind::LogEndRequest => FrameKind::LogEndResponse,
        FrameKind::OwnReplicaRequest => FrameKind::OwnReplicaResponse,
        _ => FrameKind::Unspecified,
    }
}

/// Counts the requests of one stream that are being handled, by group and kind.
#[derive(Clone, Default)]
struct Handling {
    // Held to count, never across an await.
    running: Arc<Mutex<HashMap<(GroupId, FrameKind), usize>>>,
}

impl Handling {
    /// Counts a request until the permit is dropped; `None` if there are too many of its kind.
    fn begin(&self, group: GroupId, kind: FrameKind) -> Option<HandlingPermit> {
        let mut running = self.running.lock();
        let count = running.entry((group, kind)).or_default();
        if *count >= SAME_KIND_MAX {
            return None;
        }
        *count += 1;
        Some(HandlingPermit {
            handling: self.clone(),
            request: (group, kind),
        })
    }
}

struct HandlingPermit {
    handling: Handling,
    request: (GroupId, FrameKind),
}

impl Drop for HandlingPermit {
    fn drop(&mut self) {
        let mut running = self.handling.running.lock();
        if let Some(count) = running.get_mut(&self.request) {
            *count -= 1;
            if *count == 0 {
                running.remove(&self.request);
            }
        }
    }
}

impl RaftGroups {
    /// Serves an incoming peer stream until it ends: the hello, then requests and their answers.
    ///
    /// [`super::Peers::shutdown`] waits for the task of the stream.
    pub fn serve_stream<S>(&self, inbound: S) -> PeerAnswers
    where
        S: Stream<Item = Result<PeerMessage, tonic::Status>> + Send + Unpin + 'static,
    {
        let queue = Arc::new(FrameQueue::new());
        let (first, hello) = tokio::sync::oneshot::channel();
        let peers = self.peers().clone();
        peers.spawn(serve(self.clone(), inbound, Arc::clone(&queue), first));
        let last_sent = Instant::now();
        let hello = async move { hello.await.ok().map(Ok) };
        let answers = futures::stream::unfold((queue, last_sent), |(queue, mut last)| async move {
            let message = queue.next(&mut last).await?;
            Some((Ok(message), (queue, last)))
        });
        let hello = futures::stream::once(hello).filter_map(std::future::ready);
        Box::pin(hello.chain(answers))
    }
}

async fn serve<S>(
    groups: RaftGroups,
    mut inbound: S,
    queue: Arc<FrameQueue>,
    first: tokio::sync::oneshot::Sender<PeerMessage>,
) where
    S: Stream<Item = Result<PeerMessage, tonic::Status>> + Send + Unpin + 'static,
{
    let context = Arc::clone(&groups.peers().context);
    let served = async {
        let peer = match receive_hello(&groups, &mut inbound).await {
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
                    ..Default::default()
                });
                return;
            }
        };
        groups.peers().connect_now(peer.broker);
        tokio::select! {
            () = read(&groups, &mut inbound, &queue, &peer) => {}
            () = peer.superseded.cancelled() => {
                tracing::warn!(peer = %peer.broker, "another process has taken over the id of a broker");
            }
            () = complain(&groups, &queue, peer.broker) => {}
        }
        context.known.lost(&peer);
    };
    tokio::select! {
        () = served => {}
        () = context.shutdown.cancelled() => {}
    }
    queue.close();
}

async fn receive_hello<S>(
    groups: &RaftGroups,
    inbound: &mut S,
) -> Result<(AcceptedPeer, PeerMessage), HelloRefusal>
where
    S: TryStream<Ok = PeerMessage, Error = tonic::Status>
        + Stream<Item = Result<PeerMessage, tonic::Status>>
        + Unpin,
{
    let context = &groups.peers().context;
    let message = tokio::time::timeout(HELLO_DEADLINE, inbound.next())
        .await
        .map_err(|_| HelloRefusal::Malformed("no hello in time"))?;
    let Some(Ok(message)) = message else {
        return Err(HelloRefusal::Malformed("the stream ended before the hello"));
    };
    let hello = message
        .hello
        .ok_or(HelloRefusal::Malformed("the first message has no hello"))?;
    let peer = context.accept(&hello)?;
    context.known.heard(&peer, message.time_ms);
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
async fn complain(groups: &RaftGroups, queue: &FrameQueue, peer: BrokerId) {
    let mut failures = 0;
    loop {
        tokio::time::sleep(REACH_INTERVAL).await;
        failures = if groups.peers().is_connected(peer) {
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

async fn read<S>(groups: &RaftGroups, inbound: &mut S, queue: &Arc<FrameQueue>, peer: &AcceptedPeer)
where
    S: Stream<Item = Result<PeerMessage, tonic::Status>> + Unpin,
{
    let handling = Handling::default();
    loop {
        let message = match inbound.next().await {
            Some(Ok(message)) => message,
            None => return,
            Some(Err(status)) => {
                tracing::debug!(peer = %peer.broker, status = status.message(), "a peer stream broke");
                return;
            }
        };
        groups.peers().context.known.heard(peer, message.time_ms);
        if queue.bytes() > ANSWERS_BYTES_MAX {
            tracing::warn!(peer = %peer.broker, "closed the stream of a peer that does not read its answers");
            return;
        }
        let frames = message.frames.into_iter();
        let requests: Vec<PeerRequest> = frames
            .filter_map(|frame| accept(groups, frame, queue, peer.broker, &handling))
            .collect();
        if requests.is_empty() {
            continue;
        }
        let shutdown = groups.peers().context.shutdown.clone();
        groups.peers().spawn(async move {
            let mut work: FuturesUnordered<_> = requests.into_iter().map(handle).collect();
            let all = async { while work.next().await.is_some() {} };
            tokio::select! {
                () = all => {}
                () = shutdown.cancelled() => {}
            }
        });
    }
}

/// A request that is handled in a task.
struct PeerRequest {
    open: OpenGroup,
    content: RequestContent,
    reply: Reply,
    _permit: HandlingPermit,
}

enum RequestContent {
    Heartbeat(openraft::raft::AppendEntriesRequest<TypeConfig>),
    Vote(Bytes),
    PreVote(Bytes),
    Snapshot(Bytes),
    Transfer(Bytes),
    ReadEntries(Bytes),
    OwnReplica(BrokerId, Bytes),
}

/// Takes one frame: entries go into the queue of their replica, hints to their receiver. Other
/// requests are returned.
fn accept(
    groups: &RaftGroups,
    frame: PeerFrame,
    queue: &Arc<FrameQueue>,
    from: BrokerId,
    handling: &Handling,
) -> Option<PeerRequest> {
    let kind = frame.kind();
    if matches!(kind, FrameKind::LeaderHints | FrameKind::LeadersClosed) {
        accept_leaders(groups, kind, frame.payload, from);
        return None;
    }
    let is_heartbeat = kind == FrameKind::AppendRequest && !frame.in_order;
    let reply = Reply {
        queue: Arc::clone(queue),
        correlation_id: frame.correlation_id,
        kind: answer_kind(kind),
        urgency: if is_heartbeat {
            Urgency::Lazy
        } else {
            Urgency::Now
        },
    };
    let Some(id) = frame.group.as_ref().and_then(GroupId::from_wire) else {
        reply.fail(&"no group id");
        return None;
    };
    if kind == FrameKind::LogEndRequest {
        let is_retiring = groups
            .get(id)
            .is_some_and(|it| it.inner.reversions.is_retiring());
        match groups.answer_log_end(id) {
            _ if is_retiring => reply.fail(&"its replica is about to stop"),
            Ok(payload) => reply.send(payload, String::new()),
            Err(reason) => reply.fail(&reason),
        }
        return None;
    }
    // S9: a request reaches only the replica that it was meant for. Any of them can give entries.
    let found = match kind {
        FrameKind::ReadEntriesRequest | FrameKind::OwnReplicaRequest => groups.find_any(id),
        _ => groups.find(id, ReplicaId(frame.target)),
    };
    let open = match found {
        Ok(open) => open,
        Err(error) => {
            reply.fail(&error);
            return None;
        }
    };
    let content = match kind {
        FrameKind::AppendRequest => {
            let append = frame.append.ok_or(DecodeError::Missing("append"));
            let append = append.and_then(codec::append_request_from_wire);
            if let Err(error @ DecodeError::Corrupt { .. }) = &append {
                metrics::counter!("qute_raft_corrupt_entries_total").increment(1);
                tracing::warn!(
                    peer = %from, group = %id, %error,
                    "a log entry changed on its way here: the leader sends it again"
                );
            }
            let checked = append.map_err(text).and_then(|request| {
                check_term(&open, request.vote.leader_id.term)?;
                open.handle.heard_leader(request.vote.leader_id.term);
                open.handle.heard_commit(&request);
                Ok(request)
            });
            match checked {
                Err(error) => {
                    reply.fail(&error);
                    return None;
                }
                Ok(request) if frame.in_order || !request.entries.is_empty() => {
                    open.inbound.push(request, reply);
                    return None;
                }
                Ok(request) => RequestContent::Heartbeat(request),
            }
        }
        FrameKind::VoteRequest => RequestContent::Vote(frame.payload),
        FrameKind::PreVoteRequest => RequestContent::PreVote(frame.payload),
        FrameKind::SnapshotRequest => RequestContent::Snapshot(frame.payload),
        FrameKind::TransferRequest => RequestContent::Transfer(frame.payload),
        FrameKind::ReadEntriesRequest => RequestContent::ReadEntries(frame.payload),
        FrameKind::OwnReplicaRequest => RequestContent::OwnReplica(from, frame.payload),
        _ => {
            reply.fail(&"not a request");
            return None;
        }
    };
    let Some(permit) = handling.begin(id, kind) else {
        reply.fail(&"the replica has not answered the requests before this one");
        return None;
    };
    Some(PeerRequest {
        open,
        content,
        reply,
        _permit: permit,
    })
}

/// A peer speaks only for the groups that it leads itself, or has led.
fn accept_leaders(groups: &RaftGroups, kind: FrameKind, payload: Bytes, from: BrokerId) {
    let mut hints = match LeaderHints::decode(payload) {
        Ok(hints) => hints,
        Err(error) => {
            return tracing::warn!(peer = %from, %error, "leader hints cannot be decoded");
        }
    };
    hints.leaders.retain(|hint| hint.broker_id == from.0);
    let context = &groups.peers().context;
    if kind == FrameKind::LeadersClosed {
        for closed in &hints.leaders {
            groups.leader_closed(closed, from);
        }
        context.review_requested.notify_one();
    } else if let Some(sink) = context.hints.get() {
        sink(hints);
    }
}

/// Refuses a term that no election can have reached. Once it was stored as a vote, no later term
/// could exceed it, and the group would never have a leader again.
fn check_term(open: &OpenGroup, term: u64) -> Result<(), String> {
    let metrics = open.handle.raft().server_metrics();
    let known = metrics.borrow_watched().vote.leader_id.term;
    if is_credible(term, known) {
        Ok(())
    } else {
        Err(format!(
            "term {term} is out of range: the replica is in term {known}"
        ))
    }
}

async fn handle(request: PeerRequest) {
    let PeerRequest {
        open,
        content,
        reply,
        _permit,
    } = request;
    let deadline = match content {
        RequestContent::Heartbeat(_) => HEARTBEAT_DEADLINE,
        _ => HANDLE_DEADLINE,
    };
    match tokio::time::timeout(deadline, answer(&open, content)).await {
        Ok(Ok(payload)) => reply.send(payload, String::new()),
        Ok(Err(reason)) => reply.fail(&reason),
        Err(_elapsed) => reply.fail(&"the replica did not answer in time"),
    }
}

async fn answer(open: &OpenGroup, content: RequestContent) -> Result<Bytes, String> {
    let raft = open.handle.raft();
    match content {
        RequestContent::ReadEntries(request) => repair::answer(open.handle.log(), request).await,
        RequestContent::OwnReplica(from, request) => {
            replacement::answer(&open.handle, from, request).await
        }
        RequestContent::Heartbeat(request) => {
            let acknowledged = request.prev_log_id;
            let response = raft.append_entries(request).await.map_err(text)?;
            if let (AppendEntriesResponse::Conflict, Some(lost)) = (&response, acknowledged) {
                open.handle.note_reversion(lost.index);
            }
            let answer = AppendAnswer::Handled(response);
            Ok(codec::append_answer_to_wire(&answer).encode_to_vec().into())
        }
        RequestContent::Vote(payload) => {
            let request = codec::decode_vote_request(payload).map_err(text)?;
            check_term(open, request.vote.leader_id.term)?;
            let response = raft
                .vote(open.handle.waive_tail(request))
                .await
                .map_err(text)?;
            Ok(codec::encode_vote_response(&response))
        }
        RequestContent::PreVote(payload) => {
            let request = codec::decode_vote_request(payload).map_err(text)?;
            check_term(open, request.vote.leader_id.term)?;
            if open
                .handle
                .refuses_candidate(request.vote.leader_id.replica)
            {
                if open.handle.is_leader() {
                    // The candidate has not heard it since it was opened.
                    open.handle.send_heartbeat().await;
                }
                let vote = raft.server_metrics().borrow_watched().vote;
                qute_env::reached("raft.pre_vote_refused");
                let refusal = VoteResponse::new(vote, None, false);
                return Ok(codec::encode_vote_response(&refusal));
            }
            let request = open.handle.waive_tail(request);
            let candidate_last = request.last_log_id;
            let response = raft.pre_vote(request).await.map_err(text)?;
            if !response.vote_granted && response.last_log_id > candidate_last {
                // This replica has entries that the candidate lacks, so it stands for election without waiting for its turn.
                open.handle.elect_if_needed().await;
            }
            Ok(codec::encode_vote_response(&response))
        }
        RequestContent::Snapshot(payload) => {
            let message = codec::decode_snapshot_request(payload).map_err(text)?;
            check_term(open, message.vote.leader_id.term)?;
            crate::checkpoint::check(&message).map_err(text)?;
            let snapshot = openraft::Snapshot {
                meta: SnapshotMeta {
                    last_log_id: message.last_log_id,
                    last_membership: message.membership,
                },
                snapshot: message.data,
            };
            let response = raft.install_full_snapshot(message.vote, snapshot).await;
            Ok(codec::encode_snapshot_response(&response.map_err(text)?))
        }
        RequestContent::Transfer(payload) => {
            let request = codec::decode_transfer_request(payload).map_err(text)?;
            check_term(open, request.from_leader().leader_id.term)?;
            if request.to_node_id() == &open.handle.replica().0 && !open.handle.stands() {
                return Err("this replica is impaired and does not take over leadership".into());
            }
            let response = raft.handle_transfer_leader(request).await.map_err(text)?;
            Ok(codec::encode_transfer_response(&response))
        }
    }
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

#[cfg(test)]
mod tests {
    use qute_proto::ids::{PartitionId, TopicId};

    use super::*;

    #[test]
    fn requests_of_one_group_do_not_take_the_place_of_others() {
        let group = |partition| {
            GroupId::new(PartitionId {
                topic: TopicId::random(),
                partition,
            })
        };
        let (stalled, other) = (group(0), group(1));
        let handling = Handling::default();
        let permits: Vec<_> = (0..1000)
            .filter_map(|_| handling.begin(stalled, FrameKind::AppendRequest))
            .collect();
        assert_eq!(permits.len(), SAME_KIND_MAX);
        assert!(handling.begin(stalled, FrameKind::VoteRequest).is_some());
        assert!(handling.begin(other, FrameKind::AppendRequest).is_some());
        drop(permits);
        assert!(handling.running.lock().is_empty());
    }
}
