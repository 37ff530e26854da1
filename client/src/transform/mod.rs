//! Stores the results of a transform exactly once (S32).
//!
//! Each input partition has a writer id. An output partition keeps a mark for each writer: its results of all inputs below
//! the mark are stored. A batch moves the mark by compare-and-set. No fencing is needed, because a former holder of the
//! input can only store what is missing. After a loss of inputs or results, a new lane takes over as a new holder would (S38).
//!
//! | loss | what follows |
//! | --- | --- |
//! | inputs | The inputs below the fork are finished, and those from the fork on get a new writer, which has no marks. |
//! | inputs and the commits that cover them | After each recovery, all marks of an output topic are read before its next result. A mark that covers a new input leads to a new writer, even with `OutOfRange::Fail`. |
//! | results | Their inputs are handled again, back to the writer's first input or the last change of the plan. A later holder notices the loss only where the marks fit into the commit. |
//!
//! So that a later holder can notice lost inputs, results wait until a commit has the fingerprint of their inputs.
//!
//! | file | owns |
//! | --- | --- |
//! | `mod.rs` | the [`Outlet`]: the calls for all inputs, and their pace |
//! | `lane.rs` | one input partition: the order, and when its plan changes |
//! | `mark_check.rs` | whether marks cover inputs that a recovery has lost |
//! | `pipe.rs` | one pair of an input and an output partition |
//! | `replay.rs` | whether a handler routes inputs as it did before |
//! | `topics.rs` | the output topics, and the partition of a result |

mod lane;
#[cfg(test)]
mod lane_model;
mod mark_check;
mod pipe;
mod replay;
mod topics;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use qute_env::Threshold;
use qute_env::random::random;
use qute_env::task::spawn_in;
use qute_proto::MARK_EPOCH;
use qute_proto::batch::ProducerStamp;
use qute_proto::ids::{PartitionId, ProducerId, TopicId};
use qute_proto::internal::{CommitMetadata, Plan};
use qute_proto::v1::AppendIfRequest;
use qute_proto::v1::append_if_request::Condition;
use qute_proto::v1::append_if_response::Result as Answer;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::{error, warn};

use crate::client::Shared;
use crate::env;
use crate::error::{Code, Error, Result};
use crate::net::until;
use crate::partitions::{AssignmentId, Partitions};
use crate::producer::conditional::{ConditionalBatch, PreparedRecord, encode};
use crate::routing::{RoutedRequest as _, Topic};
use crate::trace::{self, WarningLimit};
use lane::Lane;
use mark_check::MarkCheck;
use topics::OutputTopics;

/// With so many bytes of results that are not stored, no more inputs are read. Those that wait behind slow or failing inputs
/// get half of it.
const BYTES_MAX: Threshold<usize> = Threshold::new("transform.bytes_max", 16 << 20, &[1, 4096]);
/// Under load, batches that are not full leave at this interval. Each pair of partitions has batches of its own, and many
/// small ones would keep the brokers busy.
const PACE: Duration = Duration::from_millis(4);
/// After a quiet time, so many leave at once.
const BURST: u32 = 16;
/// No result waits longer for the pace.
const LINGER_MAX: Duration = Duration::from_millis(200);
/// Between two questions for partitions that this client does not know yet.
const LOOKUP_PAUSE: Duration = Duration::from_millis(100);

/// One result of an input.
#[derive(Debug)]
pub(crate) struct Output {
    /// The offset of its input.
    pub(crate) input: u64,
    pub(crate) topic: Arc<Topic>,
    pub(crate) record: PreparedRecord,
}

/// A lane, for as long as it has this generation.
type LaneId = (AssignmentId, u64);

/// What became of the batch of a pipe.
enum BatchOutcome {
    /// It has moved the mark, and its records begin at this offset.
    Stored { mark: u64, offset: u64 },
    /// Another holder has moved the mark, or an attempt whose answer was lost.
    Conflict { mark: u64 },
    /// No other attempt will succeed.
    Failed(Error),
    /// The claim or the generation has ended.
    Obsolete,
}

