//! From a position in the original to one in the copy. Pure.
//!
//! A record of the copy is finished only if a run leads to a finished offset of the original, or if it repeats a record of a run.

use std::ops::Range;

use qute_client::group::{SavedJobs, SavedPartition};
use qute_proto::internal::CommitMetadata;

use crate::mirror::state::positions::{first_unfinished, never_lent};
use crate::mirror::state::runs::Run;

/// It leaves room in a commit for the passes of later redrives.
const FINISHED_BYTES_MAX: usize = 3 << 10;

pub(super) fn count<'a>(ranges: impl IntoIterator<Item = &'a Range<u64>>) -> u64 {
    ranges
        .into_iter()
        .map(|it| it.end.saturating_sub(it.start))
        .sum()
}

/// The parts of `all` that none of the ranges covers.
pub(super) fn gaps(all: Range<u64>, covered: impl Iterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let (mut covered, mut gaps, mut next) = (Vec::from_iter(covered), Vec::new(), all.start);
    covered.sort_by_key(|it| it.start);
    for it in covered {
        gaps.push(next..it.start.min(all.end));
        next = next.max(it.end);
    }
    gaps.push(next..all.end);
    gaps.retain(|it| !it.is_empty());
    gaps
}

/// The unfinished records among these offsets of the original.
pub(super) fn unfinished(
    saved: &SavedPartition,
    offsets: Range<u64>,
) -> impl Iterator<Item = SavedJobs> {
    let Range { start, end } = offsets;
    let first = saved.jobs.partition_point(|it| it.offsets.end <= start);
    let listed = saved.jobs[first..]
        .iter()
        .take_while(move |it| it.offsets.start < end)
        .cloned();
    listed
        .chain([never_lent(saved.end..u64::MAX)])
        .map(move |it| SavedJobs {
            offsets: it.offsets.start.max(start)..it.offsets.end.min(end),
            ..it
        })
        .filter(|it| !it.offsets.is_empty())
}

/// Each run comes with the position in its original. `unknown` are the other records that are no repeats, and `end` is the copy's.
pub(super) fn translate<'a>(
    runs: impl Iterator<Item = (Run, &'a SavedPartition)>,
    unknown: &[Range<u64>],
    mut end: u64,
) -> SavedPartition {
    let mut jobs = Vec::from_iter(unknown.iter().cloned().map(never_lent));
    for (run, saved) in runs {
        let moved = |it: SavedJobs| {
            Some(SavedJobs {
                offsets: run.within_original(it.offsets)?.in_copy(),
                ..it
            })
        };
        jobs.extend(unfinished(saved, run.in_original()).filter_map(moved));
    }
    jobs.sort_by_key(|it| it.offsets.start);
    // The runs of two mirrors overlap if the copy has lost its end between them.
    let mut next = 0;
    jobs.retain_mut(|it| {
        it.offsets.start = it.offsets.start.max(next);
        next = next.max(it.offsets.end);
        !it.offsets.is_empty()
    });
    while let Some(last) = jobs.pop_if(|it| *it == never_lent(it.offsets.start..end)) {
        end = last.offsets.start;
    }
    SavedPartition { end, jobs }
}

/// Where a group at `offset` of a table resumes in the copy, if that has freed the next record: below `log_start`, in its snapshot.
/// `runs` include freed records, and `end` is the original's. Without a run for the offset, the group needs the whole snapshot.
pub(super) fn in_snapshot(offset: u64, runs: &[Run], log_start: u64, end: u64) -> Option<u64> {
    let next = runs
        .iter()
        .find_map(|it| it.within_original(offset..offset.saturating_add(1)));
    let first = runs.iter().map(|it| it.original).min().unwrap_or(end);
    let resumed = next.map(|it| it.copy).or((offset < first).then_some(0));
    resumed.filter(|it| *it < log_start)
}

/// The metadata for a group's commit: as many of the finished ranges above its offset as fit.
pub(super) fn finished_ranges(position: &SavedPartition) -> String {
    let offset = first_unfinished(position);
    let finished = gaps(
        offset..position.end,
        position.jobs.iter().map(|it| it.offsets.clone()),
    );
    let mut metadata = CommitMetadata::default();
    metadata.push_finished(offset, finished.into_iter(), FINISHED_BYTES_MAX);
    metadata.into_string()
}

#[cfg(test)]
mod tests {
    use qute_client::group::JobState;

    use super::*;
    use crate::mirror::state::runs::tests::run;

    #[test]
    fn position_is_in_the_snapshot_only_if_its_next_record_is_freed() {
        let runs = [Run {
            original: 50,
            copy: 20,
            records: 30,
        }];
        let resumed = [3, 55, 60, 80].map(|it| in_snapshot(it, &runs, 30, 90));
        assert_eq!(resumed, [Some(0), Some(25), None, None]);
        assert_eq!(in_snapshot(3, &runs, 0, 90), None);
        assert_eq!(
            [79, 80].map(|it| in_snapshot(it, &[], 50, 80)),
            [Some(0), None]
        );
    }

    #[test]
    fn group_begins_at_its_first_unread_record_or_at_an_unknown_one() {
        // The original began at 40, and 30 to 49 of the copy lie between two runs.
        let at = |end, unknown: Option<Range<u64>>| {
            let saved = SavedPartition {
                end,
                jobs: Vec::new(),
            };
            let runs = [run(40..70, 0), run(70..100, 50)]
                .into_iter()
                .map(|it| (it, &saved));
            first_unfinished(&translate(runs, unknown.as_slice(), 80))
        };
        assert_eq!(
            [0, 50, 70, 99, 100, 500].map(|it| at(it, None)),
            [0, 10, 50, 79, 80, 80]
        );
        assert_eq!([50, 99].map(|it| at(it, Some(30..50))), [10, 30]);
    }

    #[test]
    fn jobs_keep_their_history_across_runs() {
        let jobs = |offsets| SavedJobs {
            offsets,
            state: JobState::Retrying,
            due_ms: 9,
            attempts: 2,
            crashes: 1,
            since_ms: 5,
        };
        let saved = SavedPartition {
            end: 90,
            jobs: vec![jobs(3..4), jobs(68..72)],
        };
        let runs = [run(40..70, 0), run(70..100, 50)]
            .into_iter()
            .map(|it| (it, &saved));
        assert_eq!(
            translate(runs, &[], 80),
            SavedPartition {
                end: 70,
                jobs: vec![jobs(28..30), jobs(50..52)]
            }
        );
    }

    #[test]
    fn gaps_stay_within_their_range() {
        assert_eq!(
            gaps(5..50, [60..70, 20..30, 0..10, 22..25].into_iter()),
            [10..20, 30..50]
        );
    }
}
