//! Checks both logs of a partition before any of its records is sent, and goes back if one has lost records (S38).
//!
//! The commit is lowered first, then the runs are cut, and then the receipt is replaced. So after a crash in between, the next
//! attempt finds the same loss.

use std::collections::BTreeMap;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use qute_client::group::CommittedOffset;
use qute_client::{Position, TopicPartition};
use qute_proto::ids::TopicId;
use qute_proto::v1::Fingerprint;

use super::attempt::Attempt;
use super::divergence;
use super::errors::{not_checked, of_source};
use super::receipt::{Receipt, last_of, lost_from};
use super::state::positions;
use super::state::runs::{self, Pair, Run};
use crate::error::Error;
use crate::history::{self, Checked};

const PARTITIONS_AT_ONCE: usize = 4;

/// For partitions that were just assigned, with the commits of their topic.
pub(super) async fn run(
    attempt: &Attempt<'_>,
    partitions: &[TopicPartition],
    commits: &[CommittedOffset],
) -> Result<(), Error> {
    let commits = BTreeMap::from_iter(commits.iter().filter_map(|it| {
        let topic = it.partition.topic.as_deref()?;
        Some((TopicPartition::new(topic, it.partition.partition), it))
    }));
    let queries = Vec::from_iter(partitions.iter().map(|place| {
        let seen = commits.get(place).and_then(|it| it.fingerprint());
        (&*place.topic, place.partition, seen)
    }));
    let originals = history::check_all(&attempt.mirroring.source, &queries).await;
    let all = partitions
        .iter()
        .zip(originals)
        .filter_map(|(place, original)| {
            Some(Resuming {
                attempt,
                place,
                id: (
                    attempt.originals.get(&*place.topic)?.topic.id,
                    place.partition,
                ),
                pair: attempt.copies.pair(place)?,
                commit: commits.get(place).copied(),
                original: original.map_err(|error| Error::retriable(of_source(&error).message)),
            })
        });
    stream::iter(all)
        .map(Resuming::run)
        .buffer_unordered(PARTITIONS_AT_ONCE)
        .try_collect()
        .await
}

struct Resuming<'r, 'a> {
    attempt: &'r Attempt<'a>,
    place: &'r TopicPartition,
    id: (TopicId, u32),
    pair: Pair,
    commit: Option<&'r CommittedOffset>,
    /// A partition without a leader holds up the others only if it has to go back.
    original: Result<Checked, Error>,
}

impl Resuming<'_, '_> {
    async fn run(self) -> Result<(), Error> {
        let (mirroring, place) = (self.attempt.mirroring, self.place);
        let (mut runs, repeats, seen) = self.stored_runs().await;
        let (mut receipt, copy) = self.check_copy(&runs, seen).await?;
        let mut lacking = None;
        if let Some(fork) = copy.fork {
            let is_whole = mirroring.options.start == Position::Start;
            let first = receipt.first_lacking(&runs, fork, is_whole);
            mirroring.observer.warn(format_args!(
                "the copy of {place} has lost records from its offset {fork} on, as after a restore; the original is copied \
                 again from offset {first}"
            ));
            runs = Vec::from_iter(runs.iter().filter_map(|it| it.within_copy(0..fork)));
            receipt.first_copy = receipt.first_copy.min(fork);
            receipt.first_original = receipt.first_original.min(first);
            lacking = Some(first);
        }
        let kept = copy.log.start..copy.log.end.min(copy.fork.unwrap_or(u64::MAX));
        let retained = runs::retained(&runs, repeats.into_iter(), &kept);
        let replaced = self.check_original(&runs, &retained).await?;
        if let Some(commit) = self.commit {
            let passed = replaced.filter(|it| *it < commit.offset);
            if let Some(offset) = lacking.into_iter().chain(passed).min() {
                self.rewind(offset.min(commit.offset)).await?;
            }
        }
        if replaced.is_some() || copy.fork.is_some() {
            self.cut(replaced.unwrap_or(u64::MAX), &copy).await?;
        }
        // The consumer can have met another fork meanwhile, which ends the attempt.
        if !self.attempt.stopped.is_cancelled() {
            mirroring.forks.borrow_mut().remove(&self.id);
        }
        receipt.seen = last_of(&copy);
        self.attempt.set_receipt(place, receipt, copy.leader_epoch);
        Ok(())
    }

    /// With their repeats.
    async fn stored_runs(&self) -> (Vec<Run>, Vec<Run>, Option<Fingerprint>) {
        let recorder = self.attempt.recorder;
        if !recorder.is_usable() {
            return (Vec::new(), Vec::new(), None);
        }
        let map = recorder.runs.lock().await;
        (
            runs::of_pair(&map.entries, &self.pair),
            runs::repeats_of_pair(&map.entries, &self.pair).collect(),
            runs::seen(&map.entries, &self.pair),
        )
    }

