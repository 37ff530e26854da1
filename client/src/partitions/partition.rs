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
mod history;
mod order;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use qute_proto::batch::BatchView;
use qute_proto::ids::PartitionId;
use qute_proto::internal::{CommitMetadata, OutputMarks};
use qute_proto::v1::Fingerprint;
use tokio::time::Instant;

use super::credit::HeldCredit;
use crate::record::{ConsumedRecord, Position, unix_ms_of};
pub(crate) use commit::Commit;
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

/// A batch as a broker has sent it.
#[derive(Debug)]
pub(crate) struct FetchedBatch {
    pub(crate) base_offset: u64,
    pub(crate) broker_time_ms: u64,
    /// Rises where the log can have lost records.
    pub(crate) recoveries: u64,
    pub(crate) batch: BatchView,
    pub(crate) held: Arc<HeldCredit>,
}

impl FetchedBatch {
    /// The offset behind the last record.
    pub(crate) fn end(&self) -> u64 {
        let records = u64::from(self.batch.header().record_count);
        self.base_offset.saturating_add(records)
    }
}

/// What became of a fetched batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Inserted {
    Queued,
    /// It is known already, or not wanted any more.
    Dropped,
    /// Records before it are missing. The partition has to be fetched again from [`FetchPlan::offset`].
    Gap,
}

/// What has to be fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FetchPlan {
    pub(crate) generation: u64,
    /// `u64::MAX` if the start or the end is not known yet. The leader refuses it, and names both ends of its
    /// log ([`Partition::out_of_range`]).
    pub(crate) offset: u64,
    /// Only the leader knows whether the offset exists.
    pub(crate) needs_leader: bool,
    /// The next record does not decode. It may be another one after a while.
    pub(crate) is_undecodable: bool,
    /// No records are wanted, only the check of the history.
    pub(crate) only_checks: bool,
}

/// What the stream takes out of the queue.
#[derive(Debug)]
pub(crate) enum Taken {
    Batch(WantedBatch),
    /// Reading continues at `to`, because the offset `from` does not exist.
    Reset {
        from: u64,
        to: u64,
    },
    /// The partition is read up to its end.
    Ended,
}

/// A batch, and which of its records the program gets.
#[derive(Debug)]
pub(crate) struct WantedBatch {
    pub(crate) fetched: FetchedBatch,
    pub(crate) generation: u64,
    pub(crate) wanted: Range<u64>,
    /// Records that were finished before the last restart. They are passed.
    pub(crate) finished: Vec<Range<u64>>,
}

/// Whether the program gets records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Permission {
    Granted,
    /// The partition is paused. The batch goes back to the queue.
    Later,
    /// A seek or a revocation has made the batch obsolete.
    Never,
}

/// A record that the program has returned without finishing it.
#[derive(Debug)]
pub(crate) struct ReturnedRecord {
    pub(crate) record: ConsumedRecord,
    pub(crate) generation: u64,
    pub(crate) held: Arc<HeldCredit>,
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

    // Fetching.

    /// What has to be fetched now, if anything.
    pub(crate) fn fetch_plan(&self) -> Option<FetchPlan> {
        let is_fetched = self.end.is_some_and(|end| self.fetched >= end);
        if self.rests() || self.revoked.is_some() || (self.start.is_none() && is_fetched) {
            return None;
        }
        let (offset, needs_leader) = match self.start {
            Some(Position::Time(_) | Position::Timestamp(_)) => return None,
            _ if self.awaits_end() || self.lost_claim.is_some() => return None,
            _ if self.needs_bounds() => (u64::MAX, true),
            Some(_) if self.order.wait.is_some() => (u64::MAX, true),
            None if self.order.wait.is_some() => return None,
            Some(_) => (0, false),
            // A follower's end can be behind that of an earlier leader.
            None => (self.fetched, !self.exists || self.is_watched),
        };
        Some(FetchPlan {
            generation: self.generation,
            offset,
            needs_leader,
            is_undecodable: self.is_undecodable,
            only_checks: false,
        })
    }

    fn needs_bounds(&self) -> bool {
        matches!(self.start, Some(Position::End | Position::Tail(_)))
            || self.doubts_end
            || self.is_watched && self.start == Some(Position::Start)
            || self
                .until
                .is_some_and(|until| !matches!(until, Position::Time(_) | Position::Timestamp(_)))
    }

