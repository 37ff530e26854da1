//! The sequences that S21 names, and random ones, over a model network: brokers are state
//! machines, a crash keeps what was stored, an address may answer or not.

use std::collections::BTreeSet;

use proptest::prelude::*;
use qute_proto::internal::{BootstrapRecord, BootstrapState};

use super::*;

/// A broker at an address (its position). Wiping it changes its id.
struct SimulatedBroker {
    id: u64,
    seeds: Vec<usize>,
    /// Brokers that have called this one.
    callers: Vec<usize>,
    expect: u32,
    up: bool,
    machine: BootstrapMachine,
}

impl SimulatedBroker {
    fn cluster(&self) -> Option<ClusterId> {
        match self.machine.record() {
            BootstrapPhase::Member(membership) => Some(membership.cluster),
            BootstrapPhase::Empty | BootstrapPhase::Promised(_) => None,
        }
    }
}

struct World {
    brokers: Vec<SimulatedBroker>,
    next_cluster: u128,
    next_id: u64,
    /// Every cluster that was ever founded: the founder stored `Formed`.
    founded: BTreeSet<ClusterId>,
    last: Vec<Option<NextStep>>,
}

fn address(id: u64, at: usize) -> BrokerAddress {
    BrokerAddress {
        broker_id: id,
        peer_address: format!("host{at}:7700"),
        boot: 1,
        process_id: id,
        ..BrokerAddress::default()
    }
}

impl World {
    fn new(config: &[(&[usize], u32)]) -> Self {
        let brokers: Vec<_> = config
            .iter()
            .enumerate()
            .map(|(at, (seeds, expect))| {
                let id = 10 + u64::try_from(at).unwrap();
                SimulatedBroker {
                    id,
                    seeds: seeds.to_vec(),
                    callers: Vec::new(),
                    expect: *expect,
                    up: true,
                    machine: BootstrapMachine::new(
                        address(id, at),
                        !seeds.is_empty(),
                        *expect,
                        BootstrapPhase::Empty,
                    ),
                }
            })
            .collect();
        Self {
            last: brokers.iter().map(|_| None).collect(),
            brokers,
            next_cluster: 1000,
            next_id: 100,
            founded: BTreeSet::new(),
        }
    }

    fn restart(&mut self, at: usize) {
        let broker = &mut self.brokers[at];
        broker.up = true;
        broker.machine = BootstrapMachine::new(
            address(broker.id, at),
            !broker.seeds.is_empty(),
            broker.expect,
            broker.machine.record().clone(),
        );
    }

    fn wipe(&mut self, at: usize) {
        self.next_id += 1;
        let broker = &mut self.brokers[at];
        broker.id = self.next_id;
        broker.machine = BootstrapMachine::new(
            address(broker.id, at),
            !broker.seeds.is_empty(),
            broker.expect,
            BootstrapPhase::Empty,
        );
    }

    /// What `at` would see of the world now.
    fn probe(&self, at: usize) -> ProbeRound {
        let me = &self.brokers[at];
        let mut round = ProbeRound {
            promises_given: me.machine.promises_given(),
            ..ProbeRound::default()
        };
        let mut targets: BTreeSet<usize> = me.seeds.iter().chain(&me.callers).copied().collect();
        if let BootstrapPhase::Promised(set) = me.machine.record() {
            for member in &set.brokers {
                targets.extend(
                    (0..self.brokers.len())
                        .filter(|n| format!("host{n}:7700") == member.peer_address),
                );
            }
        }
        for target in targets {
            let other = &self.brokers[target];
            if !other.up {
                if me.seeds.contains(&target) {
                    round.unreachable_seeds.push(format!("host{target}:7700"));
                }
                continue;
            }
            if other.id == me.id {
                continue;
            }
            let state = match other.machine.record() {
                BootstrapPhase::Empty => PeerState::Empty,
                BootstrapPhase::Promised(set) => PeerState::Promised(set.clone()),
                BootstrapPhase::Member(membership) => PeerState::Member(membership.cluster),
            };
            round.answers.insert(
                BrokerId(other.id),
                ProbeAnswer {
                    broker: address(other.id, target),
                    expect: other.machine.expect(),
                    state,
                    is_seed: me.seeds.contains(&target),
                },
            );
        }
        round
    }

