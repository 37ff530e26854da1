//! openraft's network traits, over [`ReplicaClient`].

use std::time::Duration;

use futures::Stream;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{ReplicationClosed, StreamingError};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use qute_proto::internal::FrameKind;
use rand::RngExt;

use super::appends::append_stream;
use super::client::{
    NOTICE_DEADLINE, Network, ReplicaClient, RpcError, check_term, malformed, refused,
};
use crate::codec::{self, SNAPSHOT_BYTES_MAX, SnapshotMessage};
use crate::peer::Traffic;
use crate::storage::{Snapshot, SnapshotData};
use crate::types::{ReplicaNode, TypeConfig, Vote};

/// Snapshots are small: checkpoints of small state machines.
const SNAPSHOT_DEADLINE: Duration = Duration::from_secs(30);

/// A snapshot that travels at this rate is not stuck.
const SNAPSHOT_BYTES_PER_SECOND_MIN: usize = 2 << 20;

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = ReplicaClient;

    async fn new_client(&mut self, target: u64, node: &ReplicaNode) -> ReplicaClient {
        self.client(target, node, Traffic::Data)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &ReplicaNode) -> ReplicaClient {
        self.client(target, node, Traffic::Control)
    }
}

impl RaftNetworkV2<TypeConfig> for ReplicaClient {
    type SnapshotData = SnapshotData;

    /// openraft calls [`Self::stream_append`] only, for entries and heartbeats alike.
    async fn append_entries(
        &mut self,
        _request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        Err(refused("appends are sent as streams".to_owned()))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let answers: BoxStream<'s, _> = Box::pin(append_stream(self, input, option.hard_ttl()));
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
        self.network
            .back_pressure
            .note(self.target, Duration::from_secs(seconds));
        let call = async {
            self.wait_to_retry().await;
            self.call(
                Traffic::Data,
                FrameKind::SnapshotRequest,
                payload,
                SNAPSHOT_DEADLINE,
            )
            .await
        };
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
                NOTICE_DEADLINE,
            )
            .await
            .map_err(|error| self.error(RPCTypes::TransferLeader, error, NOTICE_DEADLINE))?;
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

#[cfg(test)]
mod tests {
    use qute_proto::ids::{BrokerId, PartitionId, ReplicaId, TopicId};

    use super::*;
    use std::sync::Arc;

    use futures::StreamExt;
    use openraft::errors::RPCError;
    use qute_log::Log;

    use crate::peer::{Identity, Peers};
    use crate::types::{GroupId, log_id, vote};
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
            ballot: Arc::default(),
            stopped: Default::default(),
            delays_commits: true,
            commit_wanted: Arc::default(),
            leader_syncs: Arc::default(),
        };
        let node = ReplicaNode {
            broker: BrokerId(2),
        };
        for (prev, is_gone) in [(3, true), (4, true), (5, false), (9, false)] {
            let mut client = network.new_client(2, &node).await;
            let request = AppendEntriesRequest {
                vote: vote(1, 1, true),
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
