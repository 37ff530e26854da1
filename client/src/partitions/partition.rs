//! What a consumer knows about one partition, and the rules by which this changes. No clock, no lock, no I/O.
//!
//! ```text
//!              acknowledged                 position              fetched
//!   done .......... | open | done | open | done | .... queue ....... | not fetched
//! ```
//!
//! Invariants:
//! - `acknowledged <= position <= fetched`. The queue holds what lies between the position (or the end of the
//!   batch that is being decoded) and `fetched`.
//! - **No commit passes an open record.** Only a record that the program has received is open, so an offset
//!   that is skipped or missing never holds a commit up.
//! - **Each seek begins a generation.** Batches of an older one are refused. Open records below the target stay
//!   open under the generation of their delivery; all others come again, and acknowledgements of their old
//!   deliveries count for nothing.
//! - **An offset is committed only if it exists.** Otherwise a group would skip everything up to it.
//! - The committed offset never falls, unless a leader has said that it or the position is beyond the end, or that
//!   records are lost.

mod commit;
mod delivery;
mod fetching;
mod history;
mod order;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use qute_proto::ids::PartitionId;
use qute_proto::internal::{CommitMetadata, OutputMarks};
use qute_proto::v1::Fingerprint;
use tokio::time::Instant;

use crate::record::Position;
pub(crate) use commit::Commit;
pub(crate) use delivery::{Permission, ReturnedRecord, Taken, WantedBatch};
pub(crate) use fetching::{FetchPlan, FetchedBatch, Inserted};
use history::Check;
pub(super) use history::LostClaim;
pub(crate) use order::SourceFacts;
pub use order::SourceWait;
pub(crate) use writer::Recovery;

/// Names one assignment of a partition. A partition that is assigned again gets another id, so that deliveries of
/// the earlier assignment count for nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct AssignmentId(pub(crate) u64);

/// The right to read one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Claim {
    /// The name of the topic.
    pub(crate) topic: Arc<str>,
    pub(crate) id: PartitionId,
    /// Each new claim in a group has a higher one. It is 0 without a group.
    pub(crate) epoch: u64,
}

/// A claim, and where reading begins and ends.
#[derive(Debug, Clone)]
pub(crate) struct Assignment {
    pub(crate) claim: Claim,
    /// Applies unless the group has stored an offset.
    pub(crate) start: Position,
    pub(crate) until: Option<Position>,
    /// The offset and the metadata that the group has stored.
    pub(crate) committed: Option<(u64, String)>,
    /// The partitions that the topic had when the group began to read it, if commits have to store that.
    pub(crate) initial_partitions: Option<u32>,
}

/// Records that were delivered one after the other.
#[derive(Debug, Clone, Copy)]
struct OpenRange {
    end: u64,
    generation: u64,
    since: Instant,
}

#[derive(Debug)]
enum Queued {
    /// The batch, and its first record that is not in the batch before it.
    Batch(u64, FetchedBatch),
    /// The offset `from` does not exist, and `to` is the nearest one that does.
    Reset { from: u64, to: u64 },
}

