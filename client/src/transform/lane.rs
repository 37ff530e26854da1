//! The inputs of one claim, from their delivery until their results are stored. No task, no I/O.
//!
//! ```text
//!  expect --> handling --add--> ready --route, in order--> in pipes --marks--> stored
//! ```
//!
//! Invariants (S32):
//! - Results leave in the order of their inputs. A dead letter is stored before its input stops being handled.
//! - A result leaves only under a plan that is stored, and only if the plan being stored sends it to the same place.
//! - Added partitions and another partitioner are used only for inputs that no holder can have routed: behind this one's
//!   last, and behind the limit of its predecessors.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use qute_env::Threshold;
use qute_proto::ids::{PartitionId, TopicId};
use qute_proto::internal::{Layout, Plan, Spread};
use tokio::time::Instant;

use super::Output;
use super::pipe::Pipe;
use super::replay::Replay;
use super::topics::OutputTopics;

/// The limit is at least so far ahead of the inputs.
const MARGIN_MIN: Threshold<u64> = Threshold::new("transform.margin_min", 1024, &[2, 16]);
/// The margin doubles if half of it lasts for less than this, and shrinks if it lasts twice as long.
const MARGIN_TIME: Duration = Duration::from_secs(2);
/// A partition pauses with so many inputs or bytes behind one that is being handled.
const WAITING_MAX: Threshold<usize> = Threshold::new("transform.waiting_max", 16 * 1024, &[4, 16]);
const WAITING_BYTES_MAX: usize = 4 << 20;

/// See the module header. `T` is what the input is acknowledged with.
pub(super) struct Lane<T> {
    pub(super) generation: u64,
    /// The number of the input partition.
    partition: u32,
    /// Inputs that are not routed; neighbours can share an entry, under the first one. `None` while one is handled.
    order: BTreeMap<u64, Option<(T, Vec<Output>)>>,
    order_bytes: usize,
    /// Routed inputs, with the number of their results that are not stored.
    routed: BTreeMap<u64, (T, usize)>,
    pub(super) pipes: BTreeMap<PartitionId, Pipe>,
    /// The bytes of all results here.
    pub(super) bytes: usize,
    stored: Plan,
    /// The plan that is being committed.
    proposed: Option<Plan>,
    /// No holder has routed an input from here on.
    routed_end: u64,
    /// Behind the last input that has a result.
    input_end: u64,
    pub(super) topics: BTreeSet<TopicId>,
    /// S38: nothing is routed while the marks in an output are checked.
    pub(super) is_checking: bool,
    margin: u64,
    raised_at: Instant,
    pub(super) is_crowded: bool,
    pub(super) replay: Replay,
}

impl<T> Lane<T> {
    pub(super) fn new(partition: u32, generation: u64, plan: Plan, now: Instant) -> Self {
        Self {
            generation,
            partition,
            order: BTreeMap::new(),
            order_bytes: 0,
            routed: BTreeMap::new(),
            pipes: BTreeMap::new(),
            bytes: 0,
            routed_end: plan.limit,
            replay: Replay::below(plan.limit),
            stored: plan,
            proposed: None,
            input_end: 0,
            topics: BTreeSet::new(),
            is_checking: false,
            margin: MARGIN_MIN.get(),
            raised_at: now,
            is_crowded: false,
        }
    }

    pub(super) fn plan(&self) -> &Plan {
        &self.stored
    }

    /// Whether anything can be stored without another handler.
    pub(super) fn is_storing(&self) -> bool {
        !self.routed.is_empty() || self.order.values().next().is_some_and(Option::is_some)
    }

    /// The input that all others wait for, while it is handled.
    pub(super) fn blocked_by(&self) -> Option<u64> {
        let (input, ready) = self.order.first_key_value()?;
        ready.is_none().then_some(*input)
    }

    /// The bytes of the results that wait for that input.
    pub(super) fn blocked_bytes(&self) -> usize {
        self.blocked_by().map_or(0, |_| self.order_bytes)
    }

    /// `is_share_used`: all blocked lanes together hold as much as they may.
    pub(super) fn wants_pause(&self, is_share_used: bool) -> bool {
        let share = if self.is_crowded { 2 } else { 1 };
        let is_long = self.order.len() >= WAITING_MAX.get() / share
            || self.order_bytes >= WAITING_BYTES_MAX / share
            || is_share_used && self.order_bytes > 0;
        is_long && self.blocked_by().is_some()
    }

    pub(super) fn expect(&mut self, input: u64) {
        self.order.insert(input, None);
    }

    /// Takes the results of an input. Returns the input if it has none; one that is not expected is dropped.
    pub(super) fn add(&mut self, input: u64, ack: T, results: Vec<Output>) -> Option<T> {
        if results.is_empty() {
            self.order.remove(&input);
            return Some(ack);
        }
        let place = self.order.get_mut(&input)?;
        for result in &results {
            if self.topics.last() != Some(&result.topic.id) {
                self.topics.insert(result.topic.id);
            }
            self.input_end = self.input_end.max(result.input + 1);
            self.order_bytes += result.record.bytes;
            self.bytes += result.record.bytes;
        }
        *place = Some((ack, results));
        None
    }

    /// Drops all inputs that are not routed, because the first one will have no results here.
    pub(super) fn cut(&mut self) {
        self.order.clear();
        self.bytes -= std::mem::take(&mut self.order_bytes);
    }

