//! Decides which replicas go to which brokers. Pure functions of what the controller knows.
//!
//! The order of the moves, because each broker takes part in few at once:
//!
//! 1. Replicas that are lost or have failed are replaced, those of partitions with the fewest live replicas first.
//! 2. Partitions get the number of replicas that they shall have.
//! 3. Replicas leave brokers that shall have none.
//! 4. The replicas of each partition are spread over the racks.
//! 5. Replicas are spread evenly, by number, then by bytes.
//!
//! A move that is stuck counts for none of the limits, so it holds up no other one.

mod balance;
mod racks;
mod repair;

use std::collections::{BTreeMap, BTreeSet};

use qute_env::Threshold;
use qute_proto::ids::{BrokerId, PartitionId, TopicId};
use qute_proto::v1::Drain;

use super::failures::ReplicaFaults;
use crate::cluster::controller::placement;
use crate::cluster::metadata::placement::{PlacedReplica, Placement};
use crate::cluster::metadata::settings::TopicSettings;
use crate::cluster::metadata::view::ClusterView;

/// Moves that only spread replicas begin while the whole cluster has fewer than so many. That leaves room for those that are needed.
const SPREADING_MAX: Threshold<usize> = Threshold::new("cluster.moves_max", 16, &[1, 2, 4]);
/// Moving partitions that one broker leads: it sends their copies.
const SENT_MAX: Threshold<usize> = Threshold::new("cluster.sent_moves_max", 16, &[1, 2, 4]);
/// Moving partitions that one broker receives.
const RECEIVED_MAX: Threshold<usize> = Threshold::new("cluster.received_moves_max", 8, &[1, 2]);

/// What the controller knows about a broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BrokerCondition {
    /// It can be reached.
    pub is_alive: bool,
    /// That has not been so for long, so it gets no replicas yet.
    pub is_new: bool,
    /// It has been out of reach for so long that its replicas are replaced.
    pub is_lost: bool,
    /// Another broker has taken its place, so it will not return.
    pub is_replaced: bool,
    /// What records can still use of its disk.
    pub available_bytes: u64,
    /// New replicas have to be smaller than this in sum.
    pub room_bytes: u64,
    /// It accepts no more replicas than these.
    pub replicas_max: u64,
}

/// Whether replicas are moved only to spread them evenly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Balance {
    /// No: brokers have come or gone a moment ago.
    Never,
    /// If they are clearly uneven.
    IfUneven,
    /// Until they are as even as possible.
    UntilEven,
}

/// What the plan depends on.
#[derive(Clone, Copy, Debug)]
pub struct Situation<'a> {
    /// The state of the cluster.
    pub view: &'a ClusterView,
    /// All registered brokers.
    pub brokers: &'a BTreeMap<BrokerId, BrokerCondition>,
    /// The size of each partition.
    pub bytes: &'a BTreeMap<PartitionId, u64>,
    /// The replicas with which something is wrong.
    pub faults: &'a ReplicaFaults,
    /// Partitions whose move makes no progress.
    pub stalled: &'a BTreeSet<PartitionId>,
    /// Partitions without a leader: their members cannot be changed.
    pub leaderless: &'a BTreeSet<PartitionId>,
    /// The brokers that have reported to lead.
    pub leaders: &'a BTreeMap<PartitionId, BrokerId>,
    /// Partitions that are left alone, unless a replica has to be replaced.
    pub postponed: &'a BTreeSet<PartitionId>,
    /// Whether to spread replicas evenly.
    pub balance: Balance,
    /// Whether only a few moves are made at once.
    pub is_limited: bool,
}

/// The brokers that a partition shall have its replicas on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedMove {
    /// The partition.
    pub partition: PartitionId,
    /// The version of the placement that this is based on (S16).
    pub version: u64,
    /// The preferred leader first.
    pub brokers: Vec<BrokerId>,
    /// Those of them whose replica has failed, and that get a new one.
    pub renewed: Vec<BrokerId>,
}

/// What shall be done now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacementPlan {
    /// Partitions that get other replicas.
    pub moves: Vec<PlannedMove>,
    /// What ought to be done and cannot, for people.
    pub waits: Vec<String>,
    /// Replicas are being spread evenly, and more moves follow.
    pub is_balancing: bool,
}