    fn store(&mut self, at: usize, record: BootstrapPhase) {
        self.brokers[at].machine.stored(record);
    }

    fn decide(&mut self, at: usize, round: ProbeRound) {
        self.next_cluster += 1;
        let fresh = ClusterId(uuid::Uuid::from_u128(self.next_cluster));
        let step = self.brokers[at].machine.on_round(round, fresh);
        self.last[at] = Some(step.clone());
        self.carry_out(at, step);
    }

    fn carry_out(&mut self, at: usize, step: NextStep) {
        match step {
            NextStep::Wait(_) => {}
            NextStep::Propose(set) => self.store(at, BootstrapPhase::Promised(set)),
            NextStep::Collect(set) => {
                if self.collect(at, &set, usize::MAX) {
                    let done = self.brokers[at].machine.complete(&set);
                    self.founded.insert(cluster_of(&set).unwrap());
                    self.carry_out(at, done);
                }
            }
            NextStep::Withdraw(_) => self.store(at, BootstrapPhase::Empty),
            NextStep::Join(_, members) => {
                let cluster = self
                    .brokers
                    .iter()
                    .find(|b| b.id == members[0].broker_id)
                    .and_then(SimulatedBroker::cluster)
                    .unwrap();
                self.store(
                    at,
                    BootstrapPhase::Member(ClusterMembership {
                        cluster,
                        replica: ReplicaId(99),
                        founding: None,
                    }),
                );
            }
            NextStep::BecomeMember(membership) => {
                self.store(at, BootstrapPhase::Member(membership))
            }
        }
    }

    /// Asks for promises, of at most `limit` members (a crash of the founder in between).
    fn collect(&mut self, at: usize, set: &FoundingSet, limit: usize) -> bool {
        let me = self.brokers[at].id;
        let mut given = 1;
        for member in set.brokers.iter().filter(|b| b.broker_id != me).take(limit) {
            let Some(target) =
                (0..self.brokers.len()).find(|n| self.brokers[*n].id == member.broker_id)
            else {
                continue;
            };
            if !self.brokers[target].up {
                continue;
            }
            match self.brokers[target].machine.on_promise(set) {
                PromiseAnswer::Given => given += 1,
                PromiseAnswer::Store(set) => {
                    self.store(target, BootstrapPhase::Promised(set));
                    given += 1;
                }
                PromiseAnswer::Refused {
                    reason,
                    is_conflict,
                } => {
                    if is_conflict {
                        self.brokers[at].machine.conflicted(set, reason);
                    }
                }
            }
        }
        given == set.brokers.len()
    }

    fn round(&mut self, at: usize) {
        if self.brokers[at].up {
            let round = self.probe(at);
            self.decide(at, round);
        }
    }

    fn rounds(&mut self, n: usize) {
        for _ in 0..n {
            for at in 0..self.brokers.len() {
                self.round(at);
            }
        }
    }

    fn cluster(&self, at: usize) -> Option<ClusterId> {
        self.brokers[at].cluster()
    }

    fn assert_one_cluster_of_all(&self) {
        let clusters: BTreeSet<_> = (0..self.brokers.len()).map(|at| self.cluster(at)).collect();
        assert_eq!(clusters.len(), 1, "{clusters:?} {:?}", self.last);
        assert!(!clusters.contains(&None), "{:?}", self.last);
        assert_eq!(self.founded.len(), 1);
    }

    fn assert_no_cluster(&self) {
        assert!((0..self.brokers.len()).all(|at| self.cluster(at).is_none()));
    }
}

fn three() -> World {
    World::new(&[(&[0, 1, 2], 3), (&[0, 1, 2], 3), (&[0, 1, 2], 3)])
}

#[test]
fn broker_without_seeds_is_a_cluster_of_one() {
    let mut world = World::new(&[(&[], 0)]);
    world.rounds(3);
    let BootstrapPhase::Member(membership) = world.brokers[0].machine.record() else {
        panic!("{:?}", world.last);
    };
    assert_eq!(membership.replica, ReplicaId(1));
    assert_eq!(membership.founding.as_ref().unwrap().brokers.len(), 1);
}