    /// Whether reading ends at a timestamp whose offset is not known yet.
    fn awaits_end(&self) -> bool {
        matches!(self.until, Some(Position::Timestamp(_)))
    }

    /// The time whose offset a leader has to look up, because reading begins or ends there.
    pub(crate) fn time_to_look_up(&self) -> Option<Position> {
        let (start, until) = (self.start, self.until);
        [start, until].into_iter().find_map(|place| match place {
            Some(Position::Time(_) | Position::Timestamp(_)) if self.revoked.is_none() => place,
            _ => None,
        })
    }

    /// Whether reading ends at the present end, so that a start in the future is not waited for.
    pub(crate) fn ends_now(&self) -> bool {
        self.until == Some(Position::End)
    }

    /// The leader's answer to [`Self::time_to_look_up`], given once a broker time has passed or if reading [ends now](Self::ends_now).
    /// The offset is the first one of
    /// that time or later, or the high watermark if there is none yet.
    pub(crate) fn found_time(&mut self, time: Position, offset: u64, high_watermark: u64) {
        self.saw(high_watermark);
        let place = Some(time);
        if self.start == place {
            self.begin_at(offset);
            // A later end would include records from before a start in the future.
            if self.ends_now() {
                (self.until, self.end) = (None, Some(high_watermark));
            }
        }
        if self.until == place {
            self.until = None;
            self.end = Some(offset);
        }
    }

    fn begin_at(&mut self, offset: u64) {
        if self.start.take().is_some() && !self.covers(offset) {
            self.check = Check::Required;
        }
        self.position = offset;
        self.fetched = offset;
        self.exists = true;
    }

    /// A broker serves the partition from the planned offset on.
    pub(crate) fn subscribed(&mut self, generation: u64, high_watermark: u64) {
        if generation != self.generation {
            return;
        }
        if self.start == Some(Position::Start) && !self.needs_bounds() {
            self.begin_at(0);
        }
        self.saw(high_watermark);
    }

    /// The leader has confirmed the ends of its log, and the planned offset is outside of them. Reading continues at
    /// the nearest offset. Gives the one that does not exist, if the program wanted it.
    pub(crate) fn out_of_range(
        &mut self,
        generation: u64,
        log_start: u64,
        high_watermark: u64,
    ) -> Option<u64> {
        if generation != self.generation {
            return None;
        }
        self.high_watermark = Some(high_watermark);
        self.doubts_end = false;
        if self.relative_until.is_some() {
            self.end = self.end.min(Some(high_watermark));
        }
        let resolve = |place| match place {
            Position::Start => Some(log_start),
            Position::End => Some(high_watermark),
            Position::Tail(records) => Some(high_watermark.saturating_sub(records).max(log_start)),
            Position::Offset(offset) => Some(offset),
            Position::Time(_) | Position::Timestamp(_) => None,
        };
        if let Some(end) = self.until.and_then(resolve) {
            self.until = None;
            self.end = Some(end);
        }
        if let Some(start) = self.start.and_then(resolve) {
            self.begin_at(start);
        }
        if self.start.is_some() {
            return None;
        }
        let missing = self.missing_offset(generation, log_start, high_watermark);
        if self.fetched > high_watermark {
            // Without a fingerprint, or from a broker that ignores it, this is all that is known about the loss.
            self.rewind(high_watermark);
            self.finished.clear();
            self.seen.take_if(|it| it.offset >= high_watermark);
            if self.writer().is_some() {
                self.renew_writer();
            }
        }
        self.exists = true;
        self.check = match self.covers(self.fetched.max(log_start)) {
            true => Check::Done,
            false => Check::Required,
        };
        let from = missing?;
        // S27: only a shorter log lowers a commit. After a seek back, deleted records can end below it too.
        if self.committed.max(Some(from)) > Some(high_watermark) {
            self.replace_commit();
        }
        self.fetched = self.fetched.max(log_start);
        self.queue.push_back(Queued::Reset {
            from,
            to: self.fetched,
        });
        missing
    }

    /// Continues behind offsets that exist nowhere. False if they are not the next ones to fetch any more.
    pub(crate) fn pass_missing(&mut self, generation: u64, missing: Range<u64>) -> bool {
        let (from, to) = (missing.start, missing.end);
        let is_next = generation == self.generation && self.fetched == from;
        if is_next {
            self.fetched = to;
            self.queue.push_back(Queued::Reset { from, to });
        }
        is_next
    }