enum Finding {
    Batch(LaneId, PartitionId, BatchOutcome),
    /// Whether the plan is stored.
    Plan(LaneId, bool),
    /// Whether the lane may go on after a [`MarkCheck`].
    Marks(LaneId, Result<bool>),
    Topic(TopicId, Result<Arc<Topic>>),
}

/// See the module header. `T` is what an input is acknowledged with.
pub(crate) struct Outlet<T> {
    shared: Arc<Shared>,
    partitions: Arc<Partitions>,
    lanes: BTreeMap<AssignmentId, Lane<T>>,
    /// Lanes that may be able to go on.
    changed: BTreeSet<AssignmentId>,
    /// Lanes whose inputs can be dropped without results.
    ending: BTreeSet<AssignmentId>,
    topics: OutputTopics,
    looked_up: BTreeSet<TopicId>,
    /// Pipes that wait for their turn, and since when.
    turns: VecDeque<(Instant, AssignmentId, PartitionId)>,
    next_turn: Instant,
    tasks: JoinSet<Finding>,
    bytes: usize,
    /// Those of them that wait behind an input that is being handled.
    blocked: BTreeMap<AssignmentId, usize>,
    repeat_warnings: WarningLimit,
    stored: Vec<T>,
    failure: Option<Error>,
}

