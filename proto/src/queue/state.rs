//! A queue as messages: for members, for tools, and for checkpoints.

use std::collections::BTreeMap;

use super::Queue;
use super::lane::{Lane, Span};
use crate::ids::{MemberId, PartitionId};
use crate::internal::{QueueLane, QueueSpan, QueueState};
use crate::v1;

impl Queue {
    /// Everything that a member holds.
    #[must_use]
    pub fn response(&self, member: MemberId, now_ms: u64) -> v1::ExchangeResponse {
        let loans = self.holders.get(&member).into_iter().flatten();
        let loans = loans.map(|(&(id, start), &(span, grant))| v1::Loan {
            topic_id: id.topic.to_wire(),
            partition: id.partition,
            start,
            end: span.end,
            grant,
            attempts: span.attempts,
            crashes: span.crashes,
            failing_ms: (span.failing_since_ms > 0)
                .then(|| now_ms.saturating_sub(span.failing_since_ms)),
        });
        v1::ExchangeResponse {
            loans: loans.collect(),
            revision: self.revision,
            time_ms: now_ms,
            ..v1::ExchangeResponse::default()
        }
    }

    /// How many records a member holds.
    #[must_use]
    pub fn held_by(&self, member: MemberId) -> u64 {
        let loans = self.holders.get(&member).into_iter().flatten();
        loans.map(|((_, start), (span, _))| span.end - start).sum()
    }

    /// Counts the unfinished records. Iterates over all spans.
    #[must_use]
    pub fn summary(&self, now_ms: u64, unfinished_max: u64) -> v1::QueueSummary {
        let mut summary = v1::QueueSummary {
            unfinished: self.unfinished,
            unfinished_max,
            ..v1::QueueSummary::default()
        };
        for (&(_, start), (span, _)) in self.holders.values().flatten() {
            summary.held += span.end - start;
            summary.suspects += u64::from(span.crashes > 0) * (span.end - start);
        }
        for (due_ms, start, span) in self.lanes.values().flat_map(Lane::free) {
            summary.delayed += u64::from(due_ms > now_ms) * (span.end - start);
            summary.suspects += u64::from(span.crashes > 0) * (span.end - start);
        }
        summary
    }

    /// Where each partition stands, apart from records that are not due.
    #[must_use]
    pub fn partitions(&self, now_ms: u64) -> Vec<v1::QueuePartition> {
        let mut partitions = BTreeMap::new();
        for (id, lane) in &self.lanes {
            let partition = v1::QueuePartition {
                topic_id: id.topic.to_wire(),
                partition: id.partition,
                next: lane.next,
                active: 0,
                first_active: lane.next,
            };
            partitions.insert(*id, partition);
        }
        let held = self.holders.values().flatten();
        let held = held.map(|(&(id, start), (span, _))| (id, start, span.end));
        let due = self.lanes.iter().flat_map(|(id, lane)| {
            let due = lane.free().filter(move |(due_ms, ..)| *due_ms <= now_ms);
            due.map(|(_, start, span)| (*id, start, span.end))
        });
        for (id, start, end) in held.chain(due) {
            if let Some(partition) = partitions.get_mut(&id) {
                partition.active += end - start;
                partition.first_active = partition.first_active.min(start);
            }
        }
        partitions.into_values().collect()
    }

    /// The checkpoint. Equal queues have equal ones.
    #[must_use]
    pub fn to_state(&self) -> QueueState {
        let to_wire = |start: u64, span: &Span| QueueSpan {
            // Until the spans are in order.
            gap: start,
            records: span.end - start,
            attempts: span.attempts,
            crashes: span.crashes,
            failing_since_ms: span.failing_since_ms,
            ..QueueSpan::default()
        };
        let mut held = BTreeMap::<PartitionId, Vec<QueueSpan>>::new();
        for (member, loans) in &self.holders {
            for (&(id, start), (span, grant)) in loans {
                held.entry(id).or_default().push(QueueSpan {
                    holder: member.to_wire(),
                    grant: *grant,
                    ..to_wire(start, span)
                });
            }
        }
        let lanes = self.lanes.iter().map(|(id, lane)| {
            let mut spans = held.remove(id).unwrap_or_default();
            spans.extend(lane.free().map(|(due_ms, start, span)| QueueSpan {
                due_ms,
                ..to_wire(start, span)
            }));
            spans.sort_unstable_by_key(|span| span.gap);
            let mut end = 0;
            for span in &mut spans {
                (span.gap, end) = (span.gap - end, span.gap + span.records);
            }
            QueueLane {
                topic_id: id.topic.to_wire(),
                partition: id.partition,
                next: lane.next,
                end: lane.end,
                leader_epoch: lane.leader_epoch,
                had_turn: self.turn == Some(*id),
                spans,
            }
        });
        QueueState {
            revision: self.revision,
            lanes: lanes.collect(),
            paused_ms: self.paused_ms,
        }
    }

    /// Reads a checkpoint; `None` if no queue can have it.
    #[must_use]
    pub fn from_state(state: QueueState) -> Option<Self> {
        let mut queue = Self {
            revision: state.revision,
            paused_ms: state.paused_ms,
            ..Self::default()
        };
        for stored in state.lanes {
            let id = PartitionId::from_wire(&stored.topic_id, stored.partition)?;
            let mut lane = Lane {
                next: stored.next,
                end: stored.end,
                leader_epoch: stored.leader_epoch,
                ..Lane::default()
            };
            let mut end = 0_u64;
            for one in stored.spans {
                let start = end.checked_add(one.gap)?;
                end = start
                    .checked_add(one.records)
                    .filter(|end| start < *end && *end <= lane.next)?;
                queue.unfinished = queue.unfinished.checked_add(one.records)?;
                let span = Span {
                    end,
                    attempts: one.attempts,
                    crashes: one.crashes,
                    failing_since_ms: one.failing_since_ms,
                };
                if one.holder.is_empty() {
                    lane.put_free(start, span, one.due_ms);
                } else {
                    lane.starts.insert(start);
                    let loans = queue
                        .holders
                        .entry(MemberId::from_wire(&one.holder)?)
                        .or_default();
                    loans.insert((id, start), (span, one.grant));
                }
            }
            if stored.had_turn {
                queue.turn = Some(id);
            }
            if queue.lanes.insert(id, lane).is_some() {
                return None;
            }
        }
        Some(queue)
    }
}
