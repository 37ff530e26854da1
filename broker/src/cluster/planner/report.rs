//! What a broker tells the controller about itself.

use std::collections::BTreeMap;

use qute_proto::ids::{PartitionId, ReplicaId};
use qute_proto::internal::{ReplicaReport, ReportResponse};
use qute_raft::RaftReplica;

use super::super::facade::Inner;
use crate::replicas::ReplicaState;

/// How many entries each partition had at the last report.
pub type ReportedEnds = BTreeMap<PartitionId, u64>;

impl Inner {
    pub(in crate::cluster) fn report(&self) -> ReportResponse {
        let space = self.groups.store().free_space();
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
            let leading = raft.filter(|raft| leads(raft));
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
                leads: leading.is_some(),
                behind: behind.unwrap_or_default(),
                ..ReplicaReport::default()
            }
        });
        ReportResponse {
            available_bytes: space.available_bytes.saturating_sub(space.reserve_bytes),
            replicas_max: self.replicas_max,
            replicas: replicas.collect(),
            ..ReportResponse::default()
        }
    }
}

/// Whether it leads, and a majority answers it.
fn leads(raft: &RaftReplica) -> bool {
    raft.leadership().is_local && raft.missing_voters().len() * 2 < raft.members().voters.len()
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
