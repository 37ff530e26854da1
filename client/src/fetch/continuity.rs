//! Proves that each subscription continues the log that was read before it (S37).
//!
//! A log that has lost records, in a forced recovery or as a recreated partition, uses their offsets again. Neither the metadata
//! nor the leader says so. A subscription therefore begins one record early, and its first batch has to be the last one read.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::warn;

use super::fetcher::Fetcher;
use crate::error::{Code, Error, OffsetBounds};
use crate::partitions::{AssignmentId, FetchedBatch};
use crate::trace;

/// The last batch that was read of a partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tail {
    /// The offset after it.
    pub(crate) end: u64,
    time_ms: u64,
    /// Broker times stand still after a clock was ahead. Records and snapshots do not have the checksum, though.
    crc: Option<u32>,
    /// The log was known to begin at `end`, so there is nothing to compare as long as it does.
    is_deleted: bool,
}

impl Tail {
    pub(crate) fn new(end: u64, time_ms: u64) -> Self {
        Self {
            end,
            time_ms,
            crc: None,
            is_deleted: false,
        }
    }

    pub(crate) fn with_log_start(self, log_start: u64) -> Self {
        Self {
            is_deleted: log_start == self.end,
            ..self
        }
    }

    pub(super) fn of(fetched: &FetchedBatch) -> Self {
        Self {
            crc: Some(fetched.batch.header().crc),
            ..Self::new(fetched.end(), fetched.broker_time_ms)
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Check {
    Due,
    /// It holds until the subscription ends.
    Passed,
}

/// The tails of the partitions of one topic, shared by a fetcher and the owner of its consumer. The consumer must not seek.
#[derive(Debug, Default)]
pub(crate) struct Continuity {
    tails: Mutex<BTreeMap<u32, (Tail, Check)>>,
    /// Notified when a check passes.
    passed: Arc<Notify>,
}

impl Continuity {
    /// For a consumer that replaces this one, and begins after these tails.
    pub(crate) fn resume(
        &self,
        tails: impl Iterator<Item = (u32, Tail)>,
        passed: Arc<Notify>,
    ) -> Self {
        let fetched = self.tails.lock();
        let tails = tails
            .filter(|(_, it)| it.end > 0)
            .map(|(partition, mut tail)| {
                let same = fetched
                    .get(&partition)
                    .filter(|(it, _)| (it.end, it.time_ms) == (tail.end, tail.time_ms));
                tail.crc = same.and_then(|(it, _)| it.crc);
                (partition, (tail, Check::Due))
            });
        Self {
            tails: Mutex::new(tails.collect()),
            passed,
        }
    }

    /// The partition is read anew, so [`Self::resume`] must not keep its checksum.
    pub(crate) fn forget(&self, partition: u32) {
        if let Some((tail, _)) = self.tails.lock().get_mut(&partition) {
            tail.crc = None;
        }
    }

    /// Whether the logs that are subscribed now have everything that was read.
    pub(crate) fn is_proven(&self) -> bool {
        self.tails
            .lock()
            .values()
            .all(|(_, check)| *check == Check::Passed)
    }
}

impl Fetcher {
    fn continuity(&self, id: AssignmentId) -> Option<(&Continuity, u32)> {
        Some((
            self.config.continuity.as_deref()?,
            self.sources.get(&id)?.partition(),
        ))
    }

    /// The batch with which the partition's subscription has to begin, until it has.
    pub(super) fn tail_to_check(&self, id: AssignmentId) -> Option<Tail> {
        let (continuity, partition) = self.continuity(id)?;
        let (tail, check) = *continuity.tails.lock().get(&partition)?;
        (check == Check::Due).then_some(tail)
    }

    pub(super) fn require_check(&self, id: AssignmentId) {
        if let Some((continuity, partition)) = self.continuity(id)
            && let Some((_, check)) = continuity.tails.lock().get_mut(&partition)
        {
            *check = Check::Due;
        }
    }

    pub(super) fn set_tail(&self, id: AssignmentId, tail: Tail) {
        if let Some((continuity, partition)) = self.continuity(id) {
            let before = continuity
                .tails
                .lock()
                .insert(partition, (tail, Check::Passed));
            if matches!(before, Some((_, Check::Due))) {
                continuity.passed.notify_waiters();
            }
        }
    }

    /// Returns false, and stops the consumer, if this batch had to be the tail and is another one.
    pub(super) fn check_tail(&mut self, id: AssignmentId, found: Tail) -> bool {
        let Some(tail) = self.tail_to_check(id) else {
            return true;
        };
        if found.time_ms != tail.time_ms || (tail.crc.is_some() && found.crc != tail.crc) {
            self.on_tail_lost(id, tail);
            return false;
        }
        self.set_tail(
            id,
            Tail {
                crc: found.crc,
                ..tail
            },
        );
        if let Some(source) = self.sources.get_mut(&id) {
            source.backoff.reset();
        }
        true
    }

    pub(super) fn on_tail_out_of_range(
        &mut self,
        id: AssignmentId,
        tail: Tail,
        bounds: OffsetBounds,
    ) {
        if bounds.high_watermark < tail.end {
            self.on_tail_lost(id, tail);
        } else if tail.is_deleted && bounds.log_start_offset == tail.end {
            self.leave(id);
            self.set_tail(id, tail);
            self.start(id);
        } else {
            self.stop_at_tail(id, "the last record that was read has been deleted");
        }
    }

    pub(super) fn on_tail_lost(&mut self, id: AssignmentId, tail: Tail) {
        let problem = "the log has lost records that were read";
        if let Some(source) = self.sources.get(&id) {
            warn!(target: trace::TABLE, topic = &*source.topic.name, partition = source.partition(), position = tail.end, "{problem}: the partition is loaded again");
        }
        self.stop_at_tail(id, problem);
    }

    fn stop_at_tail(&mut self, id: AssignmentId, problem: &'static str) {
        self.leave(id);
        if let Some(source) = self.sources.get(&id) {
            let error = Error::new(Code::OffsetOutOfRange, problem);
            self.partitions
                .stop_reading(error.at(&source.topic.name, source.partition()));
        }
    }
}
