//! What a group has to store, and which acknowledgements it has not stored.
//!
//! An acknowledgement that is not stored is in its partition, in the final commit of a release, or lost with its claim.
//! `commit` and `close` succeed only if none is left in any of the three.

use std::collections::BTreeMap;

use super::partition::Partition;
use super::{AssignmentId, Commit, Partitions};
use crate::error::{Code, Error, Result};

/// The acknowledgements of partitions that the consumer does not have any more.
#[derive(Default)]
pub(super) struct Unstored {
    /// The final commits that the coordinator has not confirmed.
    pub(super) releases: BTreeMap<AssignmentId, Commit>,
    /// The highest assignment id at the time of the last lost claim.
    pub(super) lost_up_to: u64,
    /// Acknowledgements were lost, and the program has not continued under a new assignment since.
    pub(super) has_lost: bool,
    /// Counts losses, so that a waiting commit overlooks none.
    losses: u64,
}

impl Unstored {
    pub(super) fn note_loss(&mut self) {
        self.has_lost = true;
        self.losses += 1;
    }
}

impl Error {
    pub(crate) fn commit_fenced() -> Self {
        let cause = "the last commit was not stored, because the member had lost its session or a partition: records come again";
        Self::new(Code::ClaimFenced, cause)
    }
}

impl Partitions {
    /// What a group has to store now. A partition without changes is left out.
    pub(crate) fn commits(&self) -> Vec<Commit> {
        let state = self.state.lock();
        if !state.has_lease() {
            return Vec::new();
        }
        state
            .partitions
            .values()
            .filter_map(Partition::commit)
            .collect()
    }

    /// The group has stored these commits.
    pub(crate) fn committed(&self, commits: &[Commit]) {
        self.update(|state| {
            for commit in commits {
                if let Some(partition) = state.partitions.get_mut(&commit.id) {
                    partition.committed(commit);
                }
            }
        });
    }

    /// Waits until the program wants everything stored that it has acknowledged, without waiting for the interval.
    ///
    /// # Cancel safety
    /// Safe: the wish remains for the next call.
    pub(crate) async fn commit_wanted(&self) {
        self.commit_wanted.notified().await;
    }

    /// The group has stored the final commits of these released partitions.
    pub(crate) fn confirm_releases(&self, ids: &[AssignmentId]) {
        self.update(|state| {
            for id in ids {
                state.unstored.releases.remove(id);
            }
        });
    }

    /// The final commits that may not be stored.
    pub(crate) fn unconfirmed_releases(&self) -> Vec<Commit> {
        self.state
            .lock()
            .unstored
            .releases
            .values()
            .cloned()
            .collect()
    }

    /// Whether the program's latest acknowledgements were lost with their claims.
    pub(crate) fn has_lost_acknowledgements(&self) -> bool {
        self.state.lock().unstored.has_lost
    }

    /// Waits until everything is stored that is acknowledged now.
    ///
    /// # Errors
    /// The consumer has ended, or a claim was lost before its acknowledgements were stored.
    ///
    /// # Cancel safety
    /// Safe: the session stores it nevertheless.
    pub(crate) async fn commit(&self) -> Result<()> {
        let (wanted, had_lost, losses) = {
            let state = self.state.lock();
            let commits = state.partitions.values().filter_map(Partition::commit);
            let wanted: Vec<_> = commits
                .chain(state.unstored.releases.values().cloned())
                .collect();
            (wanted, state.unstored.has_lost, state.unstored.losses)
        };
        self.commit_wanted.notify_one();
        self.wait_for(|state| {
            let is_pending = |commit: &Commit| match state.partitions.get(&commit.id) {
                Some(partition) => partition.lacks(commit),
                None => state.unstored.releases.contains_key(&commit.id),
            };
            if state.has_stopped && !state.has_read_all {
                Some(Err(Error::closed("consumer")))
            } else if wanted.iter().any(is_pending) {
                None
            } else if had_lost || state.unstored.losses > losses {
                Some(Err(Error::commit_fenced()))
            } else {
                Some(Ok(()))
            }
        })
        .await
    }
}