/// See the module header.
#[derive(Debug)]
pub(crate) struct Partition {
    id: AssignmentId,
    claim: Claim,
    /// Until the first offset is known.
    start: Option<Position>,
    /// Until the end is known, if there is one.
    until: Option<Position>,
    end: Option<u64>,
    /// Where reading ends, if the log decides about that offset.
    relative_until: Option<Position>,
    /// The log may have become shorter.
    doubts_end: bool,
    seen: Option<Fingerprint>,
    check: Check,
    /// It is checked before anything is fetched.
    lost_claim: Option<LostClaim>,
    /// Reading has gone back from here, and the program has not been told.
    rewound_from: Option<u64>,
    position: u64,
    fetched: u64,
    /// A broker has confirmed the position.
    exists: bool,
    generation: u64,
    /// The generations since the last seek of the program that ended because records were lost, each with the new position.
    truncations: Vec<(u64, u64)>,
    queue: VecDeque<Queued>,
    /// By their first offset. Neighbours of one generation are one range.
    open: BTreeMap<u64, OpenRange>,
    /// By offset. They are open, too.
    returned: BTreeMap<u64, ReturnedRecord>,
    /// Records above the position that were finished before the last restart.
    finished: Vec<Range<u64>>,
    high_watermark: Option<u64>,
    is_paused: bool,
    /// In so many places, too many of its records wait. It rests as if it were paused.
    crowds: u8,
    pub(super) order: order::Order,
    /// A queue only needs its start and its end.
    pub(super) is_watched: bool,
    /// Of a watched partition: the leader epoch, the high watermark in it, and its history.
    pub(super) watched_end: Option<(u64, u64, qute_proto::v1::EndHistory)>,
    /// The program's time to finish its records ends then.
    revoked: Option<Instant>,
    is_undecodable: bool,
    reported_end: bool,
    reported_failure: bool,
    committed: Option<u64>,
    initial_partitions: Option<u32>,
    /// What a transform stores with each commit.
    plan: String,
    /// The revision in which that has changed last.
    plan_revision: u64,
    /// What a mirror stores with each commit.
    receipt: Option<Box<str>>,
    /// A transform is running.
    pub(super) is_transformed: bool,
    outputs: OutputMarks,
    /// The fingerprint of the stored commit covers the records below this offset.
    covered_end: u64,
    writer_end: Option<writer::WriterEnd>,
    /// Those before the batches that were taken in this generation, in order.
    recoveries: Vec<Recovery>,
    revision: u64,
    committed_revision: u64,
    /// The revision in which the committed offset or the position turned out to be beyond the end or a fork.
    reset_revision: Option<u64>,
}

impl Partition {
    pub(crate) fn new(id: AssignmentId, assignment: Assignment) -> Self {
        let Assignment {
            claim,
            start,
            until,
            committed,
            initial_partitions,
        } = assignment;
        let (committed, metadata) = committed.unzip();
        let (start, position) = match (committed, start) {
            (Some(offset), _) | (None, Position::Offset(offset)) => (None, offset),
            (None, start) => (Some(start), 0),
        };
        let (until, end) = match until {
            Some(Position::Offset(end)) => (None, Some(end)),
            until => (until, None),
        };
        let metadata = CommitMetadata::new(metadata.as_deref().unwrap_or_default());
        let seen = metadata.seen();
        Self {
            id,
            claim,
            start,
            until,
            end,
            relative_until: until,
            doubts_end: false,
            seen,
            check: match (seen, position) {
                (Some(_), _) => Check::Required,
                (None, 0) => Check::Done,
                (None, _) => Check::Wanted,
            },
            lost_claim: None,
            rewound_from: None,
            position,
            fetched: position,
            exists: false,
            generation: 0,
            truncations: Vec::new(),
            queue: VecDeque::new(),
            open: BTreeMap::new(),
            returned: BTreeMap::new(),
            plan: metadata.plan_fields(),
            plan_revision: 0,
            receipt: metadata.receipt().map(Box::from),
            is_transformed: false,
            outputs: metadata
                .output_marks(position)
                .unwrap_or_else(|| OutputMarks::new(position)),
            covered_end: seen.map_or(0, |it| it.end()),
            writer_end: None,
            recoveries: Vec::new(),
            finished: metadata.finished(position),
            high_watermark: None,
            is_paused: false,
            crowds: 0,
            order: order::Order::default(),
            is_watched: false,
            watched_end: None,
            revoked: None,
            is_undecodable: false,
            reported_end: false,
            reported_failure: false,
            committed,
            initial_partitions,
            revision: 1,
            committed_revision: u64::from(committed.is_some()),
            reset_revision: None,
        }
    }

    pub(crate) fn claim(&self) -> &Claim {
        &self.claim
    }

    /// The offset of the next record that the program gets. `None` until it is known.
    pub(crate) fn position(&self) -> Option<u64> {
        self.start.is_none().then_some(self.position)
    }

