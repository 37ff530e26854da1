//! What the planner publishes after each round.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use qute_proto::ids::{BrokerId, PartitionId, ReplicaId};
use qute_proto::v1;

use super::failures::ReplicaFaults;
use super::plan::{Balance, BrokerCondition, PlannedMove, Situation, plan_balance};
use crate::cluster::controller::admission::Admission;
use crate::cluster::controller::capacity::Capacities;

/// What the controller knows about the cluster. Only the controller has it.
#[derive(Clone, Debug, Default)]
pub struct Overview {
    /// Partitions that are not as they shall be.
    pub partitions: Vec<v1::PartitionStatus>,
    /// What keeps it from placing replicas as they shall be.
    pub waits: Vec<String>,
    pub(super) brokers: BTreeMap<BrokerId, BrokerCondition>,
    pub(super) bytes: Arc<BTreeMap<PartitionId, u64>>,
    pub(super) faults: ReplicaFaults,
    pub(super) leaderless: BTreeSet<PartitionId>,
}

impl Overview {
    /// Whether a replica had no entry at its last report, and its partition no leader.
    pub fn is_empty(&self, partition: PartitionId, replica: ReplicaId) -> bool {
        self.leaderless.contains(&partition) && self.faults.empty.contains(&replica)
    }

    /// All moves that spread the replicas over the racks, and evenly.
    pub(in crate::cluster::controller) fn plan_balance(
        &self,
        admission: &Admission<'_>,
        is_alive: impl Fn(BrokerId) -> bool,
    ) -> Vec<PlannedMove> {
        // Somebody wants it now. New brokers count, and the reports about leaders and openings are some seconds old.
        let mut brokers = self.brokers.clone();
        for broker in admission.view.brokers.values().filter(|it| it.registered) {
            let condition = brokers.entry(broker.id).or_default();
            (condition.is_alive, condition.is_new) = (is_alive(broker.id), false);
        }
        set_capacities(&mut brokers, &admission.capacities);
        let mut faults = self.faults.clone();
        faults.closed.clone_from(&self.faults.failed);
        plan_balance(Situation {
            view: &admission.view,
            brokers: &brokers,
            bytes: &admission.sizes,
            faults: &faults,
            leaderless: &BTreeSet::new(),
            leaders: &BTreeMap::new(),
            stalled: &BTreeSet::new(),
            postponed: &BTreeSet::new(),
            balance: Balance::UntilEven,
            is_limited: false,
        })
    }
}

pub(super) fn set_capacities(
    brokers: &mut BTreeMap<BrokerId, BrokerCondition>,
    capacities: &Capacities,
) {
    for (id, condition) in brokers {
        if let Some(capacity) = capacities.0.get(id) {
            condition.available_bytes = capacity.available_bytes;
            condition.room_bytes = capacities.room_bytes(capacity);
            condition.replicas_max = capacity.replicas_max;
        }
    }
}