impl<T> Outlet<T> {
    pub(crate) fn new(shared: Arc<Shared>, partitions: Arc<Partitions>) -> Self {
        Self {
            shared,
            partitions,
            lanes: BTreeMap::new(),
            changed: BTreeSet::new(),
            ending: BTreeSet::new(),
            topics: OutputTopics::default(),
            looked_up: BTreeSet::new(),
            turns: VecDeque::new(),
            next_turn: env::now(),
            tasks: JoinSet::new(),
            bytes: 0,
            blocked: BTreeMap::new(),
            repeat_warnings: WarningLimit::default(),
            stored: Vec::new(),
            failure: None,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(crate) fn is_full(&self) -> bool {
        // Blocked lanes pause at their share, but their running handlers still add results, which must not stop the others.
        let surplus = || {
            self.blocked
                .values()
                .sum::<usize>()
                .saturating_sub(BYTES_MAX.get() / 2)
        };
        self.bytes >= BYTES_MAX.get() && self.bytes >= BYTES_MAX.get() + surplus()
    }

    /// Whether anything can still be stored without another handler.
    pub(crate) fn is_storing(&self) -> bool {
        self.lanes.values().any(Lane::is_storing)
    }

    /// The inputs whose results are all stored.
    pub(crate) fn take_stored(&mut self) -> impl Iterator<Item = T> {
        self.stored.drain(..)
    }

    /// An input was delivered. The calls for a partition are in the order of its offsets.
    pub(crate) fn expect(&mut self, id: AssignmentId, generation: u64, input: u64) {
        if let Some(lane) = self.lanes.get_mut(&id)
            && lane.generation == generation
        {
            return lane.expect(input);
        }
        // Without a lane, the input's results are dropped, and it is not acknowledged.
        if let Some((claim, plan)) = self
            .partitions
            .claim(id)
            .zip(self.partitions.plan(id, generation))
        {
            self.drop_lane(id);
            let plan = CommitMetadata::new(&plan)
                .plan()
                .unwrap_or_else(|| Plan::new(ProducerId(random::<u64>().max(1))));
            let mut lane = Lane::new(claim.id.partition, generation, plan, env::now());
            self.partitions.with_outputs(id, generation, |outputs| {
                // A higher mark would let results count as stored without a leader's word.
                for (place, mark) in &outputs.marks {
                    lane.pipes.entry(*place).or_default().mark = input.min(*mark);
                }
            });
            lane.expect(input);
            self.lanes.insert(id, lane);
        }
    }

    /// The lane's claim or generation has ended, so its inputs come again.
    fn drop_lane(&mut self, id: AssignmentId) {
        let Some(lane) = self.lanes.remove(&id) else {
            return;
        };
        self.bytes -= lane.bytes;
        self.ending.remove(&id);
        self.blocked.remove(&id);
        self.turns.retain(|(_, waiting, _)| *waiting != id);
        if lane.is_crowded {
            self.partitions.set_crowded(id, false);
        }
    }

    /// The leader of an output has named this mark. `offset` is that of the batch that has moved it.
    fn on_mark(
        &mut self,
        (id, generation): LaneId,
        place: PartitionId,
        mark: u64,
        offset: Option<u64>,
    ) {
        let Some(lane) = self.lanes.get_mut(&id) else {
            return;
        };
        // S18: only a confirmed leader names a lower mark than the expected one.
        if lane.pipes.get(&place).is_some_and(|it| mark < it.mark) {
            return self.on_lost_results((id, generation), place, mark);
        }
        lane.learn_mark(place, mark);
        self.partitions.with_outputs(id, generation, |outputs| {
            let known = outputs.marks.entry(place).or_default();
            *known = mark.max(*known);
        });
        self.report_rerouted(id);
        self.settle(id, place, offset);
    }

    /// S38: goes back to the first input whose results the output lacks, or ends the run.
    fn on_lost_results(&mut self, (id, generation): LaneId, place: PartitionId, mark: u64) {
        if let Some((claim, topic)) = self.partitions.claim(id).zip(self.topics.get(place.topic)) {
            let cause = format!(
                "the partition has lost the results of {}/{} from offset {mark} on",
                claim.topic, claim.id.partition
            );
            let error = Error::new(Code::OffsetOutOfRange, cause).at(&topic.name, place.partition);
            if self.partitions.fails_out_of_range {
                self.failure = Some(error);
            } else if let Some(offset) = self.partitions.repeat_results(id, generation, place, mark)
            {
                warn!(target: trace::PRODUCE, %error, offset, "results are lost: the transform stores those of the inputs from this offset on again");
            }
        }
        self.drop_lane(id);
    }

    /// An input is handled, or its dead letter is stored. `ack` and `results` can also be those of the inputs right behind it,
    /// which then are not expected.
    pub(crate) fn add(
        &mut self,
        id: AssignmentId,
        generation: u64,
        input: u64,
        ack: T,
        results: Vec<Output>,
    ) {
        for result in results
            .chunk_by(|a, b| Arc::ptr_eq(&a.topic, &b.topic))
            .filter_map(<[_]>::first)
        {
            if let Err(error) = self.topics.learn(&result.topic, &self.shared.routing) {
                self.failure.get_or_insert(error);
            }
        }
        if let Some(lane) = self.lanes.get_mut(&id)
            && lane.generation == generation
        {
            let before = lane.bytes;
            self.stored.extend(lane.add(input, ack, results));
            self.bytes += lane.bytes - before;
            self.changed.insert(id);
        }
    }

    /// Inputs were dropped without results, because their partitions are revoked, lost or rewound.
    pub(crate) fn on_dropped_inputs(&mut self) {
        // Such a lane can keep every further input from being read.
        let ended = self
            .lanes
            .iter()
            .filter(|(id, lane)| self.partitions.plan(**id, lane.generation).is_none());
        for id in Vec::from_iter(ended.map(|(id, _)| *id)) {
            self.drop_lane(id);
        }
        let revoked = self
            .lanes
            .keys()
            .filter(|id| self.partitions.is_revoked(**id));
        self.ending.extend(revoked);
    }

    /// The run stops.
    pub(crate) fn wind_down(&mut self) {
        self.ending.extend(self.lanes.keys());
    }

    /// Sends what may leave.
    ///
    /// # Errors
    /// The run has to end, and nothing more may be sent.
    pub(crate) fn advance(&mut self) -> Result<()> {
        let now = env::now();
        while self.failure.is_none()
            && let Some(id) = self.changed.pop_first()
        {
            self.check_marks(id);
            self.advance_lane(id, now);
        }
        for id in self.ending.clone() {
            self.end_lane(id);
        }
        while self.failure.is_none()
            && self.turn_at().is_some_and(|at| at <= now)
            && let Some((_, id, place)) = self.turns.pop_front()
        {
            let rested = now.checked_sub(PACE * BURST).unwrap_or(now);
            self.next_turn = (self.next_turn.max(rested) + PACE).min(now + PACE);
            self.send(id, place);
        }
        self.failure.take().map_or(Ok(()), Err)
    }

    fn turn_at(&self) -> Option<Instant> {
        // With so much waiting, batches are large, and the pace would hold up the inputs.
        let linger = match self.bytes >= BYTES_MAX.get() / 2 {
            true => Duration::ZERO,
            false => LINGER_MAX,
        };
        self.turns
            .front()
            .map(|(since, ..)| self.next_turn.min(*since + linger))
    }

    /// Lets go of what can no longer be stored, so that the partition can be released.
    fn end_lane(&mut self, id: AssignmentId) {
        let Some(lane) = self.lanes.get_mut(&id) else {
            return;
        };
        if self.partitions.claim(id).is_none() {
            return self.drop_lane(id);
        }
        self.bytes -= lane.bytes;
        if lane
            .blocked_by()
            .is_some_and(|input| self.partitions.is_returned(id, input))
        {
            lane.cut();
            self.blocked.remove(&id);
        }
        self.bytes += lane.bytes;
    }

    /// S38: no result of an input after a recovery meets a mark that has not been checked since.
    fn check_marks(&mut self, id: AssignmentId) {
        if let Some(lane) = self.lanes.get_mut(&id).filter(|it| !it.is_checking)
            && let Some((output, recovery)) = self.partitions.unchecked_output(id, &lane.topics)
            && let Some(output) = self.topics.get(output)
        {
            lane.is_checking = true;
            let generation = lane.generation;
            let check = MarkCheck {
                shared: Arc::clone(&self.shared),
                partitions: Arc::clone(&self.partitions),
                writer: lane.plan().writer,
                output: Arc::clone(output),
                recovery,
            };
            spawn_in(&mut self.tasks, async move {
                Finding::Marks((id, generation), check.run(id, generation).await)
            });
        }
    }

    fn advance_lane(&mut self, id: AssignmentId, now: Instant) {
        let Some(lane) = self.lanes.get_mut(&id) else {
            return;
        };
        let (lane_id, acknowledged) = ((id, lane.generation), || {
            self.partitions.acknowledged(id).unwrap_or(0)
        });
        if let Some(plan) = lane.propose(&self.topics, acknowledged, now) {
            if plan.topics.len() > Plan::TOPICS_MAX {
                let cause = format!(
                    "a transform can write to {} topics; deleted ones count until its group is reset",
                    Plan::TOPICS_MAX
                );
                self.failure = Some(Error::new(Code::GroupLimit, cause));
                return;
            }
            let (partitions, text) = (Arc::clone(&self.partitions), plan.to_string());
            for (output, offset) in lane.partitioner_changes() {
                if let Some((claim, output)) = partitions.claim(id).zip(self.topics.get(output)) {
                    warn!(
                        target: trace::PRODUCE, topic = &*claim.topic, partition = claim.id.partition, offset, output = &*output.name,
                        "the output has another partitioner: it applies from this input on, since results of earlier ones may be stored already"
                    );
                }
            }
            if let Some(first) = lane.first_planned_input() {
                partitions.with_outputs(id, lane_id.1, |it| {
                    it.first_input = it.first_input.max(first)
                });
            }
            spawn_in(&mut self.tasks, async move {
                Finding::Plan(lane_id, partitions.store_plan(id, lane_id.1, text).await)
            });
        }
        let mut woken = Vec::new();
        let unknown = lane.route(&mut self.topics, |place, pipe| {
            if !std::mem::replace(&mut pipe.is_busy, true) {
                woken.push(place);
            }
        });
        match lane.blocked_bytes() {
            0 => self.blocked.remove(&id),
            bytes => self.blocked.insert(id, bytes),
        };
        let is_share_used = self.blocked.values().sum::<usize>() >= BYTES_MAX.get() / 2;
        if lane.wants_pause(is_share_used) != lane.is_crowded {
            lane.is_crowded = !lane.is_crowded;
            self.partitions.set_crowded(id, lane.is_crowded);
        }
        self.report_rerouted(id);
        for place in woken {
            self.settle(id, place, None);
        }
        if let Some(topic) = unknown
            .filter(|id| self.looked_up.insert(*id))
            .and_then(|id| self.topics.get(id))
        {
            let (shared, topic) = (Arc::clone(&self.shared), Arc::clone(topic));
            spawn_in(&mut self.tasks, async move {
                sleep(LOOKUP_PAUSE).await;
                let deadline = env::deadline(shared.config.call_timeout);
                Finding::Topic(
                    topic.id,
                    shared
                        .routing
                        .topic_by_controller(&topic.name, deadline)
                        .await,
                )
            });
        }
    }

    fn report_rerouted(&mut self, id: AssignmentId) {
        while let Some(offset) = self
            .lanes
            .get_mut(&id)
            .and_then(|it| it.replay.rerouted.pop_first())
            && let Some(claim) = self.partitions.claim(id)
        {
            self.shared.stats.inputs_rerouted.increment();
            error!(
                target: trace::PRODUCE, topic = &*claim.topic, partition = claim.id.partition, offset,
                "the handler has chosen other partitions for this input than before, so results of the repeated inputs may be missing or doubled: derive keys from the input, and reset the group to store them again"
            );
        }
    }

    /// For a pipe without a batch in flight: counts what lies below its mark as stored, and has the rest sent.
    fn settle(&mut self, id: AssignmentId, place: PartitionId, mut offset: Option<u64>) {
        let Some(lane) = self.lanes.get_mut(&id) else {
            return;
        };
        while let Some((input, record)) =
            lane.pipes.get_mut(&place).and_then(pipe::Pipe::pop_stored)
        {
            if offset.is_none() && lane.replay.has(input) {
                self.shared.stats.results_repeated.increment();
                if let Some(claim) = self
                    .repeat_warnings
                    .is_due()
                    .then(|| self.partitions.claim(id))
                    .flatten()
                {
                    warn!(
                        target: trace::PRODUCE, topic = &*claim.topic, partition = claim.id.partition, offset = input,
                        "results are dropped as repeats, because an earlier member has stored those of their inputs: none is lost if the handler chooses the same topics, keys and partitions each time"
                    );
                }
            }
            self.bytes -= record.bytes;
            self.stored.extend(lane.result_stored(input, record.bytes));
            record.stored(place.partition, offset, &self.shared.config.hooks);
            offset = offset.map(|offset| offset.saturating_add(1));
        }
        match lane.pipes.get_mut(&place) {
            Some(pipe) if pipe.is_empty() => pipe.is_busy = false,
            Some(pipe) if pipe.is_full() => self.send(id, place),
            _ => self.turns.push_back((env::now(), id, place)),
        }
    }

    fn send(&mut self, id: AssignmentId, place: PartitionId) {
        let Some((lane, topic)) = self.lanes.get(&id).zip(self.topics.get(place.topic)) else {
            return;
        };
        let Some(pipe) = lane.pipes.get(&place) else {
            return;
        };
        let (records, mark) = pipe.next_batch();
        let batch = match encode(records) {
            Ok(batch) => batch,
            Err(error) => return self.failure = Some(error),
        };
        let batch = ConditionalBatch {
            topic: Arc::clone(topic),
            partition: place.partition,
            records: batch.record_count(),
            batch: batch.seal(ProducerStamp {
                producer_id: lane.plan().writer,
                epoch: MARK_EPOCH,
                base_sequence: mark,
            }),
            condition: Condition::Mark(pipe.mark),
            routed_by: 0,
        };
        let (shared, partitions, lane_id) = (
            Arc::clone(&self.shared),
            Arc::clone(&self.partitions),
            (id, lane.generation),
        );
        spawn_in(&mut self.tasks, async move {
            // S38: if these inputs were lost unnoticed, the mark would drop the results of those that take their offsets.
            partitions.store_fingerprint(id, lane_id.1, mark).await;
            while partitions.plan(id, lane_id.1).is_some() {
                let outcome = match batch
                    .send(
                        &shared,
                        env::deadline(shared.config.call_timeout.max(AppendIfRequest::TIMEOUT)),
                    )
                    .await
                {
                    Ok((Answer::Ack(ack), _)) => BatchOutcome::Stored {
                        mark,
                        offset: ack.base_offset,
                    },
                    Ok((Answer::Actual(mark), _)) => {
                        qute_env::reached("transform.mark_learned");
                        BatchOutcome::Conflict { mark }
                    }
                    Err(failed)
                        if failed.error.is_retriable()
                            || failed.error.exact() == Code::Internal =>
                    {
                        warn!(target: trace::PRODUCE, error = %failed.error, "results cannot be stored at present: retrying");
                        continue;
                    }
                    Err(failed) => BatchOutcome::Failed(failed.error),
                };
                return Finding::Batch(lane_id, place, outcome);
            }
            Finding::Batch(lane_id, place, BatchOutcome::Obsolete)
        });
    }

    /// Waits until [`Self::advance`] has something to do.
    ///
    /// # Cancel safety
    /// Safe: nothing is lost.
    pub(crate) async fn changed(&mut self) {
        let turn_at = self.turn_at();
        tokio::select! {
            Some(finding) = self.tasks.join_next() => match finding {
                Ok(finding) => self.take(finding),
                Err(error) => self.failure = Some(Error::closed("runtime of the transform").with_cause(&error)),
            },
            () = until(turn_at), if turn_at.is_some() => {}
            else => std::future::pending().await,
        }
    }

    fn take(&mut self, finding: Finding) {
        let lane_id = match &finding {
            Finding::Batch(lane_id, ..)
            | Finding::Plan(lane_id, _)
            | Finding::Marks(lane_id, _) => Some(*lane_id),
            Finding::Topic(..) => None,
        };
        let lane = lane_id.and_then(|(id, generation)| {
            self.lanes
                .get_mut(&id)
                .filter(|it| it.generation == generation)
        });
        match (finding, lane) {
            (Finding::Batch(id, place, BatchOutcome::Stored { mark, offset }), Some(_)) => {
                self.on_mark(id, place, mark, Some(offset));
            }
            (Finding::Batch(id, place, BatchOutcome::Conflict { mark }), Some(_)) => {
                self.on_mark(id, place, mark, None);
            }
            (
                Finding::Batch(.., BatchOutcome::Failed(error)) | Finding::Marks(_, Err(error)),
                Some(_),
            ) => self.failure = Some(error),
            (Finding::Marks((id, _), Ok(true)), Some(lane)) => {
                lane.is_checking = false;
                self.changed.insert(id);
            }
            (Finding::Plan((id, _), true), Some(lane)) => {
                lane.plan_stored();
                self.changed.insert(id);
            }
            (
                Finding::Batch((id, _), _, BatchOutcome::Obsolete)
                | Finding::Plan((id, _), false)
                | Finding::Marks((id, _), Ok(false)),
                Some(_),
            ) => self.drop_lane(id),
            (Finding::Topic(id, found), _) => {
                self.looked_up.remove(&id);
                self.changed.extend(self.lanes.keys());
                let learned =
                    found.and_then(|topic| self.topics.learn(&topic, &self.shared.routing));
                self.failure = self
                    .failure
                    .take()
                    .or(learned.err().filter(|error| !error.is_retriable()));
            }
            (_, None) => {}
        }
    }
}
