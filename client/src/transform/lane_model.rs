//! S32 for [`Lane`]: a holder and its deposed predecessor against a model of the coordinator and the output partitions.
//!
//! Handlers finish in any order, answers get lost, partitions are added and the partitioner changes, of which each holder learns in its own time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::prelude::*;
use qute_proto::ids::{PartitionId, ProducerId};
use qute_proto::internal::Plan;
use qute_proto::partition::Partitioner;

use super::Output;
use super::lane::Lane;
use super::topics::OutputTopics;
use crate::interceptor::Hooks;
use crate::producer::conditional::PreparedRecord;
use crate::routing::{Routing, Topic};
use crate::{Client, ClientConfig, Record, env};

const INPUTS: u64 = 40;
/// Between the offsets of two inputs, so that they pass the limit of the plan.
const STRIDE: u64 = 300;

/// An input's offset, and the number of one of its results.
type ResultId = (u64, u64);

fn results_of(input: u64) -> impl Iterator<Item = ResultId> {
    (0..(input / STRIDE + 1) % 4).map(move |number| (input, number))
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Deliver,
    Handle(usize),
    StorePlan,
    ConfirmPlan,
    Send { pipe: usize, is_answered: bool },
    Commit,
    Refresh,
    Grow,
    Partitioner(Partitioner),
    TakeOver,
}

struct Holder {
    lane: Lane<u64>,
    topics: OutputTopics,
    next: u64,
    handling: Vec<u64>,
    open: BTreeSet<u64>,
    /// With whether the coordinator has it.
    proposed: Option<(Plan, bool)>,
}

impl Holder {
    fn acknowledged(&self) -> u64 {
        self.open.first().copied().unwrap_or(self.next)
    }
}

struct Model {
    routing: Arc<Routing>,
    topic: Topic,
    /// What a new holder knows of the topic.
    first_view: Arc<Topic>,
    committed: u64,
    plan: Plan,
    /// The mark and the records of each output partition.
    logs: BTreeMap<PartitionId, (u64, Vec<ResultId>)>,
    /// The one with the claim comes first.
    holders: Vec<Holder>,
    /// Makes the handler choose partitions itself.
    partition_of: fn(u64) -> Option<u32>,
}

impl Model {
    fn new() -> Self {
        let config = ClientConfig::new(&crate::testing::fake::refused_address()).unwrap();
        let mut model = Self {
            routing: Arc::clone(&Client::lazy(config).unwrap().shared.routing),
            topic: Topic::cluster(),
            first_view: Arc::new(Topic::cluster()),
            committed: 0,
            plan: Plan::new(ProducerId(7)),
            logs: BTreeMap::new(),
            holders: Vec::new(),
            partition_of: |_| None,
        };
        model.take_over();
        model
    }

    fn take_over(&mut self) {
        let mut topics = OutputTopics::default();
        topics.learn(&self.first_view, &self.routing).unwrap();
        let holder = Holder {
            lane: Lane::new(0, 0, self.plan.clone(), env::now()),
            topics,
            next: self.committed,
            handling: Vec::new(),
            open: BTreeSet::new(),
            proposed: None,
        };
        self.holders.insert(0, holder);
        self.holders.truncate(2);
    }

    fn step(&mut self, by: usize, step: Step) {
        let by = by % self.holders.len();
        let holder = &mut self.holders[by];
        match step {
            Step::Deliver if holder.next < INPUTS * STRIDE => {
                holder.lane.expect(holder.next);
                holder.handling.push(holder.next);
                holder.open.insert(holder.next);
                holder.next += STRIDE;
            }
            Step::Handle(at) if !holder.handling.is_empty() => {
                let input = holder.handling.remove(at % holder.handling.len());
                self.handle(by, input);
            }
            Step::StorePlan if by == 0 => {
                if let Some((plan, is_stored)) = &mut holder.proposed {
                    (self.plan, *is_stored) = (plan.clone(), true);
                    self.committed = holder.acknowledged();
                }
            }
            Step::ConfirmPlan if holder.proposed.as_ref().is_some_and(|it| it.1) => {
                holder.proposed = None;
                holder.lane.plan_stored();
            }
            Step::Send { pipe, is_answered } => self.send(by, pipe, is_answered),
            Step::Commit if by == 0 => self.committed = holder.acknowledged(),
            Step::Refresh => holder
                .topics
                .learn(&Arc::new(self.topic.clone()), &self.routing)
                .unwrap(),
            Step::Grow => {
                self.topic.leaders.push(None);
                self.topic.key_ranges.grow_to(self.topic.partitions());
            }
            Step::Partitioner(named) => self.topic.partitioner = Some(named),
            Step::TakeOver => self.take_over(),
            _ => {}
        }
        self.advance(by);
    }

    fn handle(&mut self, by: usize, input: u64) {
        let results = results_of(input).map(|(input, number)| {
            let mut record = Record::to("out").value(format!("{input} {number}"));
            record.key = record.value.clone().filter(|_| number > 0);
            record.partition = (self.partition_of)(input);
            let record = PreparedRecord::new(record, &Hooks::default()).unwrap();
            Output {
                input,
                topic: Arc::clone(&self.first_view),
                record,
            }
        });
        let results = results.collect();
        let holder = &mut self.holders[by];
        if let Some(input) = holder.lane.add(input, input, results) {
            holder.open.remove(&input);
        }
    }