#[derive(Clone, Debug, Default)]
struct Load {
    replicas: u64,
    /// Those that are moving away, too.
    open_replicas: u64,
    leaders: u64,
    bytes: u64,
    of_topic: BTreeMap<TopicId, u64>,
    /// Partitions that it receives now, and the bytes that are not there yet.
    receiving: usize,
    expected_bytes: u64,
    /// Moving partitions that it leads.
    sending: usize,
}

static NO_LOAD: Load = Load {
    replicas: 0,
    open_replicas: 0,
    leaders: 0,
    bytes: 0,
    of_topic: BTreeMap::new(),
    receiving: 0,
    expected_bytes: 0,
    sending: 0,
};

struct Planning<'a> {
    situation: Situation<'a>,
    loads: BTreeMap<BrokerId, Load>,
    moving: usize,
    /// Partitions that have a target, or get one now.
    chosen: BTreeSet<PartitionId>,
    /// Those whose move cannot go on at present.
    stuck: BTreeSet<PartitionId>,
    /// See [`repair::former_replicas`].
    former: BTreeMap<PartitionId, BTreeSet<BrokerId>>,
    /// What partitions wait for: how many, and one of them.
    waits: BTreeMap<String, (usize, PartitionId)>,
    plan: PlacementPlan,
}

/// Plans the next moves.
#[must_use]
pub fn plan(situation: Situation<'_>) -> PlacementPlan {
    let mut planning = Planning::new(situation);
    // Only earlier moves count. After a move by bytes, evening out the numbers again would undo it.
    planning.plan.is_balancing = situation.balance == Balance::UntilEven && planning.moving > 0;
    planning.check_racks();
    if let Some(wait) = network_fault(&situation) {
        planning.plan.waits.push(wait);
        return planning.into_plan();
    }
    planning.repair();
    planning.spread_over_racks();
    if planning.moving == 0 {
        planning.balance();
    }
    planning.into_plan()
}

/// Plans only moves that spread the replicas over the racks, and evenly.
#[must_use]
pub fn plan_balance(situation: Situation<'_>) -> Vec<PlannedMove> {
    let mut planning = Planning::new(situation);
    if network_fault(&situation).is_none() {
        planning.spread_over_racks();
        planning.balance();
    }
    planning.plan.moves
}

/// How many replicas each partition of the topic shall have. An automatic number is odd, and never falls.
#[must_use]
pub fn wanted_replicas(view: &ClusterView, settings: &TopicSettings, present: usize) -> usize {
    let is_used = |id: &BrokerId| view.is_registered(*id) && view.drain(*id) != Drain::Replicas;
    let automatic = || {
        let brokers = view.brokers.keys().filter(|id| is_used(id)).count();
        (present | 1).max(placement::automatic_replicas(brokers) as usize)
    };
    settings.replicas.map_or_else(automatic, |it| it as usize)
}

/// If many brokers are missing at the same time, they will return: it is the network. Copying all that they have would make
/// things worse.
fn network_fault(situation: &Situation<'_>) -> Option<String> {
    let will_return = |(id, it): &(&BrokerId, &BrokerCondition)| {
        !it.is_replaced && situation.view.drain(**id) != Drain::Replicas
    };
    let expected: Vec<_> = situation.brokers.iter().filter(will_return).collect();
    let is_missing = |it: &&(&BrokerId, &BrokerCondition)| !it.1.is_alive;
    let missing = expected.iter().filter(is_missing).count();
    if missing * 3 > expected.len() {
        let all = expected.len();
        return Some(format!(
            "{missing} of {all} brokers cannot be reached: no replica is moved before they return, because the network seems \
             to be at fault"
        ));
    }
    let mut racks: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for (id, condition) in expected {
        let Some(broker) = situation.view.brokers.get(id) else {
            continue;
        };
        let (missing, all) = racks.entry(&broker.rack).or_default();
        *missing += usize::from(!condition.is_alive);
        *all += 1;
    }
    let mut racks = racks.into_iter();
    let gone = racks.find(|(rack, (missing, all))| !rack.is_empty() && *all > 1 && missing == all);
    gone.map(|(rack, _)| {
        format!("no broker of rack {rack} can be reached: no replica is moved before one returns")
    })
}

fn brokers_of(replicas: &[PlacedReplica]) -> Vec<BrokerId> {
    replicas.iter().map(|it| it.broker).collect()
}

