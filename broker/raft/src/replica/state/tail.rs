//! A leader that has stepped down votes as if it had never written its uncommitted entries (S14).
//!
//! ```text
//!   earlier terms   own term
//!   ==============|=====|- - - - - -|
//!                       ^ required  ^ last
//! ```
//!
//! If its replication is stuck, its log is the longest, and where its vote is needed nobody else could be elected. But only
//! the leader of a term commits entries of that term by counting replicas. So once it has stepped down, it knows that no
//! commit relies on its copy of those that it has not committed. For elections this is the same as a crash before their sync
//! (S8). Entries of earlier leaders are always required: they may be committed.

use crate::types::LogId;

/// The entries at the end of a former leader's log that it has written itself and has not committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UncommittedTail {
    /// The last entry in front of them.
    required: Option<LogId>,
    last: LogId,
}

impl UncommittedTail {
    /// The tail of the replica that has led in the term of `last`. `entry` looks up its log.
    pub(crate) fn find(
        last: LogId,
        committed: Option<LogId>,
        earlier: Option<Self>,
        entry: impl Fn(u64) -> Option<LogId>,
    ) -> Self {
        let mut in_front = (0..=last.index).rev().map_while(entry);
        let found = in_front.find(|id| id.leader_id < last.leader_id || Some(*id) <= committed);
        let required = match earlier {
            // It was elected again with the tail of an earlier term of its own.
            Some(earlier) if Some(earlier.last) == found => earlier.required,
            _ => found.or(Some(last)),
        };
        Self {
            required: required.max(committed),
            last,
        }
    }

    /// What a candidate's last entry counts as. Entries of later leaders are newer than `last`, so they stay required.
    pub(crate) fn counted(self, candidate: Option<LogId>) -> Option<LogId> {
        match candidate >= self.required {
            true => candidate.max(Some(self.last)),
            false => candidate,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;

    /// The tail of a log whose entries have these terms.
    fn tail(terms: &[u64], committed: u64, earlier: Option<UncommittedTail>) -> UncommittedTail {
        let entry = |at| Some(log_id(*terms.get(usize::try_from(at).ok()?)?, at));
        let last = entry(terms.len() as u64 - 1).unwrap();
        UncommittedTail::find(last, entry(committed), earlier, entry)
    }

    #[test]
    fn s14_committed_entries_and_those_of_other_leaders_are_required() {
        let required = |committed| tail(&[1, 1, 2, 2, 2], committed, None).required;
        assert_eq!(required(0), Some(log_id(1, 1)));
        assert_eq!(required(3), Some(log_id(2, 3)));
        assert_eq!(required(4), Some(log_id(2, 4)));
    }

    #[test]
    fn s14_tail_spans_terms_only_if_nothing_was_committed_or_written_by_others_since() {
        let earlier = Some(tail(&[1, 2, 2], 1, None));
        assert_eq!(tail(&[1, 2, 2, 4], 1, earlier).required, Some(log_id(2, 1)));
        assert_eq!(tail(&[1, 2, 2, 4], 2, earlier).required, Some(log_id(2, 2)));
        assert_eq!(
            tail(&[1, 2, 2, 4, 4], 3, earlier).required,
            Some(log_id(4, 3))
        );
        assert_eq!(
            tail(&[1, 2, 2, 3, 4], 1, earlier).required,
            Some(log_id(3, 3))
        );
    }

    #[test]
    fn s14_only_a_candidate_with_all_required_entries_counts_as_complete() {
        let tail = tail(&[1, 2, 2, 2], 1, None);
        assert_eq!(tail.counted(Some(log_id(2, 1))), Some(log_id(2, 3)));
        for unchanged in [None, Some(log_id(1, 9)), Some(log_id(3, 2))] {
            assert_eq!(tail.counted(unchanged), unchanged);
        }
    }
}