    /// The offset that the program wants, if a log with these bounds does not have it.
    pub(crate) fn missing_offset(
        &self,
        generation: u64,
        log_start: u64,
        high_watermark: u64,
    ) -> Option<u64> {
        let is_outside = self.fetched < log_start || self.position > high_watermark;
        (generation == self.generation && self.start.is_none() && is_outside)
            .then_some(self.fetched)
    }

    /// The partition has at least so many records.
    pub(crate) fn saw(&mut self, high_watermark: u64) {
        self.high_watermark = self.high_watermark.max(Some(high_watermark));
        // A leader also accepts an offset that is written and not committed yet.
        self.exists |= self.start.is_none() && self.position <= high_watermark;
    }

    /// Queues a batch if it continues what is fetched.
    pub(crate) fn insert(&mut self, generation: u64, batch: FetchedBatch) -> Inserted {
        if generation != self.generation || self.fetch_plan().is_none() {
            return Inserted::Dropped;
        }
        if let Some(Position::Time(time)) = self.until
            && i64::try_from(batch.broker_time_ms).is_ok_and(|at| at >= unix_ms_of(time))
        {
            self.until = None;
            self.end = Some(batch.base_offset);
            return Inserted::Dropped;
        }
        let end = batch.end();
        if end <= self.fetched {
            return Inserted::Dropped;
        }
        if batch.base_offset > self.fetched {
            return Inserted::Gap;
        }
        self.exists = true;
        self.is_undecodable = false;
        self.reported_failure = false;
        let crc = batch.batch.header().crc;
        self.see(Fingerprint::new(end - 1, batch.broker_time_ms, Some(crc)));
        let first = std::mem::replace(&mut self.fetched, end);
        self.queue.push_back(Queued::Batch(first, batch));
        Inserted::Queued
    }

    /// The partition cannot be read at present. True if the program has to be told.
    pub(crate) fn fail(&mut self) -> bool {
        !std::mem::replace(&mut self.reported_failure, true)
    }

    /// Whether it is known where reading begins and ends, or why that is not known yet.
    pub(crate) fn is_located(&self) -> bool {
        // S38: an offset alone does not say which records are written from now on.
        if self.awaits_check() && self.seen.is_none() {
            return self.reported_failure;
        }
        let begins_at_time = matches!(self.start, Some(Position::Time(_) | Position::Timestamp(_)));
        self.reported_failure || !self.needs_bounds() && !begins_at_time && !self.awaits_end()
    }

    /// Whether the program has everything that is fetched.
    pub(crate) fn is_drained(&self) -> bool {
        self.queue.is_empty()
    }

    // Delivering.

    /// Whether [`Self::take`] has something for the program.
    pub(crate) fn is_ready(&self) -> bool {
        !self.rests()
            && self.revoked.is_none()
            && self.start.is_none()
            && !self.awaits_writer()
            && (!self.queue.is_empty() && self.order.wait.is_none() || self.is_at_end())
    }

    /// Whether the program has everything up to the end, and has not been told yet.
    pub(crate) fn is_at_end(&self) -> bool {
        !self.reported_end
            && self.end.is_some_and(|end| self.position >= end)
            && !self.awaits_check()
    }

    /// Takes what comes next out of the queue. The batch before it must be delivered.
    pub(crate) fn take(&mut self) -> Option<Taken> {
        while let Some(queued) = self.queue.pop_front() {
            let fetched = match queued {
                Queued::Batch(_, batch) => batch,
                Queued::Reset { from, to } => {
                    self.pass(to);
                    self.revision += 1;
                    return Some(Taken::Reset { from, to });
                }
            };
            let end = self.end.map_or(fetched.end(), |end| end.min(fetched.end()));
            let wanted = self.position.max(fetched.base_offset)..end;
            if wanted.is_empty() {
                continue;
            }
            self.note_recoveries(fetched.recoveries, wanted.start);
            self.finished.retain(|range| range.end > wanted.start);
            let finished = self.finished.iter();
            return Some(Taken::Batch(WantedBatch {
                generation: self.generation,
                finished: finished
                    .take_while(|range| range.start < wanted.end)
                    .cloned()
                    .collect(),
                wanted,
                fetched,
            }));
        }
        if self.is_at_end() {
            self.reported_end = true;
            return Some(Taken::Ended);
        }
        None
    }

