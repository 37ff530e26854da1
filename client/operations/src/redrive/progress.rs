//! What a group remembers of one partition of dead letters. Pure.
//!
//! The committed offset is the first letter that waits. The commit's metadata name what is done above it:
//!
//! ```text
//! done=2+3,1+10;redrive={"passes":[{"end":9000,"rule":{"selection":{"causes":["503"]}}}],"waiting":[9000,4500]}
//! ```
//!
//! `done` has ranges, in the form that all members of groups obey. A selection can leave more gaps than a commit holds.
//! Then the run stores a *pass* instead: the rule by which it has chosen letters, and the offset up to which it has
//! written them all. Later runs turn passes into ranges as soon as these fit.
//!
//! Invariant: no range and no pass covers a dead letter that was not written back.

use std::collections::BTreeMap;
use std::ops::Range;

use qute_client::ConsumedRecord;
use qute_client::group::CommittedOffset;
use qute_proto::internal::{CommitMetadata, Field};
use qute_proto::v1::Fingerprint;
use serde::{Deserialize, Serialize};

use super::selection::{Letter, Selection};

const FIELDS_BYTES_MAX: usize = CommitMetadata::BYTES_MAX - CommitMetadata::SEEN_BYTES_MAX;
/// Leaves room for numbers that grow, so that a run which leaves no letter behind can always commit.
const PLANNED_BYTES_MAX: usize = 3900;
/// More ranges would leave too little room for the passes of later runs.
const RANGES_BYTES_MAX: usize = 1024;

/// Which letters a run writes back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Rule {
    pub(super) selection: Selection,
    /// Also those that were copied from another topic.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) takes_copies: bool,
    /// By origin: the size from which its letters cannot go back.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) kept_from_bytes: BTreeMap<String, usize>,
}

