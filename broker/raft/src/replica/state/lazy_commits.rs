//! Whether a follower needs to know at once what is committed. Pure.
//!
//! Only readers of the follower wait for the commit of a batch. Without them, the follower applies batches in rounds, and tells its
//! leader that an append which has only a commit may wait (`network/commit_delay.rs`). Blank entries, memberships and commands
//! never wait (S18, S30). Neither do many bytes, which could leave the tail cache before they are applied.

use std::time::Duration;

use qute_env::Threshold;
use qute_log::EntryKind;
use tokio::time::Instant;

use crate::types::{Entry, LogId};

/// While entries arrive, the follower takes the commit from an append this often.
const APPLY_INTERVAL: Threshold<Duration> = Threshold::new(
    "raft.lazy_apply_interval",
    Duration::from_millis(250),
    &[Duration::from_millis(5)],
);
/// Payload bytes that may wait to be applied.
const WAITING_BYTES_MAX: Threshold<usize> =
    Threshold::new("raft.lazy_apply_bytes_max", 64 << 10, &[1 << 10]);
/// A reader counts for so long after it has read or waited.
const READER_TIMEOUT: Duration = Duration::from_secs(10);

/// What a follower does with the commit of one append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CommitPace {
    /// The append is handled as if it had no commit.
    pub(crate) is_skipped: bool,
    /// The next commit may come late.
    pub(crate) may_wait: bool,
}

pub(crate) struct LazyCommits {
    /// Commits do not wait until the entries below this index are applied.
    urgent_end: u64,
    /// When the last commit was taken, and the payload bytes that have arrived since.
    taken_at: Option<Instant>,
    bytes: usize,
    read_at: Option<Instant>,
}

impl LazyCommits {
    /// For a log that ends in front of `next_index`, with entries of any kind.
    pub(crate) fn new(next_index: u64) -> Self {
        Self {
            urgent_end: next_index,
            taken_at: None,
            bytes: 0,
            read_at: None,
        }
    }

    /// Returns whether there has been no reader.
    pub(crate) fn note_reader(&mut self, now: Instant) -> bool {
        let is_first = !self.has_readers(now);
        self.read_at = Some(now);
        is_first
    }

    fn has_readers(&self, now: Instant) -> bool {
        self.read_at.is_some_and(|at| now < at + READER_TIMEOUT)
    }

    /// `applied_end` is one past the index of the last applied entry.
    pub(crate) fn on_append(
        &mut self,
        entries: &[Entry],
        commit: Option<LogId>,
        applied_end: u64,
        now: Instant,
    ) -> CommitPace {
        for Entry(entry) in entries {
            self.bytes += entry.payload.len();
            if entry.kind != EntryKind::Batch || self.bytes > WAITING_BYTES_MAX.get() {
                self.urgent_end = self.urgent_end.max(entry.index + 1);
            }
        }
        let may_wait = applied_end >= self.urgent_end && !self.has_readers(now);
        // The leader tells the commit again only if it rises, and it does for an entry that is not committed yet.
        let is_told_again = entries
            .last()
            .is_some_and(|last| commit.is_none_or(|it| it.index < last.0.index));
        let is_recent = self
            .taken_at
            .is_some_and(|at| now < at + APPLY_INTERVAL.get());
        let is_skipped = may_wait && is_told_again && is_recent;
        if !is_skipped {
            (self.taken_at, self.bytes) = (Some(now), 0);
        }
        CommitPace {
            is_skipped,
            may_wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use qute_log::LogEntry;

    use super::*;
    use crate::types::log_id;

    const MS: Duration = Duration::from_millis(1);

    fn batch(index: u64, bytes: usize) -> [Entry; 1] {
        let entry = LogEntry::batch(vec![0; bytes].into(), 1, 0);
        [Entry(LogEntry { index, ..entry })]
    }

    /// An append of this entry with the commit of the one before it. Returns whether that is skipped, and whether the next may wait.
    fn append(
        state: &mut LazyCommits,
        entry: [Entry; 1],
        applied: u64,
        now: Instant,
    ) -> (bool, bool) {
        let commit = Some(log_id(1, entry[0].0.index - 1));
        let pace = state.on_append(&entry, commit, applied, now);
        (pace.is_skipped, pace.may_wait)
    }

    #[test]
    fn follower_without_readers_takes_a_commit_at_each_interval() {
        let (mut state, start) = (LazyCommits::new(1), Instant::now());
        let taken = (1..=60_u32).filter(|index| {
            let now = start + MS * 10 * *index;
            let (is_skipped, may_wait) = append(&mut state, batch((*index).into(), 100), 1, now);
            assert!(may_wait);
            !is_skipped
        });
        assert_eq!(taken.collect::<Vec<_>>(), [1, 26, 51]);
    }

    #[test]
    fn last_commit_that_the_leader_tells_is_never_skipped() {
        let (mut state, now) = (LazyCommits::new(1), Instant::now());
        append(&mut state, batch(1, 100), 1, now);
        let commit = Some(log_id(1, 2));
        assert!(!state.on_append(&batch(2, 100), commit, 1, now).is_skipped);
        assert!(!state.on_append(&[], commit, 1, now).is_skipped);
    }

    #[test]
    fn commits_do_not_wait_until_a_command_or_many_bytes_or_the_opened_log_are_applied() {
        let now = Instant::now();
        let command = LogEntry::command(vec![0].into(), 0);
        let command = [Entry(LogEntry {
            index: 5,
            ..command
        })];
        for (opened_at, entry) in [(1, command), (1, batch(5, 65 << 10)), (6, batch(5, 1))] {
            let mut state = LazyCommits::new(opened_at);
            assert_eq!(append(&mut state, entry, 4, now), (false, false));
            assert_eq!(append(&mut state, batch(6, 1), 5, now), (false, false));
            assert_eq!(append(&mut state, batch(7, 1), 6, now), (true, true));
        }
    }

    #[test]
    fn commits_do_not_wait_until_the_last_reader_is_gone() {
        let (mut state, now) = (LazyCommits::new(1), Instant::now());
        assert!(state.note_reader(now));
        assert!(!state.note_reader(now + MS));
        let later = now + READER_TIMEOUT;
        assert_eq!(append(&mut state, batch(1, 1), 1, later), (false, false));
        assert_eq!(append(&mut state, batch(2, 1), 1, later + MS), (true, true));
        assert!(state.note_reader(later + MS));
    }
}