impl<'a> Planning<'a> {
    fn new(situation: Situation<'a>) -> Self {
        let mut planning = Self {
            situation,
            loads: BTreeMap::new(),
            moving: 0,
            chosen: BTreeSet::new(),
            stuck: BTreeSet::new(),
            former: repair::former_replicas(&situation),
            waits: BTreeMap::new(),
            plan: PlacementPlan::default(),
        };
        for (partition, _, placement) in situation.view.placements() {
            planning.add(partition, &brokers_of(placement.wanted()));
            for replica in placement.one_per_broker() {
                planning
                    .loads
                    .entry(replica.broker)
                    .or_default()
                    .open_replicas += 1;
            }
            if !placement.target.is_empty() {
                planning.count_move(partition, placement);
            }
        }
        planning
    }

    /// Counts a move that is under way.
    fn count_move(&mut self, partition: PartitionId, placement: &Placement) {
        let mut new = placement.target.clone();
        new.retain(|it| !placement.replicas.contains(it));
        // S24: a forced recovery drains the lost brokers, and makes learners of their voters.
        let is_unreachable = |it: &PlacedReplica| {
            !self.condition(it.broker).is_alive
                && (new.contains(it) || self.situation.view.drain(it.broker) == Drain::Replicas)
        };
        let obstacle = if self.situation.leaderless.contains(&partition) {
            Some("a move that waits for a leader: most of the replicas have to run")
        } else if placement.target.iter().any(is_unreachable) {
            Some("a move to a broker that cannot be reached")
        } else if self.situation.stalled.contains(&partition) {
            Some("a move that makes no progress: look at the faults of the brokers")
        } else {
            None
        };
        if let Some(obstacle) = obstacle {
            self.wait(partition, obstacle);
            qute_env::reached("cluster.move_stuck");
            self.stuck.insert(partition);
        }
        self.begin(partition, &brokers_of(&new), obstacle.is_none());
    }

    /// Notes what a partition has that it should not.
    fn wait(&mut self, partition: PartitionId, what: &str) {
        self.waits
            .entry(what.to_owned())
            .or_insert((0, partition))
            .0 += 1;
    }

    fn into_plan(mut self) -> PlacementPlan {
        for (what, (count, example)) in self.waits {
            let example = self.situation.view.name_of(example);
            self.plan.waits.push(match count {
                1 => format!("{example} has {what}"),
                _ => format!("{count} partitions, such as {example}, have {what}"),
            });
        }
        self.plan
    }

    fn bytes(&self, partition: PartitionId) -> u64 {
        let known = self.situation.bytes.get(&partition);
        known.copied().unwrap_or(0)
    }

    fn add(&mut self, partition: PartitionId, brokers: &[BrokerId]) {
        let bytes = self.bytes(partition);
        for (rank, broker) in brokers.iter().enumerate() {
            let load = self.loads.entry(*broker).or_default();
            load.replicas += 1;
            load.leaders += u64::from(rank == 0);
            load.bytes += bytes;
            *load.of_topic.entry(partition.topic).or_default() += 1;
        }
    }

    fn remove(&mut self, partition: PartitionId, brokers: &[BrokerId]) {
        let bytes = self.bytes(partition);
        for (rank, broker) in brokers.iter().enumerate() {
            let load = self.loads.entry(*broker).or_default();
            load.replicas -= 1;
            load.leaders -= u64::from(rank == 0);
            load.bytes -= bytes;
            load.of_topic
                .entry(partition.topic)
                .and_modify(|it| *it -= 1);
        }
    }

    /// A move that is not active keeps only the space that it will need.
    fn begin(&mut self, partition: PartitionId, receivers: &[BrokerId], is_active: bool) {
        let bytes = self.bytes(partition);
        for broker in receivers {
            let load = self.loads.entry(*broker).or_default();
            load.receiving += usize::from(is_active);
            load.expected_bytes += bytes;
        }
        if let Some(sender) = self.sender(partition) {
            self.loads.entry(sender).or_default().sending += usize::from(is_active);
        }
        self.moving += usize::from(is_active);
        self.chosen.insert(partition);
    }

    fn load(&self, broker: BrokerId) -> &Load {
        self.loads.get(&broker).unwrap_or(&NO_LOAD)
    }

    fn condition(&self, broker: BrokerId) -> BrokerCondition {
        let known = self.situation.brokers.get(&broker);
        known.copied().unwrap_or_default()
    }

    /// Whether a broker can get replicas at all.
    fn is_used(&self, broker: BrokerId) -> bool {
        let view = self.situation.view;
        let condition = self.condition(broker);
        condition.is_alive
            && !condition.is_new
            && view.is_registered(broker)
            && view.drain(broker) == Drain::Unspecified
    }

