//! `RaftNetworkV2` over the connections to peers: one instance per group, target and purpose.
//!
//! `stream_append` is pipelined: appends leave as openraft hands them over, and answers are
//! yielded in the order of the appends. Three things that openraft expects of it:
//!
//! - it takes one append from its input *before* it can fail: the back-off after an error sleeps
//!   inside that input, and a stream that fails without it is made again at once, for ever;
//! - when its input ends, its output ends once all answers are in;
//! - after an answer that is not a plain success it ends.
//!
//! After each commit, openraft hands over an append without entries that tells the follower. Where records are written all the time,
//! the next entries follow at once and tell it, too, so such an append waits for them for a moment. Otherwise, it would be half of
//! all messages.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::entry::RaftEntry;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError,
    StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use prost::Message as _;
use qute_env::Threshold;
use qute_proto::internal::{FrameKind, PeerFrame};
use rand::RngExt;
use tokio::time::Instant;

use super::codec::{self, AppendAnswer, DecodeError, SnapshotMessage};
use super::machine::{Snapshot, SnapshotData};
use super::peer::identity::is_credible;
use super::peer::{
    PeerConnection, Peers, PendingAnswer, RequestError, SNAPSHOT_BYTES_MAX, Traffic, Urgency,
};
use super::retention::NeededFrom;
use super::stall::BackPressure;
use super::types::{GroupId, LogId, ReplicaNode, TypeConfig, Vote};
use qute_log::Log;

/// A follower that has not answered an append for this long has lost it.
const APPEND_DEADLINE: Duration = Duration::from_secs(5);

/// Votes are lost after this; the election timer is the real limit.
const VOTE_DEADLINE: Duration = Duration::from_secs(1);

/// Snapshots are small: checkpoints of small state machines.
const SNAPSHOT_DEADLINE: Duration = Duration::from_secs(30);

/// A snapshot that travels at this rate is not stuck.
const SNAPSHOT_BYTES_PER_SECOND_MIN: usize = 2 << 20;

/// For so long, an append that only tells the follower what is committed waits for entries that do it, too.
const COMMIT_DELAY: Duration = Duration::from_millis(2);

/// Unanswered appends of one group, so that one group does not fill the connection.
const IN_FLIGHT_MAX: Threshold<usize> = Threshold::new("raft.appends_in_flight_max", 64, &[4, 16]);
const IN_FLIGHT_BYTES_MAX: Threshold<usize> = Threshold::new(
    "raft.append_bytes_in_flight_max",
    8 << 20,
    &[16 << 10, 128 << 10],
);

type RpcError = RPCError<TypeConfig>;

/// Makes the network clients of one replica.
pub struct Network {
    pub(super) peers: Peers,
    pub(super) group: GroupId,
    pub(super) replica: u64,
    pub(super) log: Weak<Log>,
    pub(super) needed_from: Arc<NeededFrom>,
    pub(super) back_pressure: Arc<BackPressure>,
    pub(super) is_voter: Arc<IsVoter>,
    /// Followers may learn a moment later what is committed.
    pub(super) delays_commits: bool,
}

/// Tells whether a replica votes in the group. It is set once Raft runs.
pub(super) type IsVoter = OnceLock<Box<dyn Fn(u64) -> bool + Send + Sync>>;

