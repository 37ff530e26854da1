//! The state of a work queue: which offsets are lent to whom, and which ones wait (S33). Brokers replicate it, and the
//! client's cluster in memory follows the same rules. It is no part of the stable API.
//!
//! ```text
//!  done ...... | held | done | free, due at 9:00 | held | never lent ........ |
//!              ^ committed offset                       ^ next                ^ end
//! ```
//!
//! Pure: times and indexes are arguments. Invariants:
//! - Each offset below `next` is done or in exactly one span, which has at most one holder.
//! - A settlement counts only under its grant, so any request may be repeated.
//! - A member holds at most one suspect, so a record that crashes its worker does not take the same neighbours along twice.

mod lane;
mod state;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::ids::{MemberId, PartitionId, TopicId};
use crate::v1::{self, settlement::Outcome};
use lane::{Lane, Span};

/// The most records that one member may hold, and the most items of each kind in a request.
pub const SLOTS_MAX: usize = 4096;
/// A queue with so many unfinished records lends no new ones.
pub const UNFINISHED_MAX: u64 = 100_000;
/// The memory of a span, with the unused half of the trees' nodes.
const SPAN_BYTES: usize = 104;
/// The clocks of two coordinators can be so far apart (S19).
const SKEW_MAX_MS: u64 = 10_000;

/// How a member stops holding its records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Departure {
    /// It has left: that counts for nothing.
    Leave,
    /// It has lost its session: that is an attempt and a crash.
    Crash,
}

/// What may be lent to one member.
pub struct Demand<R> {
    member: MemberId,
    slots: u64,
    reads: R,
    skipped: BTreeSet<PartitionId>,
    now_ms: u64,
    unfinished_max: u64,
}

impl<R: Fn(TopicId) -> bool> Demand<R> {
    /// The demand of a request, by a member that `reads` some topics.
    pub fn new(
        member: MemberId,
        request: &v1::ExchangeRequest,
        reads: R,
        now_ms: u64,
        unfinished_max: u64,
    ) -> Self {
        let skipped = request.skipped.iter().flat_map(|topic| {
            let numbers = topic.partitions.iter();
            numbers.filter_map(|number| PartitionId::from_wire(&topic.topic_id, *number))
        });
        Self {
            member,
            slots: request.slots.into(),
            reads,
            skipped: skipped.collect(),
            now_ms,
            unfinished_max,
        }
    }

    fn wants(&self, id: PartitionId) -> bool {
        (self.reads)(id.topic) && !self.skipped.contains(&id)
    }
}

/// What one member holds, by partition and first offset: each span with its grant.
type Loans = BTreeMap<(PartitionId, u64), (Span, u64)>;

/// What a member has room for.
struct Room {
    records: u64,
    new_records: u64,
    suspect: bool,
}

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Queue {
    lanes: BTreeMap<PartitionId, Lane>,
    /// Only members that hold something.
    holders: BTreeMap<MemberId, Loans>,
    /// The records in all spans.
    unfinished: u64,
    /// The index of the last change.
    revision: u64,
    /// The partition of the last loan.
    turn: Option<PartitionId>,
    /// The latest time at which a pause began.
    paused_ms: u64,
}

impl Queue {
    /// The number of records that were lent and are not done.
    #[must_use]
    pub fn unfinished(&self) -> u64 {
        self.unfinished
    }

