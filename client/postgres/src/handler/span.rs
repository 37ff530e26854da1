//! The account of the records that have had their effect in one partition, and all decisions about it. It does no I/O itself.
//!
//! ```text
//!  offset    0 1 2 3 4 5 6 7 8 9
//!  handled   x x x x . x x . x x       4 is a dead letter, and 7 is still open
//!  spans     [-----]   [-]   | |       two ranges, and two records that the pruner has not joined yet
//! ```
//!
//! Invariants (S42):
//! - A span's records are of one history. So spans are joined only after the log has confirmed the last record of each.
//! - A span has only records that have had their effect, apart from gaps that the group has finished.
//! - Ranges do not overlap. Lost spans can overlap anything, and never change.

#[cfg(test)]
mod tests;

use std::ops::Range;

use qute_client::raw::{Partition, Presence};
use qute_proto::v1::Fingerprint;

use crate::error::Result;

/// Says which records a partition has now.
pub(super) trait Log: Sync {
    /// An answer for each record.
    fn find(&self, records: &[Fingerprint]) -> impl Future<Output = Result<Vec<Presence>>> + Send;
}

impl Log for Partition {
    async fn find(&self, records: &[Fingerprint]) -> Result<Vec<Presence>> {
        Ok(Partition::find(self, records).await?)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// One record, as its transaction has stored it.
    Record,
    /// Records that the pruner has found in the log.
    Range,
    /// The log lacked its last record. Earlier ones can have survived, and a frozen worker can still hold any of them.
    Lost,
}

/// Consecutive records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) kind: Kind,
    pub(super) first_offset: u64,
    pub(super) last: Fingerprint,
    /// Earlier records, in order: one for each power of two of the distance from the last. After a loss, they tell a log that
    /// continues this history from one that only has the same name.
    pub(super) landmarks: Vec<Fingerprint>,
}

/// What the pruner writes in one transaction.
#[derive(Debug, Default)]
pub(super) struct Change {
    pub(super) removed: Vec<Span>,
    pub(super) added: Vec<Span>,
}

impl Span {
    /// Whether the record has had its effect in this span. The record must have been read before the call.
    pub(super) async fn covers(&self, record: Fingerprint, log: &impl Log) -> Result<bool> {
        // S19: times never fall along a log, so a later time proves another history. An earlier one proves nothing.
        if !(self.first_offset..self.last.end()).contains(&record.offset)
            || record.broker_time_ms > self.last.broker_time_ms
        {
            return Ok(false);
        }
        Ok(match log.find(&[record, self.last]).await?[..] {
            [
                Presence::Present | Presence::Purged,
                Presence::Lost { fork },
            ] => record.offset < self.survivors_end(fork, log).await?,
            // The log confirms the span, or the record itself is lost: then its effect could only be a repeated one.
            _ => true,
        })
    }

    /// The offset below which the log still has the span's records. A fork counts only in a log that has one of them.
    async fn survivors_end(&self, fork: u64, log: &impl Log) -> Result<u64> {
        let (mut proven_end, mut fork) = (None, fork);
        for (landmark, presence) in self.landmarks.iter().zip(log.find(&self.landmarks).await?) {
            match presence {
                Presence::Present => proven_end = Some(landmark.end()),
                Presence::Lost { .. } => fork = fork.min(landmark.offset),
                Presence::Purged => {}
            }
        }
        Ok(proven_end.map_or(0, |end| end.max(fork)))
    }

    /// Whether an old span can go, because no worker can get its records any more. A group that still has a commit can be reset
    /// to purged records, if it reads an archive.
    pub(super) async fn is_obsolete(&self, has_commit: bool, log: &impl Log) -> Result<bool> {
        Ok(match log.find(&[self.last]).await?[..] {
            [Presence::Lost { fork }] => self.survivors_end(fork, log).await? == 0,
            [Presence::Purged] => self.kind == Kind::Lost || !has_commit,
            _ => false,
        })
    }

    /// Whether no log can have the last records of both.
    fn contradicts(&self, other: &Self) -> bool {
        let offsets = self.last.offset.cmp(&other.last.offset);
        let times = self.last.broker_time_ms.cmp(&other.last.broker_time_ms);
        times.is_ne() && times != offsets
    }

    /// Takes in a span of the same history that begins no earlier.
    fn absorb(&mut self, mut other: Self) {
        if other.last.offset > self.last.offset {
            std::mem::swap(&mut self.last, &mut other.last);
        }
        let (landmarks, last) = (&mut self.landmarks, self.last.offset);
        landmarks.append(&mut other.landmarks);
        landmarks.push(other.last);
        landmarks.retain(|landmark| landmark.offset < last);
        landmarks.sort_by_key(|landmark| landmark.offset);
        landmarks.dedup_by_key(|landmark| (last - landmark.offset).ilog2());
    }

    fn into_kind(self, kind: Kind) -> Self {
        Self { kind, ..self }
    }
}

/// Whether only finished offsets, if any, lie between two spans. `finished` is in order.
fn are_joinable(lower: &Span, upper: &Span, finished: &[Range<u64>]) -> bool {
    let gap = lower.last.end()..upper.first_offset;
    let candidate = finished.get(finished.partition_point(|offsets| offsets.end < gap.end));
    gap.is_empty() || candidate.is_some_and(|offsets| offsets.start <= gap.start)
}

/// Of consecutive ranges, those beside a gap that can be closed.
pub(super) fn beside_finished_gaps(ranges: &[Span], finished: &[Range<u64>]) -> Vec<Span> {
    let pairs = ranges.windows(2);
    let pairs = pairs.filter(|pair| are_joinable(&pair[0], &pair[1], finished));
    let mut beside = Vec::from_iter(pairs.flatten().cloned());
    beside.dedup();
    beside
}

/// Joins spans into ranges, also across `finished` offsets, and sets lost ones aside. With each record, `spans` must have the
/// ranges that touch it.
pub(super) async fn join(
    mut spans: Vec<Span>,
    finished: &[Range<u64>],
    log: &impl Log,
) -> Result<Change> {
    spans.sort_by_key(|span| span.first_offset);
    let found = log
        .find(&Vec::from_iter(spans.iter().map(|span| span.last)))
        .await?;
    let (mut ranges, mut added) = (Vec::<Span>::new(), Vec::new());
    for (span, presence) in spans.iter().cloned().zip(found) {
        if matches!(presence, Presence::Lost { .. }) {
            added.push(span.into_kind(Kind::Lost));
            continue;
        }
        match ranges.last_mut() {
            Some(range) if are_joinable(range, &span, finished) => {
                // Only purged records, which the log cannot confirm, can contradict others.
                if !range.contradicts(&span) {
                    range.absorb(span);
                } else if presence == Presence::Purged {
                    added.push(span.into_kind(Kind::Lost));
                } else {
                    let purged = std::mem::replace(range, span.into_kind(Kind::Range));
                    added.push(purged.into_kind(Kind::Lost));
                }
            }
            _ => ranges.push(span.into_kind(Kind::Range)),
        }
    }
    // Both are in the order of their first offsets.
    let is_unchanged = |span: &Span, others: &[Span]| {
        let from = others.partition_point(|other| other.first_offset < span.first_offset);
        let same_start = |other: &&Span| other.first_offset == span.first_offset;
        others[from..]
            .iter()
            .take_while(same_start)
            .any(|other| other == span)
    };
    added.extend(
        ranges
            .iter()
            .filter(|range| !is_unchanged(range, &spans))
            .cloned(),
    );
    spans.retain(|span| !is_unchanged(span, &ranges));
    Ok(Change {
        removed: spans,
        added,
    })
}