impl Network {
    fn client(&self, target: u64, node: &ReplicaNode, appends: Traffic) -> ReplicaClient {
        ReplicaClient {
            peers: self.peers.clone(),
            group: self.group,
            replica: self.replica,
            log: Weak::clone(&self.log),
            needed_from: Arc::clone(&self.needed_from),
            back_pressure: Arc::clone(&self.back_pressure),
            is_voter: Arc::clone(&self.is_voter),
            delays_commits: self.delays_commits,
            target,
            node: *node,
            appends,
            acknowledged: None,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = ReplicaClient;

    async fn new_client(&mut self, target: u64, node: &ReplicaNode) -> ReplicaClient {
        self.client(target, node, Traffic::Data)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &ReplicaNode) -> ReplicaClient {
        self.client(target, node, Traffic::Control)
    }
}

/// Sends to one replica of one group.
pub struct ReplicaClient {
    peers: Peers,
    group: GroupId,
    replica: u64,
    log: Weak<Log>,
    needed_from: Arc<NeededFrom>,
    back_pressure: Arc<BackPressure>,
    is_voter: Arc<IsVoter>,
    delays_commits: bool,
    target: u64,
    node: ReplicaNode,
    // The connection for appends. Votes always take the control connection, snapshots the other.
    appends: Traffic,
    /// The last entry that the target has acknowledged to this leader.
    acknowledged: Option<(Vote, LogId)>,
}

impl ReplicaClient {
    fn frame(&self, kind: FrameKind, payload: Bytes) -> PeerFrame {
        PeerFrame {
            group: Some(self.group.to_wire()),
            target: self.target,
            kind: kind.into(),
            payload,
            ..Default::default()
        }
    }

    /// Whether the target only follows, as new replicas do.
    fn is_for_learner(&self) -> bool {
        let is_voter = self.is_voter.get();
        is_voter.is_some_and(|is_voter| !is_voter(self.target))
    }

    fn connection(&self, traffic: Traffic) -> Arc<PeerConnection> {
        self.peers.connection(self.node.broker, traffic)
    }

    async fn call(
        &self,
        traffic: Traffic,
        kind: FrameKind,
        payload: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, RequestError> {
        let deadline = Instant::now() + deadline;
        let frame = self.frame(kind, payload);
        let connection = self.connection(traffic);
        let mut answer = connection.send(frame, Urgency::Now, deadline).await?;
        Ok(answer.wait(deadline).await?.payload)
    }

    async fn request_vote(
        &self,
        kind: FrameKind,
        request: &VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let payload = codec::encode_vote_request(request);
        let answer = self
            .call(Traffic::Control, kind, payload, VOTE_DEADLINE)
            .await
            .map_err(|error| self.error(RPCTypes::Vote, error, VOTE_DEADLINE))?;
        let response = codec::decode_vote_response(answer).map_err(|error| malformed(&error))?;
        check_term(&response.vote, &request.vote)?;
        Ok(response)
    }

    fn append_frame(&self, request: &AppendEntriesRequest<TypeConfig>) -> PeerFrame {
        PeerFrame {
            append: Some(codec::append_request_to_wire(request)),
            in_order: self.appends == Traffic::Data,
            ..self.frame(FrameKind::AppendRequest, Bytes::new())
        }
    }

    /// S9: if the target lacks an entry that it has acknowledged, a heartbeat tells it so before it is refilled. It cannot
    /// tell any other append from the probe of a new leader.
    async fn report_reversion(&mut self, lacked: LogId) {
        let lost = self.acknowledged.take_if(|(_, last)| lacked <= *last);
        let Some((vote, last)) = lost.filter(|_| self.appends == Traffic::Data) else {
            return;
        };
        let heartbeat = AppendEntriesRequest {
            vote,
            prev_log_id: Some(last),
            entries: Vec::new(),
            leader_commit: None,
        };
        let frame = PeerFrame {
            in_order: false,
            ..self.append_frame(&heartbeat)
        };
        let deadline = Instant::now() + VOTE_DEADLINE;
        let connection = self.connection(Traffic::Data);
        if let Ok(mut answer) = connection.send(frame, Urgency::Now, deadline).await {
            // It is refilled in any case.
            let _ = answer.wait(deadline).await;
        }
    }

    /// What the target lacks has been purged while it was waited for, or is to be. openraft would go on asking
    /// the log for it and sending nothing, for ever, or would not purge as long as it sends; an error makes it
    /// purge, look again, and send the snapshot.
    ///
    /// Heartbeats are always sent: a new leader does not know yet where the target's log ends.
    fn check_readable(&self, request: &AppendEntriesRequest<TypeConfig>) -> Result<(), RpcError> {
        if self.appends == Traffic::Control {
            return Ok(());
        }
        let next = request.prev_log_id.map_or(0, |prev| prev.index + 1);
        let needed_from = self.needed_from.index();
        let first = self.log.upgrade().map_or(0, |log| log.first_index());
        if next >= needed_from && (next >= first || !request.entries.is_empty()) {
            return Ok(());
        }
        qute_env::reached("raft.purged_entries_withheld");
        let gone = std::io::Error::other(format!(
            "replica {} lacks index {next}, and the log begins at {}",
            self.target,
            first.max(needed_from)
        ));
        Err(RPCError::Network(NetworkError::new(&gone)))
    }

    fn error(&self, action: RPCTypes, error: RequestError, deadline: Duration) -> RpcError {
        match error {
            RequestError::Timeout => RPCError::Timeout(openraft::errors::Timeout {
                action,
                id: self.replica,
                target: self.target,
                timeout: deadline,
            }),
            // Both back off: there is no use in asking again at once.
            RequestError::NotConnected(_) | RequestError::Refused(_) => {
                RPCError::Unreachable(Unreachable::new(&error))
            }
        }
    }
}

fn malformed(error: &DecodeError) -> RpcError {
    RPCError::Network(NetworkError::new(error))
}

/// Refuses an answer with a term that no election can have reached: openraft would take it over.
fn check_term(answered: &Vote, sent: &Vote) -> Result<(), RpcError> {
    if is_credible(answered.leader_id.term, sent.leader_id.term) {
        Ok(())
    } else {
        Err(malformed(&DecodeError::OutOfRange("vote.term")))
    }
}

impl RaftNetworkV2<TypeConfig> for ReplicaClient {
    type SnapshotData = SnapshotData;

    /// openraft calls [`Self::stream_append`] only, for entries and heartbeats alike.
    async fn append_entries(
        &mut self,
        _request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RpcError> {
        Err(refused("appends are sent as streams".to_owned()))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<StreamAppendResult<TypeConfig>, RpcError>>, RpcError>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let session = Session {
            connection: self.connection(self.appends),
            client: self,
            input: Some(input),
            sent: None,
            commit: None,
            in_flight: VecDeque::new(),
            bytes: 0,
            ended: false,
        };
        let answers = futures::stream::unfold(session, |mut session| async move {
            let answer = session.next().await?;
            Some((answer, session))
        });
        let answers: BoxStream<'s, _> = Box::pin(answers);
        Box::pin(async move { Ok(answers) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(FrameKind::VoteRequest, &request).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(FrameKind::PreVoteRequest, &request).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let payload = codec::encode_snapshot_request(SnapshotMessage {
            vote,
            last_log_id: snapshot.meta.last_log_id,
            membership: snapshot.meta.last_membership,
            data: snapshot.snapshot,
        });
        if payload.len() > SNAPSHOT_BYTES_MAX {
            // It would break the stream, and with it the replication of all groups.
            let reason = format!(
                "a snapshot of {} bytes, one message carries {SNAPSHOT_BYTES_MAX}",
                payload.len()
            );
            return Err(refused(reason).into());
        }
        let seconds = (payload.len() / SNAPSHOT_BYTES_PER_SECOND_MIN) as u64;
        self.back_pressure
            .note(self.target, Duration::from_secs(seconds));
        let call = self.call(
            Traffic::Data,
            FrameKind::SnapshotRequest,
            payload,
            SNAPSHOT_DEADLINE,
        );
        let answer = tokio::select! {
            answer = call => answer,
            closed = cancel => return Err(closed.into()),
        };
        let answer = answer
            .map_err(|error| self.error(RPCTypes::InstallSnapshot, error, SNAPSHOT_DEADLINE))?;
        let response =
            codec::decode_snapshot_response(answer).map_err(|error| malformed(&error))?;
        check_term(&response.vote, &vote)?;
        Ok(response)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let payload = codec::encode_transfer_request(&request);
        let answer = self
            .call(
                Traffic::Control,
                FrameKind::TransferRequest,
                payload,
                VOTE_DEADLINE,
            )
            .await
            .map_err(|error| self.error(RPCTypes::TransferLeader, error, VOTE_DEADLINE))?;
        codec::decode_transfer_response(answer).map_err(|error| malformed(&error))
    }

    fn backoff(&self) -> Option<Backoff> {
        // Jittered, so that the groups do not all try a dead peer at the same time.
        let delays = std::iter::successors(Some(50_u64), |delay| Some((delay * 2).min(500)));
        Some(Backoff::new(delays.map(|delay| {
            Duration::from_millis(delay).mul_f64(qute_env::random::rng().random_range(0.5..1.5))
        })))
    }
}

fn refused(reason: String) -> RpcError {
    // S4: retriable, after a pause.
    RPCError::Unreachable(Unreachable::new(&RequestError::Refused(reason)))
}

/// An append on its way.
struct InFlight {
    answer: PendingAnswer,
    deadline: Instant,
    vote: Vote,
    prev: Option<LogId>,
    last: Option<LogId>,
}

/// One run of `stream_append`.
struct Session<'s, S> {
    client: &'s mut ReplicaClient,
    connection: Arc<PeerConnection>,
    // None once it has ended.
    input: Option<S>,
    /// The last entry that was sent.
    sent: Option<LogId>,
    /// An append without entries, and until when it waits for one with entries.
    commit: Option<(AppendEntriesRequest<TypeConfig>, Instant)>,
    in_flight: VecDeque<InFlight>,
    bytes: usize,
    ended: bool,
}

enum StreamStep {
    Answer(Result<PeerFrame, RequestError>),
    Input(Option<AppendEntriesRequest<TypeConfig>>),
    /// No entries have followed the commit.
    CommitDue,
}

type Answer = Result<StreamAppendResult<TypeConfig>, RpcError>;

impl<S> Session<'_, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    /// The next answer, in the order of the appends.
    async fn next(&mut self) -> Option<Answer> {
        if self.ended {
            return None;
        }
        loop {
            let step = match self.step().await {
                Some(step) => step,
                None => {
                    self.ended = true;
                    return None;
                }
            };
            let request = match step {
                StreamStep::Answer(answer) => {
                    let answer = self.answered(answer);
                    if let Ok(Err(StreamAppendError::Conflict(lacked))) = &answer {
                        Box::pin(self.client.report_reversion(*lacked)).await;
                    }
                    return Some(answer);
                }
                StreamStep::Input(Some(request)) if self.only_commits(&request) => {
                    let due = self.commit.take().map(|(_, due)| due);
                    let due = due.unwrap_or_else(|| Instant::now() + COMMIT_DELAY);
                    self.commit = Some((request, due));
                    None
                }
                StreamStep::Input(Some(request)) => {
                    // It says what is committed by now.
                    self.commit = None;
                    Some(request)
                }
                StreamStep::Input(None) => {
                    self.input = None;
                    self.commit.take().map(|(request, _)| request)
                }
                StreamStep::CommitDue => self.commit.take().map(|(request, _)| request),
            };
            let Some(request) = request else {
                continue;
            };
            if let Err(error) = self.client.check_readable(&request) {
                self.ended = true;
                return Some(Err(error));
            }
            if let Err(error) = self.send(&request).await {
                return Some(Err(self.fail(error)));
            }
        }
    }

    /// Whether the append does nothing but tell what is committed, and may wait.
    fn only_commits(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        self.client.delays_commits
            && request.entries.is_empty()
            && self.sent.is_some()
            && request.prev_log_id == self.sent
    }

    /// Whichever comes first: the oldest answer, another append while there is room, or the end of a commit's wait.
    async fn step(&mut self) -> Option<StreamStep> {
        let room =
            self.in_flight.len() < IN_FLIGHT_MAX.get() && self.bytes < IN_FLIGHT_BYTES_MAX.get();
        let oldest = self.in_flight.front_mut();
        let input = self.input.as_mut().filter(|_| room);
        if oldest.is_none() && input.is_none() {
            return None;
        }
        let answer = async {
            match oldest {
                Some(oldest) => oldest.answer.wait(oldest.deadline).await,
                None => std::future::pending().await,
            }
        };
        let request = async {
            match input {
                Some(input) => input.next().await,
                None => std::future::pending().await,
            }
        };
        let commit_due = async {
            match &self.commit {
                Some((_, due)) if room => tokio::time::sleep_until(*due).await,
                _ => std::future::pending().await,
            }
        };
        Some(tokio::select! {
            biased;
            answer = answer => StreamStep::Answer(answer),
            request = request => StreamStep::Input(request),
            () = commit_due => StreamStep::CommitDue,
        })
    }

    async fn send(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), RequestError> {
        let frame = self.client.append_frame(request);
        if !request.entries.is_empty() && self.client.is_for_learner() {
            let limit = self.client.peers.copy_limit();
            limit.wait(frame.encoded_len()).await;
        }
        let deadline = Instant::now() + APPEND_DEADLINE;
        // A heartbeat may wait a moment for those of other groups; entries and commits do not.
        let urgency = match self.client.appends {
            Traffic::Control => Urgency::Lazy,
            Traffic::Data => Urgency::Now,
        };
        let answer = self.connection.send(frame, urgency, deadline).await?;
        let last = request.entries.last().map(RaftEntry::log_id);
        self.sent = last.or(self.sent);
        self.bytes += answer.frame_bytes;
        self.in_flight.push_back(InFlight {
            answer,
            deadline,
            vote: request.vote,
            prev: request.prev_log_id,
            last: last.or(request.prev_log_id),
        });
        Ok(())
    }

    fn answered(&mut self, answer: Result<PeerFrame, RequestError>) -> Answer {
        let Some(append) = self.in_flight.pop_front() else {
            return Err(self.fail(RequestError::Timeout));
        };
        self.bytes -= append.answer.frame_bytes;
        let answer = match answer {
            Ok(frame) => codec::append_answer_from_wire(frame.payload),
            Err(error) => {
                if let (RequestError::Refused(_), Some(log)) = (&error, self.client.log.upgrade()) {
                    // Perhaps for a checksum that does not match: then a repeat must not send the
                    // same bytes from memory.
                    let first = append.prev.map_or(0, |prev| prev.index + 1);
                    log.recheck_cached(first..append.last.map_or(0, |last| last.index + 1));
                }
                return Err(self.fail(error));
            }
        };
        let response = match answer {
            Ok(AppendAnswer::Handled(response)) => response,
            Ok(AppendAnswer::Refused(reason)) => {
                self.ended = true;
                self.note_back_pressure();
                return Err(refused(reason));
            }
            Err(error) => {
                self.ended = true;
                return Err(malformed(&error));
            }
        };
        match &response {
            AppendEntriesResponse::Success => {
                self.client.acknowledged = append.last.map(|last| (append.vote, last));
            }
            AppendEntriesResponse::PartialSuccess(upto) => self.ended = *upto != append.last,
            AppendEntriesResponse::HigherVote(vote) => {
                self.ended = true;
                check_term(vote, &append.vote)?;
            }
            AppendEntriesResponse::Conflict => {
                self.ended = true;
                if append.prev.is_none() {
                    // Nothing can conflict with the start of the log.
                    return Err(malformed(&DecodeError::OutOfRange("outcome")));
                }
            }
        }
        Ok(response.into_stream_result(append.prev, append.last))
    }

    /// It holds until the next attempt has a result.
    fn note_back_pressure(&self) {
        self.client
            .back_pressure
            .note(self.client.target, APPEND_DEADLINE);
    }

    fn fail(&mut self, error: RequestError) -> RpcError {
        self.ended = true;
        // A connection that delivers other answers is congested, not stuck.
        if error == RequestError::Timeout && self.connection.has_answered(APPEND_DEADLINE / 2) {
            self.note_back_pressure();
        }
        self.client
            .error(RPCTypes::AppendEntries, error, APPEND_DEADLINE)
    }
}

#[cfg(test)]
mod tests {
    use qute_proto::ids::{BrokerId, PartitionId, ReplicaId, TopicId};

    use super::super::peer::identity::Identity;
    use super::super::types::log_id;
    use super::*;
    use qute_log::{LogConfig, LogEntry, LogPosition, ReplicaKey, Store, StoreConfig};

    /// A log of ten entries that begins at index 6.
    async fn purged_log(store: &Store, partition: PartitionId) -> Arc<Log> {
        let key = ReplicaKey {
            partition,
            replica: ReplicaId(1),
        };
        let log = store.create_log(key, LogConfig::default()).unwrap();
        let entries = (0..10).map(|index| LogEntry {
            term: 1,
            index,
            ..LogEntry::blank()
        });
        log.append(entries.collect(), |appended| appended.unwrap())
            .unwrap();
        log.sync().await.unwrap();
        log.save_checkpoint(9, b"state").unwrap();
        let upto = LogPosition { term: 1, index: 5 };
        log.purge(upto).await.unwrap();
        log
    }

    #[tokio::test]
    async fn stream_to_a_target_whose_next_entry_is_purged_ends_with_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(StoreConfig::new(dir.path().join("data"))).unwrap();
        let group = GroupId::new(PartitionId {
            topic: TopicId::random(),
            partition: 0,
        });
        let log = purged_log(&store, group.partition).await;
        let identity = Identity {
            broker: store.identity(),
            boot: store.boot(),
            process: store.process(),
        };
        let peers = Peers::new(identity, &[], crate::dial_unencrypted());
        let mut network = Network {
            peers: peers.clone(),
            group,
            replica: 1,
            log: Arc::downgrade(&log),
            needed_from: Arc::default(),
            back_pressure: Arc::default(),
            is_voter: Arc::default(),
            delays_commits: true,
        };
        let node = ReplicaNode {
            broker: BrokerId(2),
        };
        for (prev, is_gone) in [(3, true), (4, true), (5, false), (9, false)] {
            let mut client = network.new_client(2, &node).await;
            let request = AppendEntriesRequest {
                vote: codec::vote(1, 1, true),
                prev_log_id: Some(log_id(1, prev)),
                entries: Vec::new(),
                leader_commit: None,
            };
            let input = futures::stream::iter([request]).chain(futures::stream::pending());
            let option = RPCOption::new(Duration::from_secs(1));
            let mut answers = client.stream_append(Box::pin(input), option).await.unwrap();
            let first = answers.next().await.unwrap().unwrap_err();
            // Nobody is there to answer the others.
            assert_eq!(
                matches!(first, RPCError::Network(_)),
                is_gone,
                "{prev}: {first}"
            );
            assert!(answers.next().await.is_none());
        }
        peers.shutdown().await;
        drop(log);
        store.shutdown().await;
    }
}