    /// The plan to commit now, if the stored one will not do for long. No commit is below `acknowledged`.
    pub(super) fn propose(
        &mut self,
        topics: &OutputTopics,
        acknowledged: impl Fn() -> u64,
        now: Instant,
    ) -> Option<&Plan> {
        let is_short = self.input_end > 0 && self.input_end + self.margin / 2 > self.stored.limit;
        let has_changed = |id: &TopicId| {
            let known = topics.layout(*id);
            self.stored.topics.get(id).is_none_or(|it| match it.next {
                None => successor(it.layout, known).is_some(),
                // Added partitions can wait for the next limit, but keys should not.
                Some((from, next)) => {
                    next.partitioner != known.partitioner && from <= acknowledged()
                }
            })
        };
        if self.proposed.is_some() || !(is_short || self.topics.iter().any(has_changed)) {
            return None;
        }
        let (mut plan, acknowledged) = (self.stored.clone(), acknowledged());
        for id in &self.topics {
            let layout = topics.layout(*id);
            let spread = plan
                .topics
                .entry(*id)
                .or_insert(Spread { layout, next: None });
            if let Some((_, next)) = spread.next.take_if(|(from, _)| *from <= acknowledged) {
                spread.layout = next;
            }
            if spread.next.is_none()
                && let Some(next) = successor(spread.layout, layout)
            {
                if spread.layout.partitions < next.partitions {
                    qute_env::reached("transform.partitions_added");
                }
                spread.next = Some((self.routed_end, next));
            }
        }
        if is_short {
            self.margin = match now - std::mem::replace(&mut self.raised_at, now) {
                lasted if lasted < MARGIN_TIME && plan.limit > 0 => self.margin.saturating_mul(2),
                lasted if lasted > 2 * MARGIN_TIME => MARGIN_MIN.get().max(self.margin / 2),
                _ => self.margin,
            };
            plan.limit = plan.limit.max(self.input_end.saturating_add(self.margin));
        }
        Some(self.proposed.insert(plan))
    }

    /// The proposed plan no longer says where the results of inputs below this one have gone.
    pub(super) fn first_planned_input(&self) -> Option<u64> {
        let proposed = self.proposed.as_ref()?;
        let ended = self.stored.topics.iter().filter_map(|(id, before)| {
            let (from, _) = before.next?;
            (proposed.topics.get(id)?.layout != before.layout).then_some(from)
        });
        ended.max()
    }

    /// The topics that get another partitioner in the proposed plan, each with the first input for which it holds.
    pub(super) fn partitioner_changes(&self) -> Vec<(TopicId, u64)> {
        let spreads = self.proposed.iter().flat_map(|it| &it.topics);
        let changes = spreads.filter_map(|(id, spread)| {
            let (from, next) = spread.next?;
            let is_new = self.stored.topics.get(id) != Some(spread);
            (is_new && next.partitioner != spread.layout.partitioner).then_some((*id, from))
        });
        changes.collect()
    }

    pub(super) fn plan_stored(&mut self) {
        if let Some(plan) = self.proposed.take() {
            self.stored = plan;
        }
    }

    /// Moves the results that may leave into their pipes, and calls `touched` with each of those. Returns a topic of which
    /// a predecessor knew more partitions than this client does.
    pub(super) fn route(
        &mut self,
        topics: &mut OutputTopics,
        mut touched: impl FnMut(PartitionId, &mut Pipe),
    ) -> Option<TopicId> {
        let mut places = Vec::new();
        while !self.is_checking
            && let Some(first) = self.order.first_entry()
        {
            let first_input = *first.key();
            places.clear();
            for result in &first.get().as_ref()?.1 {
                let (topic, input) = (result.topic.id, result.input);
                let layout = self.stored.layout(topic, input)?;
                if self
                    .proposed
                    .as_ref()
                    .is_some_and(|it| it.layout(topic, input) != Some(layout))
                {
                    return None;
                }
                let record = &result.record.record;
                let Some(partition) =
                    topics.partition_of(topic, layout, record, (self.partition, input))
                else {
                    return Some(topic);
                };
                places.push(PartitionId { topic, partition });
            }
            let (ack, results) = first.remove()?;
            self.routed.insert(first_input, (ack, results.len()));
            if self.replay.has(first_input) {
                let mut rest = &places[..];
                for of_input in results.chunk_by(|a, b| a.input == b.input) {
                    let (own, others) = rest.split_at(of_input.len());
                    self.replay.route(of_input[0].input, own);
                    rest = others;
                }
            }
            for (result, place) in results.into_iter().zip(&places) {
                self.order_bytes -= result.record.bytes;
                let pipe = self.pipes.entry(*place).or_default();
                self.routed_end = self.routed_end.max(result.input + 1);
                pipe.push(result.input, result.record);
                touched(*place, pipe);
            }
        }
        None
    }

    /// The leader of an output partition has named this mark.
    pub(super) fn learn_mark(&mut self, place: PartitionId, mark: u64) {
        let pipe = self.pipes.entry(place).or_default();
        if mark > std::mem::replace(&mut pipe.mark, mark) && pipe.lacks(mark - 1) {
            self.replay.expect(mark - 1, place);
        }
    }

    /// One result of an input is stored. Returns the input if that was its last one.
    pub(super) fn result_stored(&mut self, input: u64, bytes: usize) -> Option<T> {
        self.bytes -= bytes;
        let (&first, (_, left)) = self.routed.range_mut(..=input).next_back()?;
        *left -= 1;
        (*left == 0)
            .then(|| self.routed.remove(&first))
            .flatten()
            .map(|(ack, _)| ack)
    }
}

/// The layout to change to, if any. A predecessor can have known more partitions.
fn successor(planned: Layout, known: Layout) -> Option<Layout> {
    let next = Layout {
        partitions: planned.partitions.max(known.partitions),
        ..known
    };
    (next != planned).then_some(next)
}
