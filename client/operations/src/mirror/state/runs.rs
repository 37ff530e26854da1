//! The offsets that records have got in their copy. Pure.
//!
//! A run is stored before its records are committed in the source. Each offset of the original is in one run at most. So the
//! gaps between runs hold repeats, records of other producers, and records that the original has lost in a forced recovery.
//!
//! A repeat is known by its content while its first copy is there. For the time after, a run notes the repeats that follow it.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::{Range, RangeInclusive};

use qute_client::ConsumedRecord;
use qute_client::raw::{self, BatchKind};
use qute_proto::batch::DEAD_LETTER_IN;
use qute_proto::v1::Fingerprint;
use serde::{Deserialize, Serialize};

use super::map::Changes;

/// For each partition. A crash of the mirror costs one, and so does each write of another producer.
pub(crate) const RUNS_MAX: usize = 4096;
/// Behind one run. Each is from a crash without a new record since the last one.
const REPEATS_MAX: usize = 8;

/// Records that are consecutive in both topics. Void offsets count as records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    /// The first offset in the original.
    pub(crate) original: u64,
    /// The first offset in the copy.
    pub(crate) copy: u64,
    pub(crate) records: u64,
}

/// A run as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    original: u64,
    copy: u64,
    records: u64,
    /// S38: a fingerprint of the copy that covers the run. Earlier releases write none, and ignore it.
    #[serde(skip_serializing_if = "Option::is_none")]
    seen: Option<String>,
    /// Records behind the run that were copied a second time. Earlier releases ignore them too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    repeats: Vec<Run>,
}

impl Entry {
    fn new(run: Run, seen: Option<Fingerprint>) -> Self {
        Self {
            original: run.original,
            copy: run.copy,
            records: run.records,
            seen: seen.map(|it| it.to_string()),
            repeats: Vec::new(),
        }
    }

    /// It is needed until the copy has deleted the records below this offset.
    pub(crate) fn end(&self) -> u64 {
        let repeats = self.repeats.iter().map(|it| it.in_copy().end);
        repeats.fold(self.run().in_copy().end, u64::max)
    }

    pub(crate) fn run(&self) -> Run {
        Run {
            original: self.original,
            copy: self.copy,
            records: self.records,
        }
    }
}

pub(crate) type Runs = BTreeMap<RunKey, Entry>;

/// One partition of two topics, by their ids.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Pair {
    pub(crate) original: String,
    pub(crate) copy: String,
    pub(crate) partition: u32,
}

/// With the run's first offset in the copy.
pub(crate) type RunKey = (Pair, u64);

impl super::map::Key for RunKey {
    const PARTITION: u32 = 1;
    type Value = Entry;
}

impl Run {
    pub(crate) fn in_original(self) -> Range<u64> {
        self.original..self.original.saturating_add(self.records)
    }

    pub(crate) fn in_copy(self) -> Range<u64> {
        self.copy..self.copy.saturating_add(self.records)
    }

    /// The part within these offsets of the original.
    pub(crate) fn within_original(self, offsets: Range<u64>) -> Option<Self> {
        let (start, end) = (
            self.original.max(offsets.start),
            self.in_original().end.min(offsets.end),
        );
        (start < end).then(|| Self {
            original: start,
            copy: self.copy.saturating_add(start - self.original),
            records: end - start,
        })
    }

    /// The part within these offsets of the copy.
    pub(crate) fn within_copy(self, offsets: Range<u64>) -> Option<Self> {
        let swapped = |it: Self| Self {
            original: it.copy,
            copy: it.original,
            ..it
        };
        swapped(self).within_original(offsets).map(swapped)
    }

    /// Takes in a run that continues this one.
    pub(crate) fn absorb(&mut self, next: Self) -> bool {
        let continues = (self.in_original().end, self.in_copy().end) == (next.original, next.copy);
        if continues {
            self.records += next.records;
        }
        continues
    }

    /// Whether the two have different records at one offset of the copy, which has then lost its end.
    pub(crate) fn contradicts(self, other: Self) -> bool {
        self.within_copy(other.in_copy()) != other.within_copy(self.in_copy())
    }
}

/// In the order of the copy.
pub(crate) fn of_pair(entries: &Runs, pair: &Pair) -> Vec<Run> {
    entries.range(keys(pair)).map(|(_, it)| it.run()).collect()
}

