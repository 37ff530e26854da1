//! Tells Raft of a leader's own fsync together with the first answer of a follower.
//!
//! The leader's fsync usually ends first, and commits nothing while no follower has the entries. Reporting it at once would wake
//! the runtime and run Raft in vain. To Raft, a report that is held is only a slower fsync.
//!
//! Nothing is held unless another voter has answered for the last entry that is no batch. So a single voter, a new leader and a
//! change of members never wait. The election driver releases what is held for followers that do not answer.

use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use qute_log::{EntryKind, LogEntry};

use crate::types::TypeConfig;

/// The reports of one replica.
#[derive(Default)]
pub(crate) struct LeaderSyncs(Mutex<State>);

#[derive(Default)]
struct State {
    /// The newest report, which covers the older ones.
    held: Option<IOFlushed<TypeConfig>>,
    /// One past the last entry that was no batch of this leader.
    barrier: u64,
    has_other_voter: bool,
    /// One past the last entry that any follower has answered for.
    answered_end: u64,
}

impl LeaderSyncs {
    /// Called with all entries, before they are appended. Returns the first index if their report may be held.
    pub(super) fn on_append(&self, entries: &[LogEntry]) -> Option<u64> {
        // Entries of another leader have their checksum already.
        let is_own_batch = |entry: &LogEntry| entry.kind == EntryKind::Batch && entry.checksum == 0;
        if entries.iter().all(is_own_batch) {
            return entries.first().map(|first| first.index);
        }
        let mut state = self.0.lock();
        (state.barrier, state.has_other_voter) = (entries.last()?.index + 1, false);
        None
    }

    /// The entries from `first_index` on are synced.
    pub(super) fn on_synced(&self, first_index: u64, report: IOFlushed<TypeConfig>) {
        let mut state = self.0.lock();
        if state.has_other_voter && state.answered_end <= first_index {
            state.held = Some(report);
            return qute_env::reached("raft.leader_sync_held");
        }
        drop(state);
        report.io_completed(Ok(()));
    }

    /// A follower has answered for the entries below `end`.
    pub(crate) fn on_answer(&self, end: u64, is_voter: impl FnOnce() -> bool) {
        let mut state = self.0.lock();
        state.answered_end = state.answered_end.max(end);
        state.has_other_voter = state.has_other_voter || (end >= state.barrier && is_voter());
        let held = state.held.take();
        drop(state);
        report(held);
    }

    /// Reports what is held, and holds nothing until a voter answers again.
    pub(crate) fn release(&self) {
        let mut state = self.0.lock();
        state.has_other_voter = false;
        let held = state.held.take();
        drop(state);
        report(held);
    }
}

fn report(held: Option<IOFlushed<TypeConfig>>) {
    if let Some(report) = held {
        report.io_completed(Ok(()));
    }
}

#[cfg(test)]
mod tests {
    use openraft::type_config::TypeConfigExt as _;

    use super::*;

    fn entry(index: u64, kind: EntryKind) -> [LogEntry; 1] {
        let batch = LogEntry::batch(vec![0].into(), 1, 0);
        [LogEntry {
            index,
            kind,
            ..batch
        }]
    }

    /// Appends and syncs a batch. Returns what tells whether Raft has got its report.
    fn sync(syncs: &LeaderSyncs, index: u64) -> impl FnMut() -> bool + use<> {
        let (sender, mut receiver) = TypeConfig::oneshot();
        let first = syncs.on_append(&entry(index, EntryKind::Batch)).unwrap();
        syncs.on_synced(first, IOFlushed::signal(sender));
        move || receiver.try_recv().is_ok()
    }

    #[test]
    fn report_waits_for_the_first_answer_and_not_after_it() {
        let syncs = LeaderSyncs::default();
        syncs.on_answer(1, || true);
        let mut is_reported = sync(&syncs, 1);
        assert!(!is_reported());
        syncs.on_answer(3, || true);
        assert!(is_reported());
        assert!(sync(&syncs, 2)(), "the follower was quicker");
        let mut is_reported = sync(&syncs, 3);
        assert!(!is_reported());
        syncs.release();
        assert!(is_reported());
        assert!(sync(&syncs, 4)(), "the voter may have left");
    }

    #[test]
    fn leader_that_may_be_the_only_voter_holds_nothing() {
        let syncs = LeaderSyncs::default();
        syncs.on_answer(5, || true);
        assert_eq!(syncs.on_append(&entry(5, EntryKind::Membership)), None);
        syncs.on_answer(5, || true);
        assert!(
            sync(&syncs, 6)(),
            "the answer is from before the membership"
        );
        syncs.on_answer(7, || false);
        assert!(sync(&syncs, 7)(), "a learner has answered");
    }

    #[test]
    fn follower_holds_nothing() {
        let mut of_leader = entry(1, EntryKind::Batch);
        of_leader[0].checksum = 7;
        assert_eq!(LeaderSyncs::default().on_append(&of_leader), None);
    }
}