#[test]
fn three_with_expect_three_form_one_cluster_with_ranks() {
    let mut world = three();
    world.rounds(5);
    world.assert_one_cluster_of_all();
    for (at, rank) in [(0, 1), (1, 2), (2, 3)] {
        let BootstrapPhase::Member(membership) = world.brokers[at].machine.record() else {
            panic!()
        };
        assert_eq!(membership.replica, ReplicaId(rank));
    }
}

#[test]
fn s21_four_with_expect_three_make_one_cluster() {
    let all: &[usize] = &[0, 1, 2, 3];
    let mut world = World::new(&[(all, 3), (all, 3), (all, 3), (all, 3)]);
    world.rounds(6);
    world.assert_one_cluster_of_all();
}

#[test]
fn s21_four_that_disagree_on_the_seeds_never_make_two_clusters() {
    let mut world = World::new(&[
        (&[0, 1, 2], 3),
        (&[0, 1, 2], 3),
        (&[1, 2, 3], 3),
        (&[1, 2, 3], 3),
    ]);
    world.rounds(10);
    assert!(world.founded.len() <= 1, "{:?}", world.founded);
}

#[test]
fn s21_three_wiped_ones_do_not_form_beside_an_unreachable_old_one() {
    let all: &[usize] = &[0, 1, 2, 3];
    let mut world = World::new(&[(all, 3), (all, 3), (all, 3), (all, 3)]);
    world.rounds(6);
    let old = world.cluster(3).unwrap();
    for at in 0..3 {
        world.wipe(at);
    }
    world.brokers[3].up = false;
    world.rounds(10);
    assert!((0..3).all(|at| world.cluster(at).is_none()));
    let Some(NextStep::Wait(reason)) = &world.last[0] else {
        panic!("{:?}", world.last)
    };
    assert!(reason.contains("host3:7700"), "{reason}");
    // It comes back: they join it.
    world.restart(3);
    world.rounds(2);
    assert!((0..3).all(|at| world.cluster(at) == Some(old)));
    assert_eq!(world.founded.len(), 1);
}

#[test]
fn s21_unreachable_seed_of_a_member_blocks_the_founder_too() {
    // Only broker 2 knows that there is an old broker 3.
    let mut world = World::new(&[
        (&[0, 1, 2], 3),
        (&[0, 1, 2], 3),
        (&[0, 1, 2, 3], 3),
        (&[3], 3),
    ]);
    world.brokers[3].up = false;
    world.rounds(10);
    world.assert_no_cluster();
}

#[test]
fn s21_founder_crash_between_promise_and_found_resumes_the_same_set() {
    let mut world = three();
    // Probes of all, then the founder proposes and gets one promise of two, then crashes.
    world.rounds(1);
    let BootstrapPhase::Promised(set) = world.brokers[0].machine.record().clone() else {
        panic!("{:?}", world.last)
    };
    assert!(!world.collect(0, &set, 1));
    world.brokers[0].up = false;
    world.rounds(5);
    world.assert_no_cluster();
    world.restart(0);
    world.rounds(5);
    world.assert_one_cluster_of_all();
    assert!(world.founded.contains(&cluster_of(&set).unwrap()));
}

#[test]
fn s21_member_crash_after_its_promise_keeps_it() {
    let mut world = three();
    world.rounds(1);
    let BootstrapPhase::Promised(set) = world.brokers[0].machine.record().clone() else {
        panic!()
    };
    assert!(!world.collect(0, &set, 1));
    world.restart(1);
    assert_eq!(
        world.brokers[1].machine.on_promise(&set),
        PromiseAnswer::Given
    );
    let other = FoundingSet {
        cluster_id: ClusterId(uuid::Uuid::from_u128(5)).to_wire(),
        ..set
    };
    assert!(matches!(
        world.brokers[1].machine.on_promise(&other),
        PromiseAnswer::Refused {
            is_conflict: true,
            ..
        }
    ));
}

