//! What a broker says about the history of a subscription (S38).
//!
//! A consumer reads on unless a leader names a fork. A table needs a [`Proof`] instead, and stops without one (S37):
//!
//! | the record that it has seen last | the table's consumer |
//! | --- | --- |
//! | is in the log | reads on |
//! | is lost, deleted or damaged | stops |
//! | was deleted before the table was loaded, and the log still starts after it | reads on |
//! | is ignored by a broker of an earlier release | fetches it again, and compares it |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use qute_proto::v1::{self, Fingerprint, HistoryCheck};
use tokio::sync::Notify;
use tracing::warn;

use super::fetcher::Fetcher;
use crate::error::{Code, Error, OffsetBounds};
use crate::partitions::{AssignmentId, FetchedBatch};
use crate::trace;

const LOST: &str = "the log has lost records that were read";

/// How far a table has read a partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tail {
    /// `None` at offset 0.
    pub(crate) seen: Option<Fingerprint>,
    /// The log was known to start after that record.
    pub(crate) is_deleted: bool,
}

impl Tail {
    pub(crate) fn end(self) -> u64 {
        self.seen.map_or(0, |it| it.end())
    }
}

/// Which partitions of one topic are known to continue what was read. Its consumer must not seek.
#[derive(Debug, Default)]
pub(crate) struct Proof {
    starts: BTreeMap<u32, Tail>,
    unproven: Mutex<BTreeSet<u32>>,
    /// Notified when a partition is proven.
    changed: Arc<Notify>,
}

impl Proof {
    pub(crate) fn new(mut starts: BTreeMap<u32, Tail>, changed: Arc<Notify>) -> Self {
        starts.retain(|_, it| it.seen.is_some());
        Self {
            unproven: Mutex::new(starts.keys().copied().collect()),
            starts,
            changed,
        }
    }

    pub(crate) fn start_of(&self, partition: u32) -> Option<Fingerprint> {
        self.starts.get(&partition)?.seen
    }

    /// Whether the logs that are subscribed now have everything that was read.
    pub(crate) fn is_complete(&self) -> bool {
        self.unproven.lock().is_empty()
    }
}

impl Fetcher {
    pub(super) fn on_fork(&mut self, id: AssignmentId, fork: v1::Fork) {
        let bounds = OffsetBounds::from_wire(fork.bounds.unwrap_or_default());
        if self.unproven(id).is_some() && !self.starts_as_loaded(id, bounds.log_start_offset) {
            return self.stop_unproven(id, true);
        }
        let Some(source) = self.sources.get_mut(&id) else {
            return;
        };
        source.refusals += 1;
        if let Some(reached) = self.partitions.fork(id, source.generation, fork) {
            let message = format!("{LOST}: from offset {} on, it can have others", fork.offset);
            let error = Error::new(Code::OffsetOutOfRange, message)
                .at(&source.topic.name, source.partition())
                .with_offset(reached)
                .with_bounds(Some(bounds));
            if self.config.fails_out_of_range {
                self.leave(id);
                return self.partitions.stop_reading(error);
            }
            warn!(target: trace::FETCH, %error, "a partition has lost records: reading goes back, and can repeat some");
        }
        self.start_after_refusal(id);
    }

    /// Takes what an accepted subscription says about the history. False if the subscription ends with that.
    pub(super) fn on_checked(&mut self, id: AssignmentId, answer: &v1::Subscribed) -> bool {
        if !self.take_proof(id, answer) {
            return false;
        }
        let Some(source) = self.sources.get(&id) else {
            return false;
        };
        self.partitions
            .checked(id, source.generation, answer.previous);
        if source.only_checks {
            self.leave(id);
            return false;
        }
        if !source.is_at_follower() && self.config.proof.is_none() {
            self.partitions.doubt_end(id, answer.high_watermark);
        }
        true
    }

    // Tables.

