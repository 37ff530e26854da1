//! Requests to one replica of one group: their frames, their connection and their errors.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use openraft::RPCTypes;
use openraft::errors::{NetworkError, RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use qute_log::Log;
use qute_proto::internal::{FrameKind, PeerFrame};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::ballot::Ballot;
use super::commit_delay::CommitWanted;
use super::followers::{BackPressure, IsVoter, NeededFrom};
use crate::codec;
use crate::peer::{PeerConnection, Peers, RequestError, Traffic, Urgency, is_credible};
use crate::storage::LeaderSyncs;
use crate::types::{DecodeError, GroupId, LogId, ReplicaNode, TypeConfig, Vote};

/// A late vote still counts, and asking again would only add to the voter's load.
const VOTE_DEADLINE: Duration = Duration::from_secs(10);

/// For requests whose answers decide nothing.
pub(super) const NOTICE_DEADLINE: Duration = Duration::from_secs(1);

pub(super) type RpcError = RPCError<TypeConfig>;

/// Makes the network clients of one replica.
#[derive(Clone)]
pub struct Network {
    pub(crate) peers: Peers,
    pub(crate) group: GroupId,
    pub(crate) replica: u64,
    pub(crate) log: Weak<Log>,
    pub(crate) needed_from: Arc<NeededFrom>,
    pub(crate) back_pressure: Arc<BackPressure>,
    pub(crate) is_voter: Arc<IsVoter>,
    pub(crate) ballot: Arc<Ballot>,
    /// Cancelled once Raft has stopped. Its streams hold the log for as long as they wait for answers.
    pub(crate) stopped: CancellationToken,
    /// Followers may learn later what is committed.
    pub(crate) delays_commits: bool,
    pub(crate) commit_wanted: Arc<CommitWanted>,
    pub(crate) leader_syncs: Arc<LeaderSyncs>,
}

impl Network {
    pub(super) fn client(
        &self,
        target: u64,
        node: &ReplicaNode,
        appends: Traffic,
    ) -> ReplicaClient {
        ReplicaClient {
            network: self.clone(),
            target,
            node: *node,
            appends,
            acknowledged: None,
            refused_since: None,
            timeouts: 0,
            exempted_until: self.appended_bytes(),
        }
    }

    fn appended_bytes(&self) -> u64 {
        self.log.upgrade().map_or(0, |log| log.appended_bytes())
    }
}

/// Sends to one replica of one group.
pub struct ReplicaClient {
    pub(super) network: Network,
    pub(super) target: u64,
    node: ReplicaNode,
    // The connection for appends. Votes always take the control connection, snapshots the other.
    pub(super) appends: Traffic,
    /// The last entry that the target has acknowledged to this leader.
    pub(crate) acknowledged: Option<(Vote, LogId)>,
    /// Since when the broker of the target refuses appends, for example because it has not opened the replica yet.
    pub(super) refused_since: Option<Instant>,
    /// How many appends in a row have had no answer in time.
    pub(super) timeouts: u32,
    /// How much of [`Log::appended_bytes`] has been used to exempt appends from the copy limit.
    exempted_until: u64,
}

impl ReplicaClient {
    fn frame(&self, kind: FrameKind, payload: Bytes) -> PeerFrame {
        PeerFrame {
            group: Some(self.network.group.to_wire()),
            target: self.target,
            kind: kind.into(),
            payload,
            ..Default::default()
        }
    }

    /// Whether the target only follows, as new replicas do.
    pub(super) fn is_for_learner(&self) -> bool {
        let is_voter = self.network.is_voter.get();
        is_voter.is_some_and(|is_voter| !is_voter(self.target))
    }

    /// Waits until a learner may be sent so many bytes. As much as is appended to the log meanwhile is exempt from the
    /// limit, or a partition that is written faster than that could never be copied.
    pub(super) async fn wait_for_copy_limit(&mut self, bytes: u64) {
        let appended = self.network.appended_bytes();
        let exempt = appended.saturating_sub(self.exempted_until).min(bytes);
        self.exempted_until += exempt;
        if exempt < bytes {
            self.network.peers.copy_limit().wait(bytes - exempt).await;
        }
    }

    pub(crate) fn connection(&self, traffic: Traffic) -> Arc<PeerConnection> {
        self.network.peers.connection(self.node.broker, traffic)
    }

    pub(super) async fn call(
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

    /// Keeps the retries of many groups from using up the CPU time of both brokers.
    pub(super) async fn wait_to_retry(&mut self) {
        let connection = self.connection(Traffic::Data);
        if !connection.is_reachable() {
            self.refused_since = None;
            connection.wait_to_retry(Duration::ZERO).await;
        } else if let Some(since) = self.refused_since {
            connection.wait_to_retry(since.elapsed()).await;
        }
    }

    pub(super) async fn request_vote(
        &self,
        kind: FrameKind,
        request: &VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let ballot = &self.network.ballot;
        let number = ballot.note_request(self.target, request.vote.leader_id.term);
        let asked_at = Instant::now();
        let response = self.call_voter(kind, request).await;
        let is_granted = response.as_ref().is_ok_and(|it| it.vote_granted);
        if is_granted {
            ballot.elections.note_grant(asked_at.elapsed());
        }
        ballot.note_answer(self.target, number, is_granted);
        response
    }

    async fn call_voter(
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

    pub(super) fn append_frame(&self, request: &AppendEntriesRequest<TypeConfig>) -> PeerFrame {
        PeerFrame {
            append: Some(codec::append_request_to_wire(request)),
            in_order: self.appends == Traffic::Data,
            ..self.frame(FrameKind::AppendRequest, Bytes::new())
        }
    }

    /// S35: the entry in front of an append, if the target has not shown yet that it has the same one.
    pub(super) fn unproven(&self, request: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
        request.prev_log_id.filter(|prev| {
            self.appends == Traffic::Data
                && self.acknowledged != Some((request.vote, *prev))
                && self.connection(Traffic::Data).is_reachable()
        })
    }

    /// S9: if the target lacks an entry that it has acknowledged, a heartbeat tells it so before it is refilled. It cannot
    /// tell any other append from the probe of a new leader.
    pub(super) async fn report_reversion(&mut self, lacked: LogId) {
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
        let deadline = Instant::now() + NOTICE_DEADLINE;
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
    pub(super) fn check_readable(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), RpcError> {
        if self.appends == Traffic::Control {
            return Ok(());
        }
        let next = request.prev_log_id.map_or(0, |prev| prev.index + 1);
        let needed_from = self.network.needed_from.index();
        let first = self
            .network
            .log
            .upgrade()
            .map_or(0, |log| log.first_index());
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

    pub(crate) fn error(
        &self,
        action: RPCTypes,
        error: RequestError,
        deadline: Duration,
    ) -> RpcError {
        match error {
            RequestError::Timeout => RPCError::Timeout(openraft::errors::Timeout {
                action,
                id: self.network.replica,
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

pub(super) fn malformed(error: &DecodeError) -> RpcError {
    RPCError::Network(NetworkError::new(error))
}

pub(super) fn refused(reason: String) -> RpcError {
    // S4: retriable, after a pause.
    RPCError::Unreachable(Unreachable::new(&RequestError::Refused(reason)))
}

/// Refuses an answer with a term that no election can have reached: openraft would take it over.
pub(super) fn check_term(answered: &Vote, sent: &Vote) -> Result<(), RpcError> {
    if is_credible(answered.leader_id.term, sent.leader_id.term) {
        Ok(())
    } else {
        Err(malformed(&DecodeError::OutOfRange("vote.term")))
    }
}