pub(crate) fn repeats_of_pair(entries: &Runs, pair: &Pair) -> impl Iterator<Item = Run> {
    let all = entries.range(keys(pair));
    all.flat_map(|(_, it)| it.repeats.iter().copied())
}

/// The runs within the copy's `log`, and there the repeats of the records that it has deleted.
pub(crate) fn retained(
    runs: &[Run],
    repeats: impl Iterator<Item = Run>,
    log: &Range<u64>,
) -> Vec<Run> {
    let mut retained = Vec::from_iter(runs.iter().filter_map(|it| it.within_copy(log.clone())));
    for repeat in repeats.filter_map(|it| it.within_copy(log.clone())) {
        retained.extend(unknown_parts(&retained, repeat));
    }
    retained
}

/// The parts of `new` whose offsets of the original are in none of the runs.
fn unknown_parts(runs: &[Run], new: Run) -> Vec<Run> {
    let known = runs
        .iter()
        .filter_map(|it| it.within_original(new.in_original()));
    let mut known = Vec::from_iter(known);
    known.sort_by_key(|it| it.original);
    let (mut parts, mut next) = (Vec::new(), 0);
    for it in known {
        parts.extend(new.within_original(next..it.original));
        next = it.in_original().end;
    }
    parts.extend(new.within_original(next..u64::MAX));
    parts
}

fn keys(pair: &Pair) -> RangeInclusive<RunKey> {
    (pair.clone(), 0)..=(pair.clone(), u64::MAX)
}

/// A copy that has this record has those of all runs. Of a run without a fingerprint, only the last offset is known.
pub(crate) fn seen(entries: &Runs, pair: &Pair) -> Option<Fingerprint> {
    let (_, last) = entries.range(keys(pair)).next_back()?;
    let offset = last.run().in_copy().end.checked_sub(1)?;
    let stored = last.seen.as_deref().and_then(Fingerprint::parse);
    Some(stored.unwrap_or(Fingerprint::upper_bound(offset, u64::MAX)))
}

/// What has to change for these new runs, which can come in any order. `seen` covers them.
pub(crate) fn changes(
    entries: &Runs,
    pair: &Pair,
    new: &[Run],
    seen: Option<Fingerprint>,
) -> Changes<RunKey, Entry> {
    let old = of_pair(entries, pair);
    let all = new.iter().fold(old.clone(), |all, new| with(all, *new));
    let find = |runs: &[Run], copy: u64| {
        let found = runs.binary_search_by_key(&copy, |it| it.copy);
        found.ok().map(|index| runs[index])
    };
    let removed = old.iter().filter(|it| find(&all, it.copy).is_none());
    let mut changes = Vec::from_iter(removed.map(|it| ((pair.clone(), it.copy), None)));
    // Repeats need a copy that has lost nothing. At the limit, new runs would pass for repeats.
    let has_repeats = all.len() < RUNS_MAX && {
        let stored = || old.iter().copied().chain(repeats_of_pair(entries, pair));
        !new.iter()
            .any(|new| stored().any(|it| it.contradicts(*new)))
    };
    for (index, &run) in all.iter().enumerate() {
        let key = (pair.clone(), run.copy);
        let stored = entries.get(&key);
        let mut repeats = Vec::new();
        if has_repeats {
            repeats.extend(stored.iter().flat_map(|it| &it.repeats));
            let gap = run.in_copy().end..all.get(index + 1).map_or(u64::MAX, |it| it.copy);
            repeats.extend(new.iter().filter_map(|it| it.within_copy(gap.clone())));
            repeats.retain(|it| seen.is_some_and(|seen| it.in_copy().end <= seen.end()));
            repeats.sort_by_key(|it| it.copy);
            repeats.dedup_by(|next, it| next.copy < it.in_copy().end || it.absorb(*next));
            repeats.truncate(REPEATS_MAX);
        }
        if stored.is_none_or(|it| it.run() != run || it.repeats != repeats) {
            let entry = Entry {
                repeats,
                ..Entry::new(run, seen)
            };
            changes.push((key, Some(entry)));
        }
    }
    changes
}

/// Shortens each run to the beginning that `kept` returns, and forgets the repeats. The last run goes last, since it shows that a cut is due.
pub(crate) fn cut(
    entries: &Runs,
    pair: &Pair,
    kept: impl Fn(Run) -> Option<Run>,
    seen: Option<Fingerprint>,
) -> Changes<RunKey, Entry> {
    let all = entries.range(keys(pair));
    all.map(|(key, it)| (key.clone(), kept(it.run()).map(|run| Entry::new(run, seen))))
        .collect()
}

