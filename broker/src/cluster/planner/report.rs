//! What a broker tells the controller about itself.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use qute_proto::ids::{BrokerId, PartitionId, ReplicaId};
use qute_proto::internal::{ReplicaReport, ReportRequest, ReportResponse};
use qute_raft::RaftReplica;

use super::super::facade::Inner;
use super::super::view::ClusterView;
use crate::replicas::{Impairment, ReplicaState};

/// How many entries each partition had at the last report.
pub type ReportedEnds = BTreeMap<PartitionId, u64>;

impl Inner {
    /// The reports of those of these brokers that answer in time.
    pub(in crate::cluster) async fn ask_for_reports(
        &self,
        view: &ClusterView,
        brokers: &[BrokerId],
        request: ReportRequest,
        deadline: Duration,
    ) -> Vec<(BrokerId, ReportResponse)> {
        let ask = |broker: BrokerId| async move {
            if broker == self.me_id() {
                return Some((broker, self.report(request)));
            }
            let address = match self.directory.addresses.get(broker) {
                Some(known) => known.peer_address,
                None => view.brokers.get(&broker)?.peer_address.clone(),
            };
            match self.calls.report(&address, request, deadline).await {
                Ok(report) => Some((broker, report)),
                Err(error) => {
                    tracing::debug!(%broker, %error, "a broker did not report");
                    None
                }
            }
        };
        let answers = join_all(brokers.iter().copied().map(ask)).await;
        answers.into_iter().flatten().collect()
    }

    pub(in crate::cluster) fn report(&self, request: ReportRequest) -> ReportResponse {
        let space = self.groups.store().free_space();
        ReportResponse {
            available_bytes: space.available_bytes.saturating_sub(space.reserve_bytes),
            total_bytes: space.total_bytes,
            used_bytes: space.total_bytes.saturating_sub(space.available_bytes),
            replicas_max: self.replicas_max,
            replicas: match request.sizes_only {
                true => self.replica_sizes(),
                false => self.replica_reports(),
            },
        }
    }

    fn replica_sizes(&self) -> Vec<ReplicaReport> {
        let rafts = self.replicas.rafts().into_iter();
        let of_topics = rafts.filter(|raft| raft.id().partition != PartitionId::CLUSTER);
        let sizes = of_topics.map(|raft| ReplicaReport {
            topic_id: raft.id().partition.topic.to_wire(),
            partition: raft.id().partition.partition,
            bytes: raft.log().stats().size_bytes,
            ..ReplicaReport::default()
        });
        sizes.collect()
    }

    fn replica_reports(&self) -> Vec<ReplicaReport> {
        let rafts = self.replicas.rafts().into_iter();
        let rafts: BTreeMap<ReplicaId, RaftReplica> = rafts
            .filter(|raft| raft.id().partition != PartitionId::CLUSTER)
            .map(|raft| (raft.replica(), raft))
            .collect();
        let states = self.replicas.states().into_iter();
        let of_topics = states.filter(|(key, _)| key.partition != PartitionId::CLUSTER);
        let mut ends = self.reported_ends.lock();
        let known = std::mem::take(&mut *ends);
        let replicas = of_topics.map(|(key, state)| {
            let raft = rafts.get(&key.replica);
            let leading = raft.filter(|raft| raft.has_quorum());
            let behind = leading.map(|raft| {
                ends.insert(key.partition, raft.applied().next_index);
                let end = known.get(&key.partition).copied().unwrap_or(0);
                behind(raft, end).iter().map(|it| it.0).collect()
            });
            ReplicaReport {
                topic_id: key.partition.topic.to_wire(),
                partition: key.partition.partition,
                replica_id: key.replica.0,
                bytes: raft.map_or(0, |raft| raft.log().stats().size_bytes),
                open: raft.is_some(),
                failed: matches!(state, ReplicaState::Failed { .. }),
                damaged: is_damaged(&state),
                votes: raft.is_some_and(|raft| raft.voters().contains(&key.replica)),
                leads: leading.is_some(),
                behind: behind.unwrap_or_default(),
            }
        });
        replicas.collect()
    }
}

fn is_damaged(state: &ReplicaState) -> bool {
    match state {
        ReplicaState::Running { impairments } => impairments.contains_key(&Impairment::Damaged),
        ReplicaState::Failed { is_damaged, .. } => *is_damaged,
        _ => false,
    }
}

/// The followers that do not answer, or lack entries before `end`.
fn behind(raft: &RaftReplica, end: u64) -> Vec<ReplicaId> {
    let mut behind = raft.missing_voters();
    let lacks = |it: &ReplicaId| {
        *it != raft.replica() && raft.replicated_to(*it).is_none_or(|has| has < end)
    };
    let voters = raft.members().voters;
    let slow = voters.into_iter().filter(lacks);
    let slow: Vec<ReplicaId> = slow.filter(|it| !behind.contains(it)).collect();
    behind.extend(slow);
    behind
}