#[test]
fn s21_founder_crash_before_telling_anyone_is_found_out_by_probing() {
    let mut world = three();
    world.rounds(1);
    let BootstrapPhase::Promised(set) = world.brokers[0].machine.record().clone() else {
        panic!()
    };
    assert!(world.collect(0, &set, usize::MAX));
    // It stores that it is a member, and dies before any Found.
    let done = world.brokers[0].machine.complete(&set);
    world.founded.insert(cluster_of(&set).unwrap());
    world.carry_out(0, done);
    world.brokers[0].up = false;
    world.rounds(5);
    assert!(world.cluster(1).is_none() && world.cluster(2).is_none());
    world.restart(0);
    world.rounds(2);
    world.assert_one_cluster_of_all();
}

#[test]
fn s21_wiped_founder_does_not_free_its_members() {
    let mut world = three();
    world.rounds(1);
    let BootstrapPhase::Promised(set) = world.brokers[0].machine.record().clone() else {
        panic!()
    };
    assert!(world.collect(0, &set, usize::MAX));
    world.wipe(0);
    world.rounds(5);
    // It might have founded the cluster before: nobody may found another.
    world.assert_no_cluster();
    let Some(NextStep::Wait(reason)) = &world.last[1] else {
        panic!()
    };
    assert!(reason.contains("empty this data directory"), "{reason}");
    // The operator does so.
    world.wipe(1);
    world.wipe(2);
    world.rounds(6);
    world.assert_one_cluster_of_all();
}

#[test]
fn s21_wiped_member_makes_the_founder_propose_anew() {
    let mut world = three();
    world.rounds(1);
    let BootstrapPhase::Promised(set) = world.brokers[0].machine.record().clone() else {
        panic!()
    };
    assert!(!world.collect(0, &set, 1));
    world.wipe(2);
    world.rounds(8);
    world.assert_one_cluster_of_all();
    assert!(!world.founded.contains(&cluster_of(&set).unwrap()));
}

#[test]
fn s21_founder_gives_up_a_set_that_mended_seeds_no_longer_show() {
    let all: &[usize] = &[0, 1, 2, 3];
    // Broker 1 has the lowest id that broker 0's list lacks.
    let mut world = World::new(&[(&[0, 2, 3], 3), (all, 3), (all, 3), (all, 3)]);
    world.rounds(10);
    world.assert_no_cluster();
    assert!(matches!(
        world.brokers[0].machine.record(),
        BootstrapPhase::Promised(_)
    ));
    for at in 0..4 {
        world.brokers[at].seeds = all.to_vec();
        world.restart(at);
    }
    world.rounds(10);
    world.assert_one_cluster_of_all();
}

#[test]
fn s21_two_founders_with_a_set_each_leave_one_when_they_see_each_other() {
    let all: &[usize] = &[0, 1, 2, 3];
    let mut world = World::new(&[(&[0, 2, 3], 3), (&[1, 2, 3], 3), (all, 3), (all, 3)]);
    world.rounds(10);
    world.assert_no_cluster();
    for founder in 0..2 {
        let record = world.brokers[founder].machine.record();
        assert!(matches!(record, BootstrapPhase::Promised(_)), "{record:?}");
    }
    for at in 0..4 {
        world.brokers[at].seeds = all.to_vec();
        world.restart(at);
    }
    world.rounds(10);
    world.assert_one_cluster_of_all();
}

#[test]
fn stale_probe_does_not_release_a_promise() {
    let mut world = three();
    world.brokers[0].machine.last_round = None;
    // Broker 1 asks everybody while the founder is still empty...
    let stale = world.probe(1);
    world.rounds(1);
    let BootstrapPhase::Promised(set) = world.brokers[0].machine.record().clone() else {
        panic!()
    };
    world.collect(0, &set, usize::MAX);
    assert!(matches!(
        world.brokers[1].machine.record(),
        BootstrapPhase::Promised(_)
    ));
    // ...and reads the answers after it has promised.
    world.decide(1, stale);
    assert!(matches!(
        world.brokers[1].machine.record(),
        BootstrapPhase::Promised(_)
    ));
}

