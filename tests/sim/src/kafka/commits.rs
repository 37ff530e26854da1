//! Checks that no stale member and no thawed gateway commits, and that no acknowledged commit is lost.
//!
//! Generations begin anew at each gateway, so the group's leaders number their assignments instead. The metadata of a commit is
//! its index here, which shows whose commit is stored.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Context as _, Result, ensure};
use tokio::time::Instant;

/// What a member holds after SyncGroup.
#[derive(Clone, Debug)]
pub(super) struct Membership {
    /// The number of its assignment.
    pub(super) round: u64,
    pub(super) member: String,
    pub(super) instance: Option<String>,
    /// From its JoinGroup request to the answer.
    pub(super) joining: Range<Instant>,
}

impl Membership {
    fn supersedes(&self, other: &Self) -> bool {
        // A static member takes over its predecessor's assignment without a rebalance.
        let replaces = self.instance.is_some()
            && self.instance == other.instance
            && self.member != other.member
            && self.joining.start > other.joining.end;
        self.round > other.round || replaces
    }
}

#[derive(Debug)]
struct Commit {
    round: u64,
    offsets: BTreeMap<i32, i64>,
    /// Its membership was superseded before it was sent.
    is_stale: bool,
    sent: Instant,
    acknowledged: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Commits {
    rounds: u64,
    memberships: Vec<Membership>,
    commits: Vec<Commit>,
}

impl Commits {
    pub(super) fn next_round(&mut self) -> u64 {
        self.rounds += 1;
        self.rounds
    }

    pub(super) fn begin(&mut self, membership: Membership) {
        self.memberships.push(membership);
    }

    /// Returns the commit's index, and whether it is stale.
    pub(super) fn send(
        &mut self,
        by: &Membership,
        offsets: &[(i32, i64)],
        now: Instant,
    ) -> (usize, bool) {
        let is_stale = self.memberships.iter().any(|it| it.supersedes(by));
        self.commits.push(Commit {
            round: by.round,
            offsets: offsets.iter().copied().collect(),
            is_stale,
            sent: now,
            acknowledged: None,
        });
        (self.commits.len() - 1, is_stale)
    }

    pub(super) fn acknowledge(&mut self, index: usize, now: Instant) -> Result<()> {
        let commit = &mut self.commits[index];
        ensure!(!commit.is_stale, "the stale commit {index} is acknowledged");
        commit.acknowledged = Some(now);
        Ok(())
    }

    /// `stored` is the index and the offset in the answer to an OffsetFetch that was sent at `asked`.
    pub(super) fn check_stored(
        &self,
        partition: i32,
        asked: Instant,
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
        ensure!(!commit.is_stale, "the stale commit {index} is stored");
        // Within a round, a commit without an answer can take effect late, as in Kafka.
        let newer = self.commits.iter().rposition(|it| {
            is_due(it) && (it.round > commit.round || ends_before(commit, it.sent))
        });
        ensure!(
            newer.is_none(),
            "partition {partition} has commit {index} after {newer:?} was acknowledged"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn stale_late_and_lost_commits_are_violations() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let member = |round, second| Membership {
            round,
            member: format!("m{second}"),
            instance: Some("i".to_owned()),
            joining: at(second)..at(second),
        };
        for new in [member(2, 2), member(1, 2)] {
            let (old, mut commits) = (member(1, 0), Commits::default());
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
            assert_eq!(passes(6, Some((late, 5))), new.round == old.round);
        }
    }
}