    /// Whether a broker has room for a replica of the partition.
    fn can_take(&self, broker: BrokerId, partition: PartitionId) -> bool {
        let (condition, load) = (self.condition(broker), self.load(broker));
        let needed = load.expected_bytes + self.bytes(partition);
        self.is_used(broker)
            && load.open_replicas < condition.replicas_max
            && needed <= condition.available_bytes
            && needed < condition.room_bytes
    }

    fn is_busy(&self, broker: BrokerId) -> bool {
        self.situation.is_limited && self.load(broker).receiving >= RECEIVED_MAX.get()
    }

    fn are_all_busy(&self) -> bool {
        let brokers = self.situation.brokers.keys();
        let mut used = brokers.filter(|it| self.is_used(**it)).peekable();
        used.peek().is_some() && used.all(|it| self.is_busy(*it))
    }

    /// The broker of the leader, or of the likeliest one.
    fn sender(&self, partition: PartitionId) -> Option<BrokerId> {
        self.situation.leaders.get(&partition).copied().or_else(|| {
            let replicas = &self.situation.view.placement(partition)?.replicas;
            Some(replicas.iter().find(|it| self.runs(it))?.broker)
        })
    }

    /// Whether the broker can send one more partition, and still have `reserved` moves left.
    fn can_send(&self, broker: BrokerId, reserved: usize) -> bool {
        !self.situation.is_limited || self.load(broker).sending + reserved < SENT_MAX.get()
    }

    fn can_receive(&self, broker: BrokerId, partition: PartitionId) -> bool {
        self.can_take(broker, partition) && !self.is_busy(broker)
    }

    fn rack(&self, broker: BrokerId) -> &'a str {
        let view: &'a ClusterView = self.situation.view;
        view.brokers.get(&broker).map_or("", |it| &it.rack)
    }

    /// How many of these brokers are in the same rack as this one.
    fn neighbours(&self, broker: BrokerId, brokers: &[BrokerId]) -> usize {
        let rack = self.rack(broker);
        let others = brokers.iter().filter(|it| **it != broker);
        others
            .filter(|it| !rack.is_empty() && self.rack(**it) == rack)
            .count()
    }

    fn has_room(&self) -> bool {
        !self.situation.is_limited || self.moving < SPREADING_MAX.get()
    }

    fn runs(&self, replica: &PlacedReplica) -> bool {
        let closed = &self.situation.faults.closed;
        self.condition(replica.broker).is_alive && !closed.contains(&replica.replica)
    }

    fn is_whole(&self, replica: &PlacedReplica) -> bool {
        self.runs(replica) && !self.situation.faults.damaged.contains(&replica.replica)
    }

    /// Whether the partition can be given a move that it does not need to stay available.
    fn can_spread(&self, partition: PartitionId, placement: &Placement) -> bool {
        // S10: the first placement is changed only after it has had a leader.
        placement.initialized
            && !self.situation.leaderless.contains(&partition)
            && !self.situation.postponed.contains(&partition)
            && !self.chosen.contains(&partition)
            && placement.replicas.iter().all(|it| self.is_whole(it))
    }

    fn decide(
        &mut self,
        partition: PartitionId,
        placement: &Placement,
        brokers: Vec<BrokerId>,
        renewed: Vec<BrokerId>,
    ) {
        let present = brokers_of(placement.wanted());
        self.remove(partition, &present);
        let mut brokers = brokers;
        // The preferred leader stays, unless another broker leads fewer partitions.
        let fewest = brokers
            .iter()
            .copied()
            .min_by_key(|it| (self.load(*it).leaders, *it));
        let leads = |broker: &BrokerId| self.load(*broker).leaders;
        let first = present.first().filter(|it| brokers.contains(it)).copied();
        let first = first.filter(|it| fewest.is_none_or(|fewest| leads(it) <= leads(&fewest)));
        let first = first.or(fewest);
        brokers.sort_by_key(|it| Some(*it) != first);
        self.add(partition, &brokers);
        let mut receivers = brokers.clone();
        receivers.retain(|it| placement.replica_on(*it).is_none());
        for broker in &receivers {
            self.loads.entry(*broker).or_default().open_replicas += 1;
        }
        receivers.extend(&renewed);
        self.begin(partition, &receivers, true);
        self.plan.moves.push(PlannedMove {
            partition,
            version: placement.version,
            brokers,
            renewed,
        });
    }
}

#[cfg(test)]
mod tests;