    /// The approximate size in memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let lanes = self.lanes.values();
        lanes
            .map(|it| 2 * size_of::<Lane>() + it.starts.len() * SPAN_BYTES)
            .sum()
    }

    /// Whether this report would change the queue.
    #[must_use]
    pub fn is_new(&self, end: &v1::PartitionEnd) -> bool {
        let lane =
            PartitionId::from_wire(&end.topic_id, end.partition).and_then(|id| self.lanes.get(&id));
        lane.is_none_or(|it| (it.leader_epoch, it.end) < (end.leader_epoch, end.high_watermark))
    }

    /// Whether anything is due, or was never lent.
    #[must_use]
    pub fn has_work(&self, now_ms: u64) -> bool {
        let has_due = |lane: &Lane| lane.has_due(false, now_ms) || lane.has_due(true, now_ms);
        let mut lanes = self.lanes.values();
        self.is_ahead_of(now_ms) || lanes.any(|lane| lane.next < lane.end || has_due(lane))
    }

    /// Whether a pause began under a clock that has been set back since.
    fn is_ahead_of(&self, now_ms: u64) -> bool {
        self.paused_ms > now_ms.saturating_add(SKEW_MAX_MS)
    }

    /// Moves all times back with the clock, so that pauses keep their length. A record with a `deliver_at` is then lent
    /// early, and its worker returns it with that time.
    fn follow_clock(&mut self, now_ms: u64) {
        qute_env::reached("queue.clock_set_back");
        let by_ms = std::mem::replace(&mut self.paused_ms, now_ms) - now_ms;
        self.lanes.values_mut().for_each(|it| it.set_back(by_ms));
        for (span, _) in self.holders.values_mut().flat_map(Loans::values_mut) {
            *span = span.set_back(by_ms);
        }
    }

    /// Whether an exchange would lend something or follow the clock, supposing that the `moved` partitions have new records.
    pub fn would_lend(
        &self,
        demand: &Demand<impl Fn(TopicId) -> bool>,
        mut moved: impl Iterator<Item = PartitionId>,
    ) -> bool {
        let (room, now_ms) = (self.room(demand), demand.now_ms);
        let has_work = |lane: &Lane| {
            lane.has_due(false, now_ms)
                || room.suspect && lane.has_due(true, now_ms)
                || room.new_records > 0 && lane.next < lane.end
        };
        room.records > 0
            && (self.is_ahead_of(now_ms)
                || self
                    .lanes
                    .iter()
                    .any(|(id, lane)| has_work(lane) && demand.wants(*id))
                || room.new_records > 0 && moved.any(|id| demand.wants(id)))
    }

    fn room(&self, demand: &Demand<impl Fn(TopicId) -> bool>) -> Room {
        let mut loans = self.holders.get(&demand.member).into_iter().flatten();
        Room {
            records: demand.slots.saturating_sub(self.held_by(demand.member)),
            new_records: demand.unfinished_max.saturating_sub(self.unfinished),
            suspect: loans.all(|(_, (span, _))| span.crashes == 0),
        }
    }

    /// Takes the ends and the settlements of a request, and lends under the grant `index`. `start_of` gives the committed
    /// offset for each end that counts. Returns the committed offsets that may have changed.
    pub fn exchange(
        &mut self,
        request: &v1::ExchangeRequest,
        demand: &Demand<impl Fn(TopicId) -> bool>,
        start_of: impl Fn(&v1::PartitionEnd) -> Option<u64>,
        index: u64,
    ) -> Vec<(PartitionId, u64)> {
        self.revision = index;
        if self.is_ahead_of(demand.now_ms) {
            self.follow_clock(demand.now_ms);
        }
        let mut changed = BTreeSet::new();
        for end in &request.ends {
            if let Some(id) = PartitionId::from_wire(&end.topic_id, end.partition)
                && let Some(start) = start_of(end).filter(|_| self.is_new(end))
            {
                self.set_end(id, start, end);
                changed.insert(id);
            }
        }
        for settlement in &request.settlements {
            if let Some(id) = PartitionId::from_wire(&settlement.topic_id, settlement.partition) {
                self.settle(demand.member, id, settlement, demand.now_ms);
                changed.insert(id);
            }
        }
        self.lend(demand, index);
        self.holders.retain(|_, loans| !loans.is_empty());
        let offset = |id| Some((id, self.lanes.get(&id)?.offset()));
        changed.into_iter().filter_map(offset).collect()
    }

    fn set_end(&mut self, id: PartitionId, start: u64, end: &v1::PartitionEnd) {
        let lane = self.lanes.entry(id).or_insert_with(|| Lane {
            next: start,
            ..Lane::default()
        });
        (lane.leader_epoch, lane.end) = (end.leader_epoch, end.high_watermark);
        // After a forced recovery the log can be shorter, and new records get the same offsets.
        if lane.next > lane.end {
            lane.next = lane.end;
            self.clip(id, 0..end.high_watermark);
        }
    }

    fn settle(
        &mut self,
        member: MemberId,
        id: PartitionId,
        settlement: &v1::Settlement,
        now_ms: u64,
    ) {
        let (Some(outcome), Some(loans), Some(lane)) = (
            settlement.outcome,
            self.holders.get_mut(&member),
            self.lanes.get_mut(&id),
        ) else {
            return;
        };
        let overlapping = loans.range((id, 0)..(id, settlement.end)).rev();
        let overlapping = overlapping.take_while(|(_, (span, _))| span.end > settlement.start);
        let granted = overlapping.filter(|(_, (_, grant))| *grant == settlement.grant);
        let granted: Vec<_> = granted
            .map(|(&(_, start), &(span, _))| (start, span))
            .collect();
        for &(start, span) in &granted {
            let settled = start.max(settlement.start)..span.end.min(settlement.end);
            if settled.is_empty() {
                continue;
            }
            loans.remove(&(id, start));
            lane.starts.remove(&start);
            for rest in [start..settled.start, settled.end..span.end] {
                if !rest.is_empty() {
                    loans.insert((id, rest.start), (span.until(rest.end), settlement.grant));
                    lane.starts.insert(rest.start);
                }
            }
            match after(span.until(settled.end), outcome, now_ms) {
                Some((span, due_ms)) => lane.put_free(settled.start, span, due_ms),
                None => self.unfinished -= settled.end - settled.start,
            }
        }
        if matches!(outcome, Outcome::FailedMs(_) | Outcome::PostponedMs(_)) {
            self.paused_ms = self.paused_ms.max(now_ms);
        }
        if let Outcome::LogStart(log_start) = outcome
            && !granted.is_empty()
            && log_start != u64::MAX
        {
            lane.next = lane.next.max(log_start);
            // Otherwise the next report below the log start would take `next` back.
            lane.end = lane.end.max(log_start);
            self.clip(id, log_start..u64::MAX);
        }
    }

    /// Drops the records of a partition outside of this range, free or held.
    fn clip(&mut self, id: PartitionId, kept: Range<u64>) {
        let Some(lane) = self.lanes.get_mut(&id) else {
            return;
        };
        self.unfinished -= lane.clip(&kept);
        for loans in self.holders.values_mut() {
            let cut: Vec<_> = loans
                .extract_if((id, 0)..=(id, u64::MAX), |_, _| true)
                .collect();
            for ((_, start), (span, grant)) in cut {
                lane.starts.remove(&start);
                let rest = start.max(kept.start)..span.end.min(kept.end);
                self.unfinished -= span.end - start - rest.end.saturating_sub(rest.start);
                if !rest.is_empty() {
                    loans.insert((id, rest.start), (span.until(rest.end), grant));
                    lane.starts.insert(rest.start);
                }
            }
        }
    }

    /// Lends what is due first, then new records. The partitions take turns.
    fn lend(&mut self, demand: &Demand<impl Fn(TopicId) -> bool>, grant: u64) {
        let (mut room, now_ms) = (self.room(demand), demand.now_ms);
        let mut wanted: Vec<_> = self
            .lanes
            .iter_mut()
            .filter(|(id, _)| demand.wants(**id))
            .collect();
        let first = wanted.partition_point(|(id, _)| Some(**id) <= self.turn);
        wanted.rotate_left(first);
        let loans = self.holders.entry(demand.member).or_default();
        for are_new in [false, true] {
            for (id, lane) in &mut wanted {
                while room.records > 0 {
                    let taken = match are_new {
                        true => lane.take_new(room.records.min(room.new_records)),
                        false => lane
                            .take_due(true, room.suspect.into(), now_ms)
                            .or_else(|| lane.take_due(false, room.records, now_ms)),
                    };
                    let Some((start, span)) = taken else { break };
                    room.records -= span.end - start;
                    room.suspect &= span.crashes == 0;
                    if are_new {
                        room.new_records -= span.end - start;
                        self.unfinished += span.end - start;
                    }
                    lane.starts.insert(start);
                    loans.insert((**id, start), (span, grant));
                    self.turn = Some(**id);
                }
            }
        }
    }

    /// Frees everything that a member holds.
    pub fn free(&mut self, member: MemberId, how: Departure, index: u64) {
        self.revision = index;
        for ((id, start), (mut span, _)) in self.holders.remove(&member).unwrap_or_default() {
            if how == Departure::Crash {
                qute_env::reached("queue.crash_counted");
                span.attempts = span.attempts.saturating_add(1);
                span.crashes = span.crashes.saturating_add(1);
            }
            if let Some(lane) = self.lanes.get_mut(&id) {
                lane.put_free(start, span, 0);
            }
        }
    }

    /// Forgets partitions. Each one begins again at its committed offset with the next report of its end.
    pub fn forget(&mut self, selects: impl Fn(PartitionId) -> bool, index: u64) {
        self.revision = index;
        let selected: Vec<_> = self
            .lanes
            .keys()
            .copied()
            .filter(|id| selects(*id))
            .collect();
        for id in selected {
            self.clip(id, 0..0);
            self.lanes.remove(&id);
            self.turn.take_if(|turn| *turn == id);
        }
        if self.lanes.is_empty() {
            self.paused_ms = 0;
        }
        self.holders.retain(|_, loans| !loans.is_empty());
    }
}

/// The history of a settled span, and when it is due again. `None`: it is done.
fn after(span: Span, outcome: Outcome, now_ms: u64) -> Option<(Span, u64)> {
    let tried = |failing_since_ms| Span {
        attempts: span.attempts.saturating_add(1),
        failing_since_ms,
        ..span
    };
    Some(match outcome {
        Outcome::Done(_) => return None,
        Outcome::FailedMs(pause) => {
            let since_ms = Some(span.failing_since_ms).filter(|since| *since > 0);
            (
                tried(since_ms.unwrap_or(now_ms)),
                now_ms.saturating_add(pause),
            )
        }
        Outcome::PostponedMs(pause) => (tried(0), now_ms.saturating_add(pause)),
        Outcome::DueMs(due_ms) => (span, due_ms),
        Outcome::Untouched(_) | Outcome::LogStart(_) => (span, 0),
    })
}