impl Rule {
    fn takes(&self, letter: &Letter<'_>) -> bool {
        let limit = self.kept_from_bytes.get(&letter.origin.topic);
        self.selection.takes(letter)
            && (self.takes_copies || !letter.origin.is_copy)
            && limit.is_none_or(|limit| letter.size_bytes() < *limit)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Pass {
    end: u64,
    rule: Rule,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Notes {
    passes: Vec<Pass>,
    /// Below the first number, so many letters wait. Passes alone do not tell that.
    waiting: (u64, u64),
}

/// One commit.
#[derive(Debug, Clone, Default)]
pub(super) struct Progress {
    pub(super) offset: u64,
    /// In order, and above the offset.
    done: Vec<Range<u64>>,
    notes: Notes,
    /// S38: the history to which all of that belongs.
    pub(super) seen: Option<Fingerprint>,
}

/// How many records of a partition with these bounds wait for a redrive. It reads none, so new records count even if
/// they are no dead letters.
pub fn waiting(commit: Option<&CommittedOffset>, bounds: Range<u64>) -> u64 {
    Progress::of(commit).waiting(bounds)
}

impl Progress {
    pub(super) fn of(commit: Option<&CommittedOffset>) -> Self {
        commit.map_or_else(Self::default, |it| {
            Self::parse(it.offset, &it.saved_metadata())
        })
    }

    /// What cannot be read counts as not done.
    fn parse(offset: u64, metadata: &str) -> Self {
        let metadata = CommitMetadata::new(metadata);
        let done = metadata.finished(offset);
        let notes = metadata
            .get(Field::Redrive)
            .and_then(|it| serde_json::from_str(it).ok());
        Self {
            offset,
            done,
            notes: notes.unwrap_or_default(),
            seen: metadata.seen(),
        }
    }

    /// A commit of an earlier release can leave no room for the fingerprint.
    pub(super) fn metadata(&self) -> String {
        let fields = self.fields();
        let mut metadata = CommitMetadata::new(&fields);
        if let Some(seen) = self.seen.filter(|_| fields.len() <= FIELDS_BYTES_MAX) {
            metadata.push_seen(&seen);
        }
        metadata.into_string()
    }

    /// The ranges and the passes.
    pub(super) fn fields(&self) -> String {
        let mut metadata = CommitMetadata::default();
        metadata.push_finished(self.offset, self.done.iter().cloned(), usize::MAX);
        if !self.notes.passes.is_empty() {
            let notes = serde_json::to_string(&self.notes).unwrap_or_default();
            metadata.push_redrive(&notes);
        }
        metadata.into_string()
    }

    /// The same with these offsets done, too.
    pub(super) fn with(mut self, more: impl IntoIterator<Item = Range<u64>>) -> Self {
        let mut ranges = std::mem::take(&mut self.done);
        ranges.extend(more);
        ranges.sort_by_key(|range| range.start);
        for range in ranges {
            match range.start <= self.offset {
                true => self.offset = self.offset.max(range.end),
                false => append(&mut self.done, range),
            }
        }
        self.notes.passes.retain(|pass| pass.end > self.offset);
        self
    }

    /// The same with everything below this offset done.
    pub(super) fn starting_at(self, offset: u64) -> Self {
        self.with(Some(0..offset))
    }

    /// The same with nothing done from this offset on.
    pub(super) fn ending_at(mut self, end: u64) -> Self {
        self.offset = self.offset.min(end);
        self.notes.waiting.0 = self.notes.waiting.0.min(end);
        self.done.retain(|it| it.start < end);
        let ends = self.done.iter_mut().map(|it| &mut it.end);
        ends.chain(self.notes.passes.iter_mut().map(|it| &mut it.end))
            .for_each(|it| *it = end.min(*it));
        self
    }

    /// Whether any member of a group obeys all of it.
    pub(super) fn has_only_ranges(&self) -> bool {
        self.notes.passes.is_empty()
    }

    fn waiting(&self, bounds: Range<u64>) -> u64 {
        let open = |start: u64, end: u64| {
            let (start, end) = (
                start.max(bounds.start).max(self.offset),
                end.min(bounds.end),
            );
            let done = self
                .done
                .iter()
                .map(|it| it.end.min(end).saturating_sub(it.start.max(start)));
            end.saturating_sub(start) - done.sum::<u64>()
        };
        let (counted_end, counted) = self.notes.waiting;
        open(0, counted_end).min(counted) + open(counted_end, u64::MAX)
    }
}

/// The range begins no earlier than the last one.
fn append(ranges: &mut Vec<Range<u64>>, range: Range<u64>) {
    match ranges.last_mut() {
        _ if range.is_empty() => {}
        Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
        _ => ranges.push(range),
    }
}

/// What has become of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// An earlier run has finished it.
    Known,
    /// It is written back, or is no dead letter.
    Done,
    /// The rule does not take it.
    Left,
    /// The rule takes it, but it is not known to be written.
    Failed,
}

/// One run's way through a partition.
#[derive(Debug, Clone)]
pub(super) struct Scan {
    before: Progress,
    /// The offset after the last record that it has seen.
    position: u64,
    /// All that is done below the position.
    done: Vec<Range<u64>>,
    /// The part of it that this run has done.
    fresh: Vec<Range<u64>>,
    left: u64,
    first_failed: Option<u64>,
}

impl Scan {
    pub(super) fn new(before: Progress) -> Self {
        Self {
            position: before.offset,
            before,
            done: Vec::new(),
            fresh: Vec::new(),
            left: 0,
            first_failed: None,
        }
    }

    /// Whether an earlier run has finished this record.
    pub(super) fn knows(&self, offset: u64, letter: Option<&Letter<'_>>) -> bool {
        let Progress { done, notes, .. } = &self.before;
        let next = done.get(done.partition_point(|range| range.end <= offset));
        let covers = |pass: &Pass| offset < pass.end && letter.is_none_or(|it| pass.rule.takes(it));
        next.is_some_and(|range| range.start <= offset) || notes.passes.iter().any(covers)
    }

    pub(super) fn has_done(&self, offset: u64) -> bool {
        self.fresh.iter().any(|it| it.contains(&offset))
    }

    pub(super) fn step(&mut self, offset: u64, step: Step) {
        // Retention has deleted what lies between.
        append(&mut self.done, self.position..offset);
        self.position = offset + 1;
        match step {
            Step::Known | Step::Done => append(&mut self.done, offset..self.position),
            Step::Left | Step::Failed => self.left += 1,
        }
        match step {
            Step::Done => append(&mut self.fresh, offset..self.position),
            Step::Failed => self.first_failed = self.first_failed.or(Some(offset)),
            Step::Known | Step::Left => {}
        }
    }

    /// Whether a commit can hold all of it.
    pub(super) fn fits(&self, rule: &Rule) -> bool {
        self.left == 0 || self.exact(rule).fields().len() <= PLANNED_BYTES_MAX
    }

    /// What to commit. If writes have failed, it can be less than what is done.
    pub(super) fn progress(&self, rule: &Rule) -> Progress {
        let mut progress = self.exact(rule);
        if progress.fields().len() > FIELDS_BYTES_MAX {
            progress = self.before.clone().starting_at(progress.offset);
        }
        progress
    }

    fn exact(&self, rule: &Rule) -> Progress {
        let prefix = self
            .done
            .first()
            .filter(|it| it.start == self.before.offset);
        let mut base = self.before.clone().with(prefix.cloned());
        base.notes.waiting = (self.position, self.left);
        let size = |progress: &Progress| progress.fields().len();
        let is_short = |ranges: &[Range<u64>]| ranges.len() < CommitMetadata::BYTES_MAX;

        let expanded = is_short(&self.done).then(|| {
            let mut expanded = base.clone().with(self.done.iter().cloned());
            expanded
                .notes
                .passes
                .retain(|pass| pass.end > self.position);
            expanded
        });
        if let Some(expanded) = expanded.as_ref().filter(|it| size(it) <= RANGES_BYTES_MAX) {
            return expanded.clone();
        }
        let listed = is_short(&self.fresh).then(|| base.clone().with(self.fresh.iter().cloned()));

        let end = self.first_failed.unwrap_or(self.position);
        let passes = &mut base.notes.passes;
        match passes.iter_mut().find(|pass| pass.rule == *rule) {
            Some(pass) => pass.end = pass.end.max(end),
            None => passes.push(Pass {
                end,
                rule: rule.clone(),
            }),
        }
        let behind = self.fresh.iter().rev().take_while(|it| it.end > end);
        let ruled = base.with(behind.cloned());
        let others = expanded.into_iter().chain(listed);
        others.fold(ruled, |one, other| std::cmp::min_by_key(one, other, size))
    }
}

/// Turns the passes of a commit into ranges, which can be translated to the offsets of a copy.
pub(crate) struct Finished {
    scan: Scan,
    found: Vec<Range<u64>>,
}

impl Finished {
    pub(crate) fn new(commit: &CommittedOffset) -> Self {
        Self {
            scan: Scan::new(Progress::of(Some(commit))),
            found: Vec::new(),
        }
    }

    /// The records from the commit up to this offset have to be pushed.
    pub(crate) fn passes_end(&self) -> u64 {
        self.scan
            .before
            .notes
            .passes
            .iter()
            .map(|it| it.end)
            .max()
            .unwrap_or(0)
    }

    pub(crate) fn push(&mut self, record: &ConsumedRecord) {
        if self.scan.knows(record.offset, Letter::of(record).as_ref()) {
            append(&mut self.found, record.offset..record.offset + 1);
        }
    }

    /// All that is done from the committed offset on, in order.
    pub(crate) fn into_ranges(self) -> Vec<Range<u64>> {
        let committed = self.scan.before.offset;
        let progress = self.scan.before.with(self.found);
        std::iter::once(committed..progress.offset)
            .chain(progress.done)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use qute_client::testing::received;
    use qute_client::{DeadLetter, Record};

    use super::*;

    #[test]
    fn offsets_that_a_shorter_log_uses_again_are_not_done() {
        assert_eq!(
            Progress::parse(0, "done=1+99,5+5").ending_at(50).metadata(),
            "done=1+49"
        );
    }

    const LETTERS: u64 = 6000;

    /// Their causes take turns, and the last of three comes from another topic.
    fn letters() -> Vec<ConsumedRecord> {
        let kinds = [("in", "a;done=0+9"), ("in", "b"), ("gone", "c")]
            .into_iter()
            .cycle();
        let letter = |(offset, (topic, error)): (u64, (&str, &str))| {
            let mut letter =
                received(DeadLetter::to("dead").record(&received(Record::to(topic)), &error, 1));
            letter.offset = offset;
            letter
        };
        (0..LETTERS).zip(kinds).map(letter).collect()
    }

    fn cause(text: &str) -> Rule {
        let mut rule = Rule::default();
        rule.selection.causes.push(text.to_owned());
        rule
    }

    /// A run up to `end`, in which one write can fail. Returns what it has written.
    fn run(stored: &mut Progress, rule: &Rule, end: u64, failing: Option<u64>) -> Vec<u64> {
        let (mut scan, mut written) = (Scan::new(stored.clone()), Vec::new());
        for record in letters()
            .iter()
            .filter(|it| (stored.offset..end).contains(&it.offset))
        {
            let (offset, letter) = (record.offset, Letter::of(record).unwrap());
            let step = match rule.takes(&letter) {
                _ if scan.knows(offset, Some(&letter)) => Step::Known,
                true if failing == Some(offset) => Step::Failed,
                true => Step::Done,
                false => Step::Left,
            };
            written.extend((step == Step::Done).then_some(offset));
            scan.step(offset, step);
        }
        assert!(scan.fits(rule));
        let progress = scan.progress(rule);
        *stored = Progress::parse(progress.offset, &progress.metadata());
        written
    }

    #[test]
    fn runs_that_select_stop_and_fail_write_each_letter_once() {
        let (mut one, mut not_gone) = (Rule::default(), Rule::default());
        one.selection.records.push((0, 5000));
        not_gone.kept_from_bytes.insert("gone".to_owned(), 0);
        let (mut stored, mut written) = (Progress::default(), Vec::new());
        for (rule, end, failing, count) in [
            (cause("b"), 30, None, 10),
            (cause("a;done=0+9"), 4500, Some(4200), 1499),
            (one, LETTERS, None, 1),
            (cause("a;done=0+9"), LETTERS, None, 501),
            (cause("a"), LETTERS, None, 0),
            (not_gone, LETTERS, None, 1990),
            (Rule::default(), LETTERS, None, 1999),
        ] {
            let now = run(&mut stored, &rule, end, failing);
            assert_eq!(now.len(), count, "{rule:?}");
            written.extend(now);
            assert_eq!(stored.waiting(0..LETTERS), LETTERS - written.len() as u64);
        }
        written.sort_unstable();
        assert_eq!(written, Vec::from_iter(0..LETTERS));
        assert_eq!((stored.offset, &*stored.metadata()), (LETTERS, ""));
    }

    #[test]
    fn stored_text_has_ranges_while_they_are_few_and_then_a_pass() {
        let mut stored = Progress::default();
        run(&mut stored, &cause("b"), 6, None);
        assert_eq!(stored.metadata(), "done=1+1,2+1");
        assert_eq!(stored.waiting(2..10), 7);
        run(&mut stored, &cause("b"), LETTERS, None);
        let pass = r#"{"end":6000,"rule":{"selection":{"causes":["b"]}}}"#;
        assert_eq!(
            stored.metadata(),
            format!(r#"done=1+1,2+1;redrive={{"passes":[{pass}],"waiting":[6000,4000]}}"#)
        );
    }

    #[test]
    fn many_gaps_and_a_long_rule_do_not_fit() {
        let mut scan = Scan::new(Progress::default());
        for (offset, step) in (0..LETTERS).zip([Step::Left, Step::Done].into_iter().cycle()) {
            scan.step(offset, step);
        }
        assert!(scan.fits(&cause("x")));
        assert!(!scan.fits(&cause(&"x".repeat(4000))));
    }
}