    fn proof(&self, id: AssignmentId) -> Option<(&Proof, u32)> {
        let proof = self.config.proof.as_deref()?;
        Some((proof, self.sources.get(&id)?.partition()))
    }

    /// The record that the log has yet to show.
    pub(super) fn unproven(&self, id: AssignmentId) -> Option<Fingerprint> {
        let (proof, partition) = self.proof(id)?;
        let is_unproven = proof.unproven.lock().contains(&partition);
        self.partitions.seen(id).filter(|_| is_unproven)
    }

    /// A proof holds until its subscription ends.
    pub(super) fn void_proof(&self, id: AssignmentId) {
        if let Some((proof, partition)) = self.proof(id)
            && self.partitions.seen(id).is_some()
        {
            proof.unproven.lock().insert(partition);
        }
    }

    fn prove(&mut self, id: AssignmentId) {
        if let Some((proof, partition)) = self.proof(id) {
            proof.unproven.lock().remove(&partition);
            proof.changed.notify_waiters();
        }
        if let Some(source) = self.sources.get_mut(&id)
            && source.reread.take().is_some()
        {
            source.backoff.reset();
        }
    }

    /// Whether the table has everything from its snapshot, and the log starts where it did then.
    fn starts_as_loaded(&self, id: AssignmentId, log_start: u64) -> bool {
        let start = self
            .proof(id)
            .and_then(|(it, number)| it.starts.get(&number));
        start.is_some_and(|it| it.is_deleted && it.end() == log_start)
            && self.partitions.seen(id).map(|it| it.end()) == Some(log_start)
    }

    fn take_proof(&mut self, id: AssignmentId, answer: &v1::Subscribed) -> bool {
        let Some(seen) = self.unproven(id) else {
            return true;
        };
        // A fingerprint that matches any record proves nothing.
        let check = match seen == Fingerprint::upper_bound(seen.offset, u64::MAX) {
            true => HistoryCheck::Unverifiable,
            false => answer.history(),
        };
        if check == HistoryCheck::Passed || self.starts_as_loaded(id, answer.log_start_offset) {
            self.prove(id);
            return true;
        }
        // A leader that lacks only that record accepts its offset, and sends nothing.
        let is_lost = !answer.follower && answer.high_watermark < seen.end();
        if is_lost || check == HistoryCheck::Unverifiable {
            self.stop_unproven(id, is_lost);
            return false;
        }
        let source = self.sources.get_mut(&id);
        let is_rereading = source.is_some_and(|it| it.reread.replace(seen).is_some());
        if !is_rereading {
            self.leave(id);
            self.route(id);
        }
        is_rereading
    }

    /// Returns false, and stops the consumer, if this batch was fetched again and is another one.
    pub(super) fn compare_reread(&mut self, id: AssignmentId, batch: &FetchedBatch) -> bool {
        let reread = self.sources.get(&id).and_then(|it| it.reread);
        let Some(seen) = reread.filter(|it| it.offset < batch.end()) else {
            return true;
        };
        let (time_ms, crc) = (batch.broker_time_ms, batch.batch.header().crc);
        let is_same = seen.matches(time_ms, crc);
        if is_same {
            self.partitions
                .see(id, Fingerprint::new(seen.offset, time_ms, Some(crc)));
            self.prove(id);
        } else {
            self.stop_unproven(id, true);
        }
        is_same
    }

    pub(super) fn stop_unproven(&mut self, id: AssignmentId, is_lost: bool) {
        self.leave(id);
        let Some(source) = self.sources.get(&id) else {
            return;
        };
        let (topic, partition) = (&source.topic.name, source.partition());
        let problem = if is_lost {
            warn!(target: trace::TABLE, topic = &**topic, partition, "{LOST}: the partition is loaded again");
            LOST
        } else {
            "the last record that was read has been deleted"
        };
        let error = Error::new(Code::OffsetOutOfRange, problem);
        self.partitions.stop_reading(error.at(topic, partition));
    }
}