    /// The fork of the copy is the first that the receipt or the runs show.
    async fn check_copy(
        &self,
        runs: &[Run],
        seen_by_runs: Option<Fingerprint>,
    ) -> Result<(Receipt, Checked), Error> {
        let stored = self.commit.and_then(Receipt::of);
        let mut seen = stored.as_ref().and_then(|it| it.seen);
        let mut copy = self.ask_copy(seen).await?;
        let stored = stored.filter(|it| it.copy_id == self.pair.copy);
        // Whether the mirror goes on with a topic that was deleted is decided when that is opened.
        if stored.is_none() && copy.fork.take().is_some() {
            seen = None;
            self.attempt.mirroring.warn_once(format!(
                "the copy of {} is another topic now, and lacks the records that were copied before",
                self.place.topic
            ));
        }
        if seen_by_runs.is_some() && seen_by_runs != seen {
            let fork = self.ask_copy(seen_by_runs).await?.fork;
            copy.fork = copy.fork.into_iter().chain(fork).min();
        }
        let receipt = stored.unwrap_or_else(|| self.first_receipt(runs, &copy));
        Ok((receipt, copy))
    }

    async fn ask_copy(&self, seen: Option<Fingerprint>) -> Result<Checked, Error> {
        let Some(name) = self.attempt.copies.name(self.place) else {
            // The copy has yet to grow, or has gone back to before it did.
            return Ok(Checked {
                fork: seen.map(|_| 0),
                ..Checked::default()
            });
        };
        let query = (&*name, self.place.partition, seen);
        let checked = history::check(&self.attempt.mirroring.destination, query).await;
        let mut copy = checked.map_err(|error| not_checked(&error))?;
        copy.fork = lost_from(&copy, seen);
        Ok(copy)
    }

    /// Without a receipt, a loss of the copy cannot be told from a reset that skips records on purpose.
    fn first_receipt(&self, runs: &[Run], copy: &Checked) -> Receipt {
        let mirroring = self.attempt.mirroring;
        let committed = self.commit.map(|it| it.offset);
        let recorded = runs.iter().map(|it| it.in_original().end).max();
        if let Some((recorded, committed)) = recorded.zip(committed)
            && recorded < committed
            && copy.fork.is_none()
            && !mirroring.options.allow_gaps
        {
            mirroring.warn_once(format!(
                "{}: offsets {recorded} to {} are committed, but not known to be in the copy; a reset of group {} copies them again",
                self.place,
                committed - 1,
                mirroring.group
            ));
        }
        let end = self.original.as_ref().map_or(0, |it| it.log.end);
        Receipt {
            copy_id: self.pair.copy.clone(),
            first_original: committed.unwrap_or(end),
            first_copy: copy.log.end,
            seen: None,
        }
    }

    /// The offset from which the original can have other records than those that were copied.
    async fn check_original(&self, runs: &[Run], retained: &[Run]) -> Result<Option<u64>, Error> {
        let (attempt, place) = (self.attempt, self.place);
        let mut fork = attempt.mirroring.forks.borrow().get(&self.id).copied();
        if let Ok(original) = &self.original {
            let differing = divergence::find(attempt, place, runs, retained, &original.log).await?;
            fork = [fork, original.fork, differing].into_iter().flatten().min();
        }
        if let Some(offset) = fork {
            attempt.mirroring.warn_once(format!(
                "{place} differs from its copy from offset {offset} on, as after a forced recovery; the copy keeps its records, \
                 and gets those that the source has there now"
            ));
        }
        Ok(fork)
    }

    async fn rewind(&self, offset: u64) -> Result<(), Error> {
        let (attempt, place) = (self.attempt, self.place);
        let log = self.original.clone()?.log;
        if offset < log.start {
            attempt.note_loss(place, &(offset..log.start));
            attempt.mirroring.observer.warn(format_args!(
                "{place}: offsets {offset} to {} cannot be copied again, because the source has deleted them",
                log.start - 1
            ));
            attempt.check_gap(place).await?;
        }
        let offset = offset.max(log.start).min(log.end);
        let rewound = attempt.control.rewind(place, offset).await;
        rewound.map_err(|error| Error::retriable(of_source(&error).message))
    }

    /// Forgets the offsets of the original from `replaced` on, and those that the copy has lost.
    async fn cut(&self, replaced: u64, copy: &Checked) -> Result<(), Error> {
        let (recorder, pair) = (self.attempt.recorder, &self.pair);
        let lowering = recorder.update(&recorder.positions, |entries| {
            positions::cut(entries, &pair.original, pair.partition, replaced)
        });
        lowering.await?;
        let lost = copy.fork.unwrap_or(u64::MAX);
        let kept = |run: Run| run.within_original(0..replaced)?.within_copy(0..lost);
        recorder
            .update(&recorder.runs, |entries| {
                runs::cut(entries, pair, kept, last_of(copy))
            })
            .await
    }
}