/// Equal for a record and its copy.
pub(crate) fn digest(record: &ConsumedRecord) -> u64 {
    let mut hasher = DefaultHasher::new();
    (record.timestamp_ms, &record.key, &record.value).hash(&mut hasher);
    if raw::batch_kind(record) == BatchKind::Void {
        // All void batches that stand for an aborted one have its checksum.
        raw::fingerprint(record).crc.hash(&mut hasher);
    }
    // The copy of an older dead letter gains this header.
    for header in record.headers.iter().filter(|it| it.name != DEAD_LETTER_IN) {
        header.hash(&mut hasher);
    }
    hasher.finish()
}

fn with(mut runs: Vec<Run>, new: Run) -> Vec<Run> {
    if runs.iter().any(|it| it.contradicts(new)) {
        runs = runs
            .into_iter()
            .filter_map(|it| it.within_copy(0..new.copy))
            .collect();
    }
    runs.extend(unknown_parts(&runs, new));
    runs.sort_by_key(|it| it.copy);
    runs.dedup_by(|next, run| run.absorb(*next));
    runs.truncate(RUNS_MAX);
    runs
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn run(original: Range<u64>, copy: u64) -> Run {
        Run {
            original: original.start,
            copy,
            records: original.end - original.start,
        }
    }

    #[test]
    fn runs_in_any_order_merge_and_leave_repeats_out() {
        let new = [
            run(50..60, 10),
            run(40..50, 0),
            run(55..70, 25),
            run(40..50, 0),
        ];
        assert_eq!(
            new.into_iter().fold(Vec::new(), with),
            [run(40..60, 0), run(60..70, 30)]
        );
    }

    #[test]
    fn repeats_stand_in_for_deleted_records_until_the_copy_loses_its_end() {
        let pair = Pair {
            original: "o".to_owned(),
            copy: "c".to_owned(),
            partition: 0,
        };
        let mut entries = Runs::new();
        let mut add = |new| {
            let seen = Some(Fingerprint::new(99, 100, None));
            for (key, entry) in changes(&entries, &pair, &[new], seen) {
                match entry {
                    Some(entry) => entries.insert(key, entry),
                    None => entries.remove(&key),
                };
            }
            entries.clone()
        };
        add(run(40..60, 0));
        add(run(52..55, 20));
        let stored = add(run(55..70, 23));
        assert_eq!(
            serde_json::to_string(&stored[&(pair.clone(), 0)]).unwrap(),
            r#"{"original":40,"copy":0,"records":20,"seen":"99@100","repeats":[{"original":52,"copy":20,"records":8}]}"#
        );
        assert_eq!(stored[&(pair.clone(), 0)].end(), 28);
        let runs = of_pair(&stored, &pair);
        let from = |start| retained(&runs, repeats_of_pair(&stored, &pair), &(start..38));
        assert_eq!(from(0), [run(40..60, 0), run(60..70, 28)]);
        assert_eq!(
            from(15),
            [run(55..60, 15), run(60..70, 28), run(52..55, 20)]
        );
        assert_eq!(from(22), [run(60..70, 28), run(54..60, 22)]);
        assert_eq!(repeats_of_pair(&add(run(70..72, 21)), &pair).count(), 0);
    }

    #[test]
    fn golden_entries_differ_only_by_a_field_that_earlier_releases_ignore() {
        for (text, seen) in [
            (r#"{"original":40,"copy":0,"records":20}"#, None),
            (
                r#"{"original":40,"copy":0,"records":20,"seen":"19@100:beef"}"#,
                Some(Fingerprint::new(19, 100, Some(0xbeef))),
            ),
        ] {
            let entry = Entry::new(run(40..60, 0), seen);
            assert_eq!(serde_json::to_string(&entry).unwrap(), text);
            assert_eq!(serde_json::from_str::<Entry>(text).unwrap(), entry);
        }
    }

    #[test]
    fn copy_that_has_lost_its_end_loses_those_runs() {
        let runs = vec![run(0..50, 0), run(50..60, 70)];
        assert_eq!(
            with(runs, run(60..65, 30)),
            [run(0..30, 0), run(60..65, 30)]
        );
    }
}
