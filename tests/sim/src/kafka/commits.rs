//! Checks that no stale member and no thawed gateway commits, and that no acknowledged commit is lost.
//!
//! The metadata of a commit is its index here, which shows whose commit is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

/// What a member holds after SyncGroup or ConsumerGroupHeartbeat.
#[derive(Clone, Debug)]
pub(super) struct Membership {
    pub(super) member: usize,
    pub(super) epoch: i32,
    /// The epoch is a classic generation, which ends all earlier ones.
    pub(super) has_leader: bool,
    pub(super) partitions: BTreeSet<i32>,
    /// From the request to its answer.
    pub(super) call: Range<Duration>,
}

impl Membership {
    fn supersedes(&self, other: &Self) -> bool {
        let takes_over = self.member != other.member
            && self.call.start > other.call.end
            && !self.partitions.is_disjoint(&other.partitions);
        takes_over || (self.has_leader && self.epoch > other.epoch)
    }
}

#[derive(Debug)]
struct Commit {
    by: Membership,
    offsets: BTreeMap<i32, i64>,
    /// Its membership was superseded before it was sent.
    is_stale: bool,
    sent: Duration,
    acknowledged: Option<Duration>,
}

#[derive(Default)]
pub(super) struct Commits {
    memberships: Vec<Membership>,
    commits: Vec<Commit>,
}

impl Commits {
    pub(super) fn begin(&mut self, membership: Membership) {
        self.memberships.push(membership);
    }

    /// Returns the commit's index, and whether it is stale.
    pub(super) fn send(
        &mut self,
        by: &Membership,
        offsets: &[(i32, i64)],
        now: Duration,
    ) -> (usize, bool) {
        let is_stale = self.memberships.iter().any(|it| it.supersedes(by));
        self.commits.push(Commit {
            by: by.clone(),
            offsets: offsets.iter().copied().collect(),
            is_stale,
            sent: now,
            acknowledged: None,
        });
        (self.commits.len() - 1, is_stale)
    }

    pub(super) fn acknowledge(&mut self, index: usize, now: Duration) -> Result<()> {
        let commit = &mut self.commits[index];
        ensure!(
            !commit.is_stale,
            "the stale commit {index} is acknowledged: {commit:?}"
        );
        commit.acknowledged = Some(now);
        Ok(())
    }

    /// `stored` is the index and the offset in the answer to an OffsetFetch that was sent at `asked`.
    pub(super) fn check_stored(
        &self,
        partition: i32,
        asked: Duration,
        stored: Option<(usize, i64)>,
    ) -> Result<()> {
        let ends_before = |commit: &Commit, time| commit.acknowledged.is_some_and(|it| it < time);
        let is_due = |it: &Commit| it.offsets.contains_key(&partition) && ends_before(it, asked);
        let Some((index, offset)) = stored else {
            ensure!(
                !self.commits.iter().any(is_due),
                "partition {partition} has lost its offset"
            );
            return Ok(());
        };
        let commit = self
            .commits
            .get(index)
            .context("nobody has sent the stored commit")?;
        ensure!(
            commit.offsets.get(&partition) == Some(&offset),
            "partition {partition} has offset {offset} from {commit:?}"
        );
        ensure!(
            !commit.is_stale,
            "the stale commit {index} is stored: {commit:?}"
        );
        // Until it is superseded in a later epoch, a commit without an answer can take effect late, as in Kafka.
        let newer = self.commits.iter().rfind(|it| {
            let is_successor = it.by.epoch > commit.by.epoch && it.by.supersedes(&commit.by);
            is_due(it) && (is_successor || ends_before(commit, it.sent))
        });
        ensure!(
            newer.is_none(),
            "at {asked:?}, partition {partition} has {commit:?} in place of {newer:?}"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_late_and_lost_commits_are_violations() {
        let at = Duration::from_secs;
        let member = |member: usize, epoch, has_leader| Membership {
            member,
            epoch,
            has_leader,
            partitions: [0].into(),
            call: at(member as u64)..at(member as u64),
        };
        for new in [member(0, 2, true), member(2, 1, true), member(2, 2, false)] {
            let (old, mut commits) = (member(0, 1, true), Commits::default());
            let (late, _) = commits.send(&old, &[(0, 5)], at(1));
            commits.begin(new.clone());
            let (stale, _) = commits.send(&old, &[(0, 6)], at(3));
            assert!(commits.acknowledge(stale, at(3)).is_err());
            let (good, _) = commits.send(&new, &[(0, 9)], at(4));
            commits.acknowledge(good, at(5)).unwrap();
            let passes = |second, stored| commits.check_stored(0, at(second), stored).is_ok();
            assert!(passes(4, None) && passes(4, Some((late, 5))) && passes(6, Some((good, 9))));
            assert!(
                !passes(4, Some((stale, 6))) && !passes(6, None) && !passes(6, Some((good, 8)))
            );
            assert_eq!(passes(6, Some((late, 5))), new.epoch == old.epoch);
        }
    }
}
