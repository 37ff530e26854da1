//! Keeps copied batches in order, and apart from all others (S39).
//!
//! The worker holds the lock of [`CopyFence`] from the check of a batch to its proposal. So the log has only copied batches between
//! the commands that begin and end a copy, and none outside.

use qute_raft::Refused;

use super::in_flight::Decision;
use super::{AppendWorker, Condition};
use crate::records::error::Error;
use crate::records::machine::{CopyState, RecordsState};

/// The clocks of two healthy clusters can be so far apart.
const AHEAD_MAX_MS: u64 = 10_000;

/// A term, and the state that a command of that term is about to end. It is not replicated.
#[derive(Debug, Default)]
pub(crate) struct CopyFence(Option<(u64, CopyState)>);

impl CopyFence {
    /// If the partition is in this state, refuses all batches until that or the term is over, and returns `true`.
    pub(crate) fn close(&mut self, term: u64, state: CopyState, records: &RecordsState) -> bool {
        let is_current = records.copy_state() == state;
        if is_current && self.0.is_none_or(|(known, _)| known <= term) {
            self.0 = Some((term, state));
        }
        is_current
    }

    /// Whether ordinary batches are refused.
    pub(crate) fn is_copying(&self, applied: CopyState, term: u64) -> bool {
        applied == CopyState::Running || self.0 == Some((term, applied))
    }

    /// Whether a batch may be proposed. The commands of earlier terms are `applied` by then, or gone (S11).
    pub(super) fn check(
        &self,
        condition: Option<Condition>,
        applied: CopyState,
        term: u64,
    ) -> Result<(), Error> {
        let takes_copied = applied == CopyState::Running && self.0 != Some((term, applied));
        match condition {
            Some(Condition::Copied { .. }) if takes_copied => Ok(()),
            Some(Condition::Copied { .. }) => Err(Refused::NotReady.into()),
            _ if self.is_copying(applied, term) => Err(Error::Copying),
            _ => Ok(()),
        }
    }
}

/// S19: all later records would inherit a time in the future, and outlive their retention.
pub(super) fn broker_time_ms(condition: Option<Condition>, now_ms: u64) -> u64 {
    match condition {
        Some(Condition::Copied { time_ms, .. }) if time_ms <= now_ms + AHEAD_MAX_MS => time_ms,
        _ => now_ms,
    }
}

impl AppendWorker {
    /// A copied batch waits until the one before it is in the log (S11), but not for its commit.
    pub(super) fn check_copied(&self, offset: u64, time_ms: u64) -> Result<Decision, Error> {
        if !self.proposed.is_empty() {
            return Ok(Decision::Postpone);
        }
        let mut end = self.raft.applied().next_offset.0;
        let mut last_ms = self.records.last_time_ms();
        if let Some(last) = self.in_log.back().map(|it| &it.queued) {
            let Some(Condition::Copied { offset, time_ms }) = last.condition else {
                return Ok(Decision::Postpone);
            };
            // The result of a later batch can have arrived first.
            end = end.max(offset + u64::from(last.batch.records));
            last_ms = last_ms.max(time_ms);
        }
        if offset == end && time_ms >= last_ms {
            Ok(Decision::Propose)
        } else if !self.in_log.is_empty() {
            Ok(Decision::Postpone)
        } else if offset != end {
            Err(Error::Conflict { actual: end })
        } else {
            Err(Error::InvalidCopy(format!(
                "the broker time falls from {last_ms} to {time_ms} at offset {offset}"
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s39_proposed_beginning_holds_other_batches_back_until_it_or_its_term_is_over() {
        let (mut fence, records) = (CopyFence::default(), RecordsState::default());
        assert!(fence.close(2, CopyState::Possible, &records));
        assert!(!fence.close(2, CopyState::Running, &records));
        assert_eq!(
            fence.check(None, CopyState::Possible, 2),
            Err(Error::Copying)
        );
        assert_eq!(fence.check(None, CopyState::Possible, 3), Ok(()));
        assert_eq!(fence.check(None, CopyState::Impossible, 2), Ok(()));
    }
}