    /// The offset below which the records of a generation are still wanted. `None` after a seek of the program.
    pub(crate) fn wanted_below(&self, generation: u64) -> Option<u64> {
        if generation == self.generation {
            return Some(u64::MAX);
        }
        let since = self
            .truncations
            .iter()
            .skip_while(|(ended, _)| *ended != generation);
        since.map(|(_, position)| *position).min()
    }

    /// The lowest open offset, or the position if none is open.
    pub(crate) fn acknowledged(&self) -> u64 {
        let first = self.open.first_key_value();
        first.map_or(self.position, |(&offset, _)| offset)
    }

    /// The offset of the oldest open record, and since when the program has it.
    pub(crate) fn oldest_open(&self) -> Option<(u64, Instant)> {
        let (&offset, range) = self.open.first_key_value()?;
        Some((offset, range.since))
    }

    pub(crate) fn high_watermark(&self) -> Option<u64> {
        self.high_watermark
    }

    /// Whether the program has been told that the partition has ended.
    pub(crate) fn has_ended(&self) -> bool {
        self.reported_end
    }

    // What the program asks for.

    pub(crate) fn is_paused(&self) -> bool {
        self.rests() || self.order.wait.is_some()
    }

    /// Whether it is paused by the program or by back-pressure.
    fn rests(&self) -> bool {
        self.is_paused || self.crowds > 0
    }

    /// Stops or continues delivering. A paused partition keeps a bounded part of its queue. True if that is a change.
    pub(crate) fn set_paused(&mut self, is_paused: bool) -> bool {
        let is_change = std::mem::replace(&mut self.is_paused, is_paused) != is_paused;
        if is_change && is_paused {
            self.shrink_queue();
        }
        is_change
    }

    pub(crate) fn set_crowded(&mut self, is_crowded: bool) {
        self.crowds = self
            .crowds
            .saturating_add_signed(if is_crowded { 1 } else { -1 });
        if is_crowded {
            self.shrink_queue();
        }
    }

    /// Keeps what paused partitions may keep. True if something was dropped.
    fn shrink_queue(&mut self) -> bool {
        let does_not_fit = |queued: &Queued| match queued {
            Queued::Batch(_, batch) => !batch.held.park(),
            Queued::Reset { .. } => false,
        };
        let Some(first) = self.queue.iter().position(does_not_fit) else {
            return false;
        };
        if let Some(&Queued::Batch(offset, _)) = self.queue.get(first) {
            self.fetched = self.position.max(offset);
        }
        self.queue.truncate(first);
        true
    }

    /// Continues at another offset, which exists. Open records below it stay open, all others come again.
    pub(crate) fn seek(&mut self, offset: u64) {
        self.truncations.clear();
        self.plan.clear();
        self.begin_generation(offset);
        if !self.covers(offset) {
            self.check = self.check.max(Check::Wanted);
        }
    }

    fn begin_generation(&mut self, offset: u64) {
        self.generation += 1;
        self.revision += 1;
        self.queue.clear();
        self.begin_at(offset);
        self.finished.clear();
        self.recoveries.clear();
        self.returned.split_off(&offset);
        self.open.split_off(&offset);
        if let Some(mut last) = self.open.last_entry() {
            last.get_mut().end = last.get().end.min(offset);
        }
        self.is_undecodable = false;
        self.reported_end = false;
        self.reported_failure = false;
    }

    // What the group does.

    /// The partition goes to another member: nothing new is delivered, and the program has until the deadline to finish
    /// its records.
    pub(crate) fn revoke(&mut self, deadline: Instant) {
        self.revoked = Some(
            self.revoked
                .map_or(deadline, |earlier| earlier.min(deadline)),
        );
        self.queue.clear();
        self.fetched = self.position;
    }

    /// The deadline of a revoked partition.
    pub(crate) fn revoked(&self) -> Option<Instant> {
        self.revoked
    }

    /// How many records the program holds. Those that it has returned do not count.
    pub(crate) fn held_records(&self) -> u64 {
        let open = self.open.iter().map(|(start, range)| range.end - start);
        let returned = u64::try_from(self.returned.len()).unwrap_or(u64::MAX);
        open.sum::<u64>().saturating_sub(returned)
    }
}