    fn send(&mut self, by: usize, at: usize, is_answered: bool) {
        let lane = &mut self.holders[by].lane;
        let pipes = lane.pipes.iter().filter(|(_, pipe)| !pipe.is_empty());
        let Some((&place, pipe)) = pipes.cycle().nth(at) else {
            return;
        };
        let (mark, log) = self.logs.entry(place).or_default();
        if *mark == pipe.mark {
            let (records, new_mark) = pipe.next_batch();
            log.extend(records.map(|it| {
                let value = std::str::from_utf8(it.record.value.as_ref().unwrap()).unwrap();
                let (input, number) = value.split_once(' ').unwrap();
                (
                    input.parse::<u64>().unwrap(),
                    number.parse::<u64>().unwrap(),
                )
            }));
            *mark = new_mark;
        }
        if is_answered {
            lane.learn_mark(place, *mark);
        }
    }

    /// What the outlet does after each change.
    fn advance(&mut self, by: usize) {
        let holder = &mut self.holders[by];
        let acknowledged = holder.acknowledged();
        let lane = &mut holder.lane;
        if let Some(plan) = lane.propose(&holder.topics, || acknowledged, env::now()) {
            holder.proposed = Some((plan.clone(), false));
        }
        lane.route(&mut holder.topics, |_, _| {});
        while let Some((input, record)) = lane.pipes.values_mut().find_map(|it| it.pop_stored()) {
            if let Some(input) = lane.result_stored(input, record.bytes) {
                assert!(holder.open.remove(&input), "{input} is acknowledged twice");
            }
        }
    }

    /// The holder of the claim takes one more input, without any fault.
    fn work(&mut self) {
        for step in [
            Step::Refresh,
            Step::Deliver,
            Step::Handle(0),
            Step::StorePlan,
            Step::ConfirmPlan,
        ] {
            self.step(0, step);
        }
    }

    fn flush(&mut self) {
        for _ in 0..2 * self.holders[0].lane.pipes.len() {
            self.step(
                0,
                Step::Send {
                    pipe: 0,
                    is_answered: true,
                },
            );
        }
    }

    fn check(&self) {
        let mut stored = BTreeSet::new();
        for (_, log) in self.logs.values() {
            assert!(log.is_sorted(), "{log:?}");
            for result in log {
                assert!(stored.insert(*result), "{result:?} is stored twice");
            }
        }
        for holder in &self.holders {
            let delivered = (0..holder.next / STRIDE).map(|it| it * STRIDE);
            for result in delivered
                .filter(|it| !holder.open.contains(it))
                .flat_map(results_of)
            {
                assert!(stored.contains(&result), "{result:?} is lost");
            }
            assert!(holder.lane.replay.rerouted.is_empty(), "a false alarm");
        }
    }
}

fn steps() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => Just(Step::Deliver),
        8 => (0..4_usize).prop_map(Step::Handle),
        3 => Just(Step::StorePlan),
        3 => Just(Step::ConfirmPlan),
        8 => (0..4_usize, prop::bool::weighted(0.8)).prop_map(|(pipe, is_answered)| Step::Send { pipe, is_answered }),
        1 => Just(Step::Commit),
        3 => Just(Step::Refresh),
        1 => Just(Step::Grow),
        1 => (0..4_usize).prop_map(|at| Step::Partitioner(Partitioner::ALL[at])),
        1 => Just(Step::TakeOver),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn s32_each_result_is_stored_once_and_in_order(steps in prop::collection::vec((prop::bool::weighted(0.25), steps()), 0..300)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let _entered = runtime.enter();
        let mut model = Model::new();
        for (is_deposed, step) in steps {
            model.step(is_deposed.into(), step);
            model.check();
        }
        (0..INPUTS + 2).for_each(|_| model.work());
        model.flush();
        model.check();
        let holder = &model.holders[0];
        prop_assert_eq!((holder.acknowledged(), holder.lane.bytes), (INPUTS * STRIDE, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn other_partition_for_the_input_below_a_mark_is_noticed_before_and_after_the_mark() {
    for learns_mark_first in [false, true] {
        let mut model = Model::new();
        model.work();
        model.work();
        model.flush();
        model.take_over();
        model.partition_of = |input| Some((input == STRIDE).into());
        model.work();
        if learns_mark_first {
            model.flush();
        }
        model.work();
        model.flush();
        assert_eq!(
            model.holders[0].lane.replay.rerouted,
            BTreeSet::from([STRIDE])
        );
    }
}

#[tokio::test(start_paused = true)]
async fn keyed_results_follow_each_change_of_the_partitioner() {
    let mut model = Model::new();
    (0..6).for_each(|_| model.step(0, Step::Grow));
    for rule in Partitioner::ALL.into_iter().rev() {
        let first = model.holders[0].next;
        model.step(0, Step::Partitioner(rule));
        // A change and a new limit can take a plan each.
        for step in [Step::Refresh, Step::StorePlan, Step::ConfirmPlan] {
            model.step(0, step);
        }
        (0..4).for_each(|_| model.work());
        model.flush();
        let mut keyed = 0;
        for (place, (_, log)) in &model.logs {
            for (input, number) in log.iter().filter(|it| it.0 >= first && it.1 > 0) {
                let key = format!("{input} {number}");
                assert_eq!(
                    place.partition,
                    rule.partition_of(key.as_bytes(), &model.topic.key_ranges),
                    "{rule}"
                );
                keyed += 1;
            }
        }
        assert_eq!(keyed, 3, "{rule}");
    }
    model.check();
}
