//! What a seed chooses before a run: the cluster, and which faults and operations occur how often.
//!
//! Each seed leaves most kinds out (swarm testing), because one kind can keep a run from the states that
//! another one needs. A kind that is listed twice occurs twice as often.

use std::fmt;
use std::time::Duration;

use crate::dice::Dice;

const LOST_AFTER: &str = "broker_lost_after_ms";

/// Faults that healing undoes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    Kill,
    PowerCut,
    /// A power cut of all machines, or of a rack.
    Blackout,
    Freeze,
    /// One machine reaches nobody.
    Isolation,
    /// The network falls into two parts, each with some of the programs.
    Split,
    /// One machine loses some of its links, often in one direction only.
    PartialCut,
    BadLink,
    MtuBlackHole,
    Reset,
    LostAnswers,
    LateRequests,
    FullDisk,
    SlowDisk,
    Eio,
    ClockStep,
}

/// Faults that destroy stored data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    FlippedBit,
    BadSector,
    /// A file of a replica is gone.
    LostFile,
    /// The directory of a replica is gone.
    LostDirectory,
    /// The disk is restored from a snapshot of the running broker.
    OldSnapshot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicOperation {
    Create,
    Alter,
    /// Many changes of settings without a pause.
    AlterBurst,
    Trim,
    AddPartitions,
    Delete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlacementOperation {
    MoveReplicas,
    MoveLeader,
    Rebalance,
    /// Changes a topic's number of replicas.
    Resize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerOperation {
    Restart,
    RollingRestart,
    /// Drains a broker, or takes that back.
    Drain,
    ReplaceDisk,
    /// Takes a broker out for good, and starts a new one on its machine.
    Remove,
    RotateGossipKey,
}

/// A lasting change of the cluster's machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reshape {
    /// It grows or shrinks to so many brokers.
    Resize(usize),
    ChangeOneAddress,
    ChangeAllAddresses,
    /// Two brokers get each other's address.
    ExchangeAddresses,
}

/// Everything about a run that is decided before it begins.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    pub seed: u64,
    /// The rack of each machine; empty without racks.
    pub racks: Vec<String>,
    /// So many of the last machines are not part of the cluster at first.
    pub spares: usize,
    /// They come before the rounds.
    pub reshapes: Vec<Reshape>,
    /// Settings of all brokers, by their names in `docs/CONFIG.md`.
    pub settings: Vec<(String, String)>,
    /// No round of faults begins after this time.
    pub duration: Duration,
    /// The partitions of each topic that exists from the start.
    pub topics: Vec<u32>,
    /// What topics can have as their number of replicas. The first topic has the first one.
    pub replicas: Vec<u32>,
    /// The smallest `segment_bytes` of a topic.
    pub segment_bytes_min: i64,
    pub batches_per_second: f64,
    /// Whether the programs that use the client are killed and frozen, too.
    pub disturbs_clients: bool,
    /// Whether brokers and leaders are left alone, while more groups come and go.
    pub has_healthy_brokers: bool,
    pub faults: Vec<FaultKind>,
    /// The rare paths that faults aim at. Empty: some of all.
    pub aimed_paths: Vec<&'static str>,
    /// How many faults follow a burst of writes.
    pub burst_percent: u32,
    /// How many faults can be present at once.
    pub concurrent_faults: usize,
    pub fault_pause_max_ms: u64,
    pub storm_max_ms: u64,
    /// How many rounds end with a minority that stays broken.
    pub minority_percent: u32,
    pub damage: Vec<Damage>,
    pub topic_operations: Vec<TopicOperation>,
    pub placement_operations: Vec<PlacementOperation>,
    /// The partitions whose replicas or leaders are moved by work beside the plan.
    pub moved_partitions: Vec<(&'static str, u32)>,
    pub broker_operations: Vec<BrokerOperation>,
    pub operation_pause_max_ms: u64,
    /// Whether all machines are switched off once, for longer than the default retention.
    pub has_long_shutdown: bool,
    /// Whether two machines are destroyed at once, so that a recovery has to be forced.
    pub has_forced_recovery: bool,
    /// How late a loaded machine can make anything.
    pub slack: Duration,
}

impl Plan {
    /// A plan for the simulation.
    #[must_use]
    pub fn from_seed(seed: u64) -> Self {
        let dice = Dice::new(seed);
        let machines = dice.one_of([1, 2, 3, 3, 3, 3, 3, 3, 3, 4, 4, 4, 4, 4, 5, 5, 5, 5, 6, 7]);
        match dice.within(0..100) {
            0..12 => Self::with_healthy_brokers(seed, &dice),
            12..24 => Self::with_many_moves(seed, &dice),
            24..46 => Self::dense(seed, &dice),
            46..56 => Self::with_reshapes(seed, &dice),
            _ => Self::choose(seed, &dice, machines),
        }
    }

    /// Whether a run of this seed lets the segments of many partitions roll together, if its disks are slow.
    #[must_use]
    pub fn rolls_many_segments(seed: u64) -> bool {
        seed % 8 == 2
    }

    /// Only programs and topics come and go. A fault of a broker makes clients connect again, and that repairs their state.
    fn with_healthy_brokers(seed: u64, dice: &Dice) -> Self {
        use TopicOperation::*;
        let plan = Self::choose(seed, dice, dice.one_of([1, 1, 3]));
        Self {
            duration: Duration::from_secs(dice.within(5..=30)),
            batches_per_second: dice.one_of([2.0, 3.0, 10.0]),
            disturbs_clients: true,
            has_healthy_brokers: true,
            faults: Vec::new(),
            minority_percent: 0,
            damage: Vec::new(),
            topic_operations: subset(dice, 70, &[Create, Trim, AddPartitions, Delete]),
            placement_operations: Vec::new(),
            broker_operations: Vec::new(),
            has_long_shutdown: false,
            has_forced_recovery: false,
            ..plan
        }
    }

    /// Few partitions move all the time, and a broker dies in every round. A move takes milliseconds, so other plans seldom hit one.
    fn with_many_moves(seed: u64, dice: &Dice) -> Self {
        let plan = Self::choose(seed, dice, dice.within(4..=5));
        Self {
            duration: Duration::from_secs(dice.within(15..=30)),
            topics: topics(dice, false),
            replicas: vec![3],
            faults: subset(dice, 20, &plan.faults),
            aimed_paths: subset(
                dice,
                70,
                &[
                    "raft.joint_membership",
                    "cluster.move_finished",
                    "cluster.tombstone",
                ],
            ),
            burst_percent: 10,
            storm_max_ms: 4_000,
            minority_percent: 100,
            damage: Vec::new(),
            topic_operations: subset(dice, 15, &plan.topic_operations),
            placement_operations: vec![PlacementOperation::MoveReplicas],
            broker_operations: Vec::new(),
            operation_pause_max_ms: 1_000,
            has_long_shutdown: false,
            has_forced_recovery: dice.percent(50),
            ..plan
        }
    }

    /// Three brokers and two busy partitions, so that most of the time goes into records that meet faults.
    fn dense(seed: u64, dice: &Dice) -> Self {
        use FaultKind::*;
        let mut plan = Self::choose(seed, dice, 3);
        plan.faults
            .extend([Split, dice.one_of([Isolation, Freeze, PowerCut])]);
        plan.faults.extend(subset(
            dice,
            40,
            &[Kill, Isolation, LostAnswers, LateRequests],
        ));
        Self {
            duration: Duration::from_secs(dice.within(12..=24)),
            topics: dice.one_of([&[2][..], &[1, 1]]).to_vec(),
            replicas: vec![3],
            batches_per_second: dice.one_of([10.0, 20.0, 30.0]),
            disturbs_clients: dice.percent(80),
            burst_percent: 70,
            concurrent_faults: dice.one_of([1, 2, 2]),
            fault_pause_max_ms: 2_000,
            storm_max_ms: 40_000,
            minority_percent: 0,
            damage: Vec::new(),
            topic_operations: subset(dice, 25, &[TopicOperation::AddPartitions]),
            placement_operations: Vec::new(),
            broker_operations: Vec::new(),
            has_long_shutdown: false,
            has_forced_recovery: false,
            ..plan
        }
    }

    /// Brokers come, go and change their addresses. No disk is destroyed, because partitions can be down to one replica.
    fn with_reshapes(seed: u64, dice: &Dice) -> Self {
        use Reshape::*;
        const MACHINES: usize = 6;
        const SIZES: [usize; 8] = [1, 1, 2, 3, 3, 3, 4, 5];
        let founders = dice.one_of(SIZES);
        let mut size = founders;
        let step = |_| {
            if dice.percent(40) {
                return dice.one_of([ChangeOneAddress, ChangeAllAddresses, ExchangeAddresses]);
            }
            size = dice
                .pick(SIZES.into_iter().filter(|it| *it != size))
                .unwrap_or(size);
            Resize(size)
        };
        let mut plan = Self::choose(seed, dice, MACHINES);
        // The operator's wait for a drain has a fixed limit.
        plan.settings
            .retain(|(name, _)| name != "copy_bytes_per_second");
        plan.placement_operations
            .retain(|it| *it != PlacementOperation::Resize);
        Self {
            spares: MACHINES - founders,
            reshapes: (0..dice.within(1..=3)).map(step).collect(),
            duration: Duration::from_secs(dice.within(3..=10)),
            topics: topics(dice, false),
            replicas: vec![3],
            batches_per_second: dice.one_of([1.0, 2.0, 3.0]),
            fault_pause_max_ms: dice.one_of([1_000, 4_000]),
            damage: Vec::new(),
            broker_operations: subset(dice, 35, &[BrokerOperation::Restart]),
            has_long_shutdown: false,
            has_forced_recovery: false,
            ..plan
        }
    }

    /// A short plan with little work and frequent faults, for a [`Driver`](crate::Driver). It loses no record, and has a spare machine.
    #[must_use]
    pub fn beside_features(seed: u64, brokers: usize) -> Self {
        use {Damage::*, FaultKind::*};
        let dice = &Dice::new(seed);
        let mut plan = Self::choose(seed, dice, brokers);
        plan.faults.push(dice.one_of([Kill, PowerCut, FullDisk]));
        plan.topic_operations.push(TopicOperation::AddPartitions);
        let damage = [FlippedBit, BadSector, LostFile, LostDirectory, OldSnapshot];
        Self {
            racks: vec![String::new(); brokers + 1],
            spares: 1,
            duration: Duration::from_secs(dice.within(6..=12)),
            topics: vec![1],
            replicas: vec![3],
            batches_per_second: 1.0,
            fault_pause_max_ms: dice.one_of([1_000, 3_000]),
            damage: subset(dice, 10, &damage),
            has_long_shutdown: false,
            has_forced_recovery: false,
            ..plan
        }
    }

    /// A plan for real processes that share one machine.
    #[must_use]
    pub fn for_real_processes(seed: u64) -> Self {
        use FaultKind::*;
        let dice = Dice::new(seed);
        let mut faults = vec![Kill, PowerCut, Freeze, Isolation, FullDisk];
        faults.extend(subset(
            &dice,
            60,
            &[Kill, Blackout, Split, PartialCut, BadLink, Reset],
        ));
        Self {
            duration: Duration::from_secs(120),
            settings: settings(&dice, 1 << 20, 16),
            segment_bytes_min: 64 << 10,
            batches_per_second: 20.0,
            faults,
            damage: Vec::new(),
            has_long_shutdown: false,
            slack: Duration::from_secs(10),
            ..Self::choose(seed, &dice, dice.within(3..=5))
        }
    }

    fn choose(seed: u64, dice: &Dice, machines: usize) -> Self {
        use {BrokerOperation::*, Damage::*, PlacementOperation::*, TopicOperation::*};
        let replicas = match machines {
            ..3 => vec![1],
            _ if dice.percent(if machines > 3 { 22 } else { 10 }) => vec![3, 1, 1, 1],
            5.. if dice.percent(25) => vec![3, 5],
            _ => vec![3],
        };
        let is_redundant = !replicas.contains(&1);
        let has_forced_recovery = is_redundant && dice.percent(if machines > 3 { 22 } else { 7 });
        let has_damage = is_redundant && !has_forced_recovery && dice.percent(35);
        let damage = [FlippedBit, BadSector, LostFile, LostDirectory, OldSnapshot];
        let of_topics = [
            Create,
            Alter,
            Alter,
            AlterBurst,
            Trim,
            Trim,
            AddPartitions,
            Delete,
        ];
        let of_placement = [MoveReplicas, MoveReplicas, MoveLeader, Rebalance, Resize];
        let of_brokers = [
            Restart,
            RollingRestart,
            Drain,
            ReplaceDisk,
            Remove,
            RotateGossipKey,
        ];
        let mut placement_operations = subset(dice, 45, &of_placement);
        // Survivors differ most when some of them have missed moves.
        placement_operations.extend(has_forced_recovery.then_some(MoveReplicas));
        let is_wide = dice.percent(if is_redundant || machines < 4 { 1 } else { 60 });
        let seconds = match dice.within(0..400) {
            0 if !is_wide => 300..=900,
            ..32 if !is_wide => 60..=180,
            _ => 20..=50,
        };
        Self {
            seed,
            racks: racks(dice, machines),
            spares: 0,
            reshapes: Vec::new(),
            settings: settings(dice, dice.one_of([64 << 10, 256 << 10]), 2),
            segment_bytes_min: dice.one_of([4, 4, 16]) << 10,
            duration: Duration::from_secs(dice.within(seconds)),
            topics: topics(dice, is_wide),
            replicas,
            batches_per_second: dice.one_of([1.0, 1.0, 2.0, 2.0, 2.0, 3.0, 3.0, 10.0]),
            disturbs_clients: dice.percent(60),
            has_healthy_brokers: false,
            faults: faults(dice),
            aimed_paths: Vec::new(),
            burst_percent: dice.one_of([15, 30, 60]),
            concurrent_faults: dice.one_of([1, 1, 2, 2, 3, 4]),
            fault_pause_max_ms: dice.one_of([1_000, 4_000, 12_000]),
            storm_max_ms: dice.one_of([5_000, 15_000, 40_000]),
            minority_percent: dice.one_of([0, 30, 60, 90]),
            damage: match has_damage && dice.percent(20) {
                true => vec![OldSnapshot],
                false => subset(dice, if has_damage { 55 } else { 0 }, &damage),
            },
            topic_operations: subset(dice, 50, &of_topics),
            placement_operations,
            moved_partitions: Vec::new(),
            broker_operations: subset(dice, 35, &of_brokers),
            operation_pause_max_ms: dice.one_of([2_000, 5_000, 10_000]),
            has_long_shutdown: dice.percent(if has_damage { 40 } else { 6 }),
            has_forced_recovery,
            slack: Duration::from_millis(250),
        }
    }

    /// Whether every partition survives the loss of a disk.
    pub(crate) fn is_redundant(&self) -> bool {
        !self.replicas.contains(&1) && self.reshapes.is_empty()
    }

    /// Whether a run can afford to wait until the replicas of a dead broker are replaced.
    pub(crate) fn replaces_dead_brokers(&self) -> bool {
        self.settings.iter().any(|(name, _)| name == LOST_AFTER)
    }

    /// How many brokers `__cluster` can do without. With racks it may have three voters in place of five.
    pub(crate) fn minority_max(&self, brokers: usize) -> usize {
        match brokers {
            ..3 => 0,
            5.. if self.racks.iter().all(String::is_empty) => 2,
            _ => 1,
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} brokers, {self:?}", self.racks.len() - self.spares)
    }
}

/// Takes each kind with this chance, and with a weight.
fn subset<T: Copy>(dice: &Dice, percent: u32, kinds: &[T]) -> Vec<T> {
    let taken = kinds.iter().filter(|_| dice.percent(percent));
    let weighted = taken.flat_map(|kind| std::iter::repeat_n(*kind, dice.one_of([1, 1, 3])));
    weighted.collect()
}

fn faults(dice: &Dice) -> Vec<FaultKind> {
    use FaultKind::*;
    let others = [
        Freeze,
        Isolation,
        Split,
        PartialCut,
        BadLink,
        MtuBlackHole,
        Reset,
        LostAnswers,
        LateRequests,
        FullDisk,
        SlowDisk,
        Eio,
        ClockStep,
    ];
    let mut faults = subset(dice, 45, &[Kill, PowerCut, Blackout]);
    faults.extend(subset(dice, dice.one_of([5, 20, 35, 70]), &others));
    faults
}

fn racks(dice: &Dice, machines: usize) -> Vec<String> {
    let racks = dice.one_of([0, 0, 0, 0, 2, 3, 3]);
    let name = |machine: usize| machine.checked_rem(racks).map(|rack| format!("r{rack}"));
    (0..machines)
        .map(|it| name(it).unwrap_or_default())
        .collect()
}

fn topics(dice: &Dice, is_wide: bool) -> Vec<u32> {
    let mut topics: Vec<u32> = (0..dice.one_of([2, 2, 2, 3]))
        .map(|_| dice.one_of([1, 1, 2, 3]))
        .collect();
    if is_wide {
        topics.push(dice.one_of([6, 6, 6, 8, 8, 12, 12, 16, 24, 90]));
    }
    topics
}

/// Simulated brokers accept smaller values than real ones.
fn settings(dice: &Dice, bytes_min: u64, files_min: u64) -> Vec<(String, String)> {
    const YEAR_MS: u64 = 365 * 24 * 3600 * 1000;
    let choices = [
        // Committed offsets outlast every step of a clock.
        (100, "group_offsets_retention_ms", YEAR_MS),
        (70, LOST_AFTER, dice.one_of([10_000, 10_000, 25_000])),
        (
            75,
            "tail_cache_bytes",
            dice.one_of([2 << 10, 4 << 10, 64 << 10]),
        ),
        (100, "segment_bytes", bytes_min),
        (25, "open_files_max", files_min * dice.one_of([1, 4])),
        (25, "copy_bytes_per_second", bytes_min),
    ];
    let taken = choices.into_iter().filter(|it| dice.percent(it.0));
    taken
        .map(|(_, name, value)| (name.to_owned(), value.to_string()))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn seeds_repeat_their_plans_and_cover_one_to_seven_brokers() {
        let plans = || (0..200).map(Plan::from_seed);
        assert!(plans().eq(plans()));
        let sizes: BTreeSet<_> = plans().map(|plan| plan.racks.len()).collect();
        assert_eq!(sizes, (1..=7).collect());
    }

    #[test]
    fn only_copies_of_records_are_never_destroyed() {
        for plan in (0..500).map(Plan::from_seed) {
            let destroys = plan.has_forced_recovery || !plan.damage.is_empty();
            assert!(
                !destroys || plan.replicas.iter().all(|it| *it >= 3),
                "{plan}"
            );
        }
    }
}
