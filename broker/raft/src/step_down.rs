//! A leader steps down, and then votes as if it had never written its uncommitted entries (S14).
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

use openraft::raft::VoteRequest;

use super::codec::vote;
use super::refused::Refused;
use super::replica::RaftReplica;
use super::types::{LogId, TypeConfig, log_id};

/// The entries at the end of a former leader's log that it has written itself and has not committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UncommittedTail {
    /// The last entry in front of them.
    required: Option<LogId>,
    last: LogId,
}

impl UncommittedTail {
    /// The tail of the replica that has led in the term of `last`. `entry` looks up its log.
    fn find(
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
    fn counted(self, candidate: Option<LogId>) -> Option<LogId> {
        match candidate >= self.required {
            true => candidate.max(Some(self.last)),
            false => candidate,
        }
    }
}

impl RaftReplica {
    /// Ends the leadership of this replica, which has led in `term`. openraft has no call for that, so it votes for
    /// `successor` in the next term. The successor still has to ask for that vote, and its log is compared then.
    pub(super) async fn step_down(&self, term: u64, successor: u64) -> Result<(), Refused> {
        let whole_log = Some(log_id(term, u64::MAX));
        let mut request = VoteRequest::new(vote(term + 1, successor, false), whole_log);
        request.leadership_transfer = true;
        self.raft()
            .vote(request)
            .await
            .map_err(|_| Refused::Stopped)?;
        qute_env::reached("raft.step_down");
        let earlier = *self.inner.uncommitted_tail.lock();
        let tail = self.raft().with_raft_state(move |state| {
            let last = *state.log_ids.last()?;
            let committed = state.local_committed().copied();
            let has_ended = state.vote_ref().leader_id.term > term;
            (has_ended && last.leader_id == term).then(|| {
                UncommittedTail::find(last, committed, earlier, |at| state.log_ids.get(at))
            })
        });
        if let Some(tail) = tail.await.map_err(|_| Refused::Stopped)? {
            *self.inner.uncommitted_tail.lock() = Some(tail);
        }
        Ok(())
    }

    /// Lets a candidate pass that lacks nothing but the uncommitted tail.
    pub(super) fn waive_tail(
        &self,
        mut request: VoteRequest<TypeConfig>,
    ) -> VoteRequest<TypeConfig> {
        if let Some(tail) = *self.inner.uncommitted_tail.lock() {
            request.last_log_id = tail.counted(request.last_log_id);
        }
        request
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
