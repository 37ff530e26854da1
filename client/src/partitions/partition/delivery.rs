//! Which records the program gets, and which of them are still open.

use std::ops::Range;
use std::sync::Arc;

use tokio::time::Instant;

use super::{FetchedBatch, OpenRange, Partition, Queued};
use crate::partitions::credit::HeldCredit;
use crate::record::ConsumedRecord;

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

impl Partition {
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
}