    /// The program gets the records of these ranges, and none of the others before `next`. With `since`, they are open
    /// from then on until it has finished them.
    pub(crate) fn deliver(
        &mut self,
        generation: u64,
        ranges: &[Range<u64>],
        next: u64,
        since: Option<Instant>,
    ) -> Permission {
        if generation != self.generation || self.revoked.is_some() {
            return Permission::Never;
        }
        if self.is_paused() {
            return Permission::Later;
        }
        let (before, mut opened) = (self.position, 0);
        if let Some(since) = since {
            for range in ranges {
                opened += range.end - range.start;
                self.add_open(range.clone(), since);
            }
        }
        self.pass(next);
        // A record that is open changes nothing that has to be stored.
        self.revision += u64::from(self.position - before > opened);
        Permission::Granted
    }

    fn add_open(&mut self, range: Range<u64>, since: Instant) {
        if let Some(mut last) = self.open.last_entry()
            && last.get().end == range.start
            && last.get().generation == self.generation
        {
            last.get_mut().end = range.end;
        } else {
            let open = OpenRange {
                end: range.end,
                generation: self.generation,
                since,
            };
            self.open.insert(range.start, open);
        }
    }

    /// Moves the position over records that the program does not get. They do not become open.
    fn pass(&mut self, next: u64) {
        self.position = self.position.max(next);
        self.fetched = self.fetched.max(next);
    }

    /// Returns the rest of a batch to the queue, because the partition was paused. True if the fetcher has to begin
    /// again, because a paused partition keeps only a part of the buffer.
    pub(crate) fn put_back(&mut self, batch: WantedBatch) -> bool {
        if batch.generation != self.generation || self.revoked.is_some() {
            return false;
        }
        let next = Queued::Batch(batch.wanted.start, batch.fetched);
        self.queue.push_front(next);
        self.is_paused() && self.shrink_queue()
    }

    /// A record does not decode. The partition is fetched again from its position.
    pub(crate) fn drop_queue(&mut self, generation: u64) {
        if generation == self.generation {
            self.queue.clear();
            self.fetched = self.position;
            self.is_undecodable = true;
        }
    }

    // What the program does with its records.

    /// The program has finished these records, which it received in this generation. Gives how many of them were still
    /// open.
    pub(crate) fn finish(&mut self, generation: u64, range: Range<u64>) -> u64 {
        let (mut finished, mut above) = (0, range.end);
        while let Some((&start, &open)) = self.open.range(..above).next_back()
            && open.end > range.start
        {
            above = start;
            if open.generation != generation {
                continue;
            }
            self.open.remove(&start);
            if start < range.start {
                let end = range.start;
                self.open.insert(start, OpenRange { end, ..open });
            }
            if open.end > range.end {
                self.open.insert(range.end, open);
            }
            finished += open.end.min(range.end) - start.max(range.start);
        }
        self.revision += u64::from(finished > 0);
        finished
    }

    /// Whether the program still has to finish a record that it received in this generation. If not, a seek makes it
    /// come again.
    pub(crate) fn is_open(&self, generation: u64, offset: u64) -> bool {
        let range = self.open.range(..=offset).next_back();
        range.is_some_and(|(_, open)| open.end > offset && open.generation == generation)
    }

    /// Takes a record back, which stays open. False if a seek makes it come again anyway.
    pub(crate) fn give_back(&mut self, returned: ReturnedRecord) -> bool {
        let offset = returned.record.offset;
        let is_open = self.is_open(returned.generation, offset);
        if is_open {
            self.returned.insert(offset, returned);
        }
        is_open
    }

    /// Delivers a returned record again.
    pub(crate) fn take_returned(&mut self, offset: u64) -> Option<ReturnedRecord> {
        let mut returned = self.returned.remove(&offset)?;
        returned.record.attempt = returned.record.attempt.saturating_add(1);
        Some(returned)
    }

    pub(crate) fn is_returned(&self, offset: u64) -> bool {
        self.returned.contains_key(&offset)
    }

    pub(crate) fn has_returned(&self) -> bool {
        !self.returned.is_empty()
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
