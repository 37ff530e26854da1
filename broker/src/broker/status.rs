//! What the HTTP endpoints report of this broker: faults, what it waits for, gauges.

use std::collections::BTreeMap;

use metrics::Label;
use parking_lot::Mutex;
use qute_proto::ids::PartitionId;

use crate::cluster::Cluster;
use crate::cluster::metadata::view::ClusterView;
use crate::consumer_groups::Coordinators;
use crate::http;
use crate::records::replica::Replica;
use crate::replicas::{ReplicaState, Replicas};
use qute_log::Store;
use qute_raft::{RaftReplica, SyncState};

/// What the HTTP endpoints report of this broker.
pub(super) struct BrokerStatus {
    pub(super) store: Store,
    pub(super) replicas: Replicas,
    pub(super) coordinators: Coordinators,
    pub(super) cluster: Cluster,
    pub(super) shown: Mutex<Shown>,
}

/// What has been shown with the name of a topic. It has to be set to 0 when it no longer holds, and the
/// topic may be gone by then.
#[derive(Default)]
pub(super) struct Shown {
    /// Partitions with a replica here.
    partitions: BTreeMap<PartitionId, [Label; 2]>,
    /// Conditions that replicas here have had, by name.
    conditions: BTreeMap<(PartitionId, &'static str), [Label; 2]>,
}

impl http::StatusSource for BrokerStatus {
    fn faults(&self) -> Vec<String> {
        let sources = [
            self.cluster.watch_fatal(),
            self.coordinators.watch_fatal(),
            self.store.watch_fatal(),
        ];
        let faults = sources.iter().filter_map(|fatal| fatal.borrow().clone());
        faults.collect()
    }

    fn notes(&self) -> Vec<String> {
        self.cluster.health().faults()
    }

    fn waits(&self) -> Vec<String> {
        self.cluster.readiness().waits()
    }

    fn refresh_gauges(&self) {
        let view = self.cluster.view();
        let progress = self.cluster.health().progress();
        let space = self.store.free_space();
        gauge("qute_replicas_open", &[], progress.open as u64);
        gauge("qute_replicas_desired", &[], progress.desired as u64);
        gauge("qute_replicas_damaged", &[], progress.damaged as u64);
        gauge("qute_replicas_unknown", &[], progress.unknown as u64);
        let refusals = self.cluster.peers().refusals().len();
        gauge("qute_peers_refused", &[], refusals as u64);
        gauge("qute_storage_available_bytes", &[], space.available_bytes);
        gauge("qute_storage_reserve_bytes", &[], space.reserve_bytes);
        gauge("qute_storage_cached_bytes", &[], self.store.cached_bytes());
        gauge("qute_cluster_index", &[], view.index);
        let totals = self.coordinators.totals();
        gauge("qute_groups_coordinated", &[], totals.groups as u64);
        gauge("qute_group_members", &[], totals.members as u64);
        gauge("qute_group_offsets", &[], totals.offsets as u64);
        gauge("qute_group_state_bytes", &[], totals.bytes as u64);
        let sessions = self.coordinators.session_count();
        gauge("qute_group_sessions", &[], sessions as u64);
        for (partition, replica) in self.replicas.all::<Replica>() {
            let labels = labels(&view, partition);
            let bounds = replica.bounds();
            gauge(
                "qute_partition_high_watermark",
                &labels,
                bounds.high_watermark.0,
            );
            gauge(
                "qute_partition_log_start_offset",
                &labels,
                bounds.log_start.0,
            );
        }
        let mut shown = self.shown.lock();
        let mut before = std::mem::take(&mut shown.partitions);
        for raft in self.replicas.rafts() {
            let partition = raft.id().partition;
            if partition == PartitionId::CLUSTER {
                let silence = raft.silence().as_secs();
                gauge("qute_cluster_silence_seconds", &[], silence);
                continue;
            }
            let labels = before.remove(&partition);
            let labels = labels.unwrap_or_else(|| self::labels(&view, partition));
            raft_gauges(&raft, &labels);
            shown.partitions.insert(partition, labels);
        }
        for labels in before.values() {
            gauge("qute_partition_leader", labels, 0);
        }
        self.refresh_conditions(&view, &mut shown.conditions);
    }
}

fn labels(view: &ClusterView, partition: PartitionId) -> [Label; 2] {
    let topic = view.topics_by_id.get(&partition.topic);
    let name = topic.map_or_else(|| partition.topic.to_string(), |topic| topic.name.clone());
    [
        Label::new("topic", name),
        Label::new("partition", partition.partition.to_string()),
    ]
}

impl BrokerStatus {
    /// Names each replica that is not healthy.
    fn refresh_conditions(
        &self,
        view: &ClusterView,
        shown: &mut BTreeMap<(PartitionId, &'static str), [Label; 2]>,
    ) {
        let mut before = std::mem::take(shown);
        for (key, state) in self.replicas.states() {
            let names = match state {
                ReplicaState::Running { impairments } => {
                    impairments.keys().map(|it| it.name()).collect()
                }
                ReplicaState::Obstructed { .. } => vec!["obstructed"],
                ReplicaState::Failed { .. } => vec!["failed"],
                ReplicaState::Opening | ReplicaState::Removing | ReplicaState::Removed => vec![],
            };
            for name in names {
                let condition = (key.partition, name);
                let labels = before.remove(&condition);
                let labels = labels.unwrap_or_else(|| self::labels(view, key.partition));
                condition_gauge(name, &labels, 1);
                shown.insert(condition, labels);
            }
        }
        for ((_, name), labels) in &before {
            condition_gauge(name, labels, 0);
        }
    }
}

fn condition_gauge(name: &'static str, [topic, partition]: &[Label; 2], value: u64) {
    let labels = [
        topic.clone(),
        partition.clone(),
        Label::new("condition", name),
    ];
    gauge("qute_replica_condition", &labels, value);
}

/// What any replica has.
fn raft_gauges(group: &RaftReplica, labels: &[metrics::Label]) {
    let stats = group.log().stats();
    gauge("qute_partition_size_bytes", labels, stats.size_bytes);
    gauge(
        "qute_partition_preallocated_bytes",
        labels,
        stats.preallocated_bytes,
    );
    let leads = u64::from(group.sync_state() == SyncState::Leading);
    gauge("qute_partition_leader", labels, leads);
    gauge("qute_partition_term", labels, group.leadership().term);
}

/// A gauge holds a float: exact up to 2^53, which is enough for offsets and bytes alike.
#[allow(clippy::cast_precision_loss)]
fn gauge(name: &'static str, labels: &[metrics::Label], value: u64) {
    metrics::gauge!(name, labels.to_vec()).set(value as f64);
}