#[test]
fn seeds_with_self_and_duplicates_count_each_broker_once() {
    let mut world = World::new(&[(&[0, 0, 1, 2, 1], 3), (&[2, 2, 0], 3), (&[1, 0, 2, 2], 3)]);
    world.rounds(5);
    world.assert_one_cluster_of_all();
}

#[test]
fn broker_without_expect_only_joins() {
    let all: &[usize] = &[0, 1, 2];
    let mut world = World::new(&[(all, 2), (all, 2), (all, 0)]);
    world.rounds(1);
    assert!(world.cluster(2).is_none());
    world.rounds(5);
    world.assert_one_cluster_of_all();
    let BootstrapPhase::Member(membership) = world.brokers[2].machine.record() else {
        panic!()
    };
    assert!(membership.founding.is_none());
}

#[test]
fn s21_caller_from_another_cluster_does_not_draw_empty_brokers_into_it() {
    let mut world = World::new(&[(&[0, 1, 2], 3), (&[0, 1, 2], 3), (&[0, 1, 2], 3), (&[], 0)]);
    world.round(3);
    world.round(3);
    let old = world.cluster(3).unwrap();
    for at in 0..3 {
        world.brokers[at].callers = vec![3];
    }
    world.rounds(6);
    let new = world.cluster(0).unwrap();
    assert_ne!(new, old);
    assert!(
        (1..3).all(|at| world.cluster(at) == Some(new)),
        "{:?}",
        world.last
    );
}

#[test]
fn s21_empty_caller_does_not_found_a_cluster_with_brokers_that_do_not_name_it() {
    // The caller has the lowest id, and names one of the others by mistake.
    let three: &[usize] = &[1, 2, 3];
    let mut world = World::new(&[(&[1], 3), (three, 3), (three, 3), (three, 3)]);
    for at in 1..4 {
        world.brokers[at].callers = vec![0];
    }
    world.brokers[0].callers = vec![2, 3];
    world.rounds(10);
    let BootstrapPhase::Member(membership) = world.brokers[1].machine.record() else {
        panic!("{:?}", world.last)
    };
    let set = membership.founding.as_ref().unwrap();
    assert_eq!(ids(&set.brokers), [11, 12, 13]);
}

#[test]
fn brokers_that_all_name_the_same_one_found_a_cluster() {
    let mut world = World::new(&[(&[1], 3), (&[1], 3), (&[1], 3)]);
    for at in 0..3 {
        world.brokers[at].callers = vec![0, 1, 2];
    }
    world.rounds(6);
    world.assert_one_cluster_of_all();
}

#[test]
fn s23_second_process_with_the_same_id_blocks_the_bootstrap_until_it_is_gone() {
    let mut world = three();
    for at in 0..3 {
        let mut round = world.probe(at);
        round.same_id_at = Some("host9:7700".to_owned());
        world.decide(at, round);
    }
    world.assert_no_cluster();
    let Some(NextStep::Wait(reason)) = &world.last[0] else {
        panic!("{:?}", world.last)
    };
    assert!(reason.contains("host9:7700"), "{reason}");
    world.rounds(5);
    world.assert_one_cluster_of_all();
}

#[test]
fn different_expectations_wait_for_the_operator() {
    let all: &[usize] = &[0, 1, 2];
    let mut world = World::new(&[(all, 3), (all, 3), (all, 5)]);
    world.rounds(8);
    world.assert_no_cluster();
}

#[test]
fn found_without_promise_is_refused() {
    let world = three();
    let set = FoundingSet {
        cluster_id: ClusterId(uuid::Uuid::from_u128(5)).to_wire(),
        brokers: vec![address(10, 0)],
    };
    assert!(world.brokers[1].machine.on_found(&set).is_err());
    // And a promise to a set without this broker, or before it has asked its seeds, as well.
    assert!(matches!(
        world.brokers[1].machine.on_promise(&set),
        PromiseAnswer::Refused {
            is_conflict: false,
            ..
        }
    ));
}

#[test]
fn record_round_trips_and_nonsense_is_refused() {
    let set = FoundingSet {
        cluster_id: ClusterId(uuid::Uuid::from_u128(5)).to_wire(),
        brokers: vec![address(10, 0)],
    };
    for record in [
        BootstrapPhase::Empty,
        BootstrapPhase::Promised(set.clone()),
        BootstrapPhase::Member(ClusterMembership {
            cluster: cluster_of(&set).unwrap(),
            replica: ReplicaId(4),
            founding: None,
        }),
    ] {
        assert_eq!(BootstrapPhase::from_wire(record.to_wire()), Ok(record));
    }
    assert!(BootstrapPhase::from_wire(BootstrapRecord::default()).is_err());
    assert!(
        BootstrapPhase::from_wire(BootstrapRecord {
            state: BootstrapState::Promised.into(),
            ..BootstrapRecord::default()
        })
        .is_err()
    );
}

#[derive(Clone, Debug)]
enum ScenarioEvent {
    ProbeRound(usize),
    /// A round whose answers are read only after the other events in between.
    Slow(usize),
    Late,
    Crash(usize),
    Restart(usize),
    Found(usize),
}

fn event(n: usize) -> impl Strategy<Value = ScenarioEvent> {
    prop_oneof![
        6 => (0..n).prop_map(ScenarioEvent::ProbeRound),
        2 => (0..n).prop_map(ScenarioEvent::Slow),
        2 => Just(ScenarioEvent::Late),
        1 => (0..n).prop_map(ScenarioEvent::Crash),
        2 => (0..n).prop_map(ScenarioEvent::Restart),
        1 => (0..n).prop_map(ScenarioEvent::Found),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    /// S21: whatever crashes, is late or disagrees, at most one cluster is ever founded.
    #[test]
    fn at_most_one_cluster_is_founded(
        seeds in proptest::collection::vec(proptest::collection::btree_set(0..4usize, 1..5), 4),
        expect in proptest::collection::vec(prop_oneof![4 => Just(3u32), 1 => Just(2), 1 => Just(0)], 4),
        events in proptest::collection::vec(event(4), 1..120),
    ) {
        // Sets that have a broker in common never both come about; sets without one can, if the
        // operator wrote two clusters' worth of seeds. Expecting three or two of four that all
        // know each other leaves no such pair when every list names everybody.
        let everybody: Vec<usize> = (0..4).collect();
        let lists: Vec<Vec<usize>> = seeds
            .iter()
            .enumerate()
            .map(|(at, list)| if expect[at] == 2 { everybody.clone() } else { list.iter().copied().collect() })
            .collect();
        let config: Vec<(&[usize], u32)> =
            lists.iter().map(Vec::as_slice).zip(expect.iter().copied()).collect();
        let mut world = World::new(&config);
        let mut late: Option<(usize, ProbeRound, u64)> = None;
        for event in events {
            match event {
                ScenarioEvent::ProbeRound(at) => world.round(at),
                ScenarioEvent::Slow(at) if world.brokers[at].up => {
                    late = Some((at, world.probe(at), world.brokers[at].id));
                }
                ScenarioEvent::Late => {
                    if let Some((at, round, _)) = late.take()
                        && world.brokers[at].up
                    {
                        world.decide(at, round);
                    }
                }
                // Pending answers die with the process.
                ScenarioEvent::Crash(at) => {
                    world.brokers[at].up = false;
                    late = late.filter(|(of, ..)| *of != at);
                }
                ScenarioEvent::Restart(at) => {
                    world.restart(at);
                    late = late.filter(|(of, ..)| *of != at);
                }
                ScenarioEvent::Found(at) if world.brokers[at].up => {
                    let sets: Vec<FoundingSet> = world
                        .brokers
                        .iter()
                        .filter_map(|b| match b.machine.record() {
                            BootstrapPhase::Member(membership) => membership.founding.clone(),
                            _ => None,
                        })
                        .collect();
                    for set in sets {
                        if let Ok(membership) = world.brokers[at].machine.on_found(&set) {
                            world.store(at, BootstrapPhase::Member(membership));
                        }
                    }
                }
                ScenarioEvent::Slow(_) | ScenarioEvent::Found(_) => {}
            }
            prop_assert!(world.founded.len() <= 1, "{:?}", world.founded);
        }
    }
}
