//! What a group stores about one partition, and what it has stored.

use std::ops::Range;

use qute_proto::internal::{CommitMetadata, Field, OutputMarks};

use super::{AssignmentId, Claim, Partition, Queued};
use crate::partitions::progress;

/// What a group stores about a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Commit {
    pub(crate) id: AssignmentId,
    pub(crate) claim: Claim,
    pub(crate) offset: u64,
    /// Names the finished records above the offset, and their history.
    pub(crate) metadata: String,
    /// The stored offset does not exist, so this one replaces it even if it is lower.
    pub(crate) replaces: bool,
    /// It has a plan that is not known to be stored, which no late commit may undo (S32).
    pub(crate) has_new_plan: bool,
    /// By this commit, a successor notices the loss of any record below this offset.
    covered_end: u64,
    /// Counts changes, so that one during the commit is not overlooked.
    revision: u64,
}

impl Commit {
    /// Whether a group with this offset and metadata has stored the commit, or has read beyond it.
    pub(crate) fn is_covered_by(&self, offset: u64, metadata: &str) -> bool {
        // These fields also change without an acknowledgement.
        let counts = |field: Option<Field>| {
            !matches!(field, Some(Field::Seen | Field::Marks | Field::Receipt))
        };
        let progress_of = |text: &str| CommitMetadata::new(text).rewrite(counts, None);
        (offset > self.offset && !self.replaces)
            || (offset == self.offset && progress_of(metadata) == progress_of(&self.metadata))
    }
}

impl Partition {
    /// What the group has to store now, if anything.
    pub(crate) fn commit(&self) -> Option<Commit> {
        let commit = self.current_commit()?;
        let falls = !commit.replaces && self.committed > Some(commit.offset);
        (!falls && self.revision != self.committed_revision).then_some(commit)
    }

    /// What the group stores when it releases the partition. After a seek back, that is what it has stored before.
    pub(crate) fn last_commit(&self) -> Option<Commit> {
        let mut commit = self.current_commit()?;
        if let Some(committed) = self.committed
            && committed > commit.offset
            && !commit.replaces
        {
            commit.offset = committed;
            commit.metadata = self.metadata(committed, "");
        }
        Some(commit)
    }

    /// `None` if no broker has confirmed that the offset exists.
    fn current_commit(&self) -> Option<Commit> {
        let offset = self.acknowledged();
        let is_known = self.start.is_none() && (self.exists || !self.open.is_empty());
        is_known.then(|| Commit {
            id: self.id,
            claim: self.claim.clone(),
            offset,
            metadata: self.metadata(offset, &progress::encode(offset, self.finished_above())),
            replaces: self.reset_revision.is_some(),
            has_new_plan: !self.is_plan_stored(),
            covered_end: match self.writer_end {
                Some(_) => u64::MAX,
                None => self.seen().map_or(0, |it| it.end()),
            },
            revision: self.revision,
        })
    }

    fn metadata(&self, offset: u64, finished: &str) -> String {
        let seen = self.seen_for_commits();
        let mut metadata = progress::compose(finished, self.initial_partitions, seen, &self.plan);
        // It fits beside anything but a plan.
        if let Some(receipt) = self.receipt.as_deref().filter(|_| self.plan.is_empty()) {
            metadata.push_receipt(receipt);
        }
        metadata.push_output_marks(offset, &self.outputs);
        metadata.into_string()
    }

    /// S27: the next commit replaces the stored one even if it is lower, and no late one undoes that.
    pub(crate) fn replace_commit(&mut self) {
        self.revision += 1;
        self.reset_revision = Some(self.revision);
    }

    /// Seeks to the first open record, unless that would hide a reset from the program.
    pub(crate) fn read_again(&mut self) -> bool {
        let has_reset = self
            .queue
            .iter()
            .any(|it| matches!(it, Queued::Reset { .. }));
        if !has_reset {
            self.seek(self.acknowledged());
        }
        !has_reset
    }

    pub(crate) fn set_receipt(&mut self, receipt: &str) {
        if self.receipt.as_deref() != Some(receipt) {
            self.receipt = Some(receipt.into());
            self.revision += 1;
        }
    }

    /// The plan of a transform, unless the generation has ended.
    pub(crate) fn plan(&self, generation: u64) -> Option<&str> {
        (generation == self.generation).then_some(&self.plan)
    }

    /// False if the generation has ended.
    pub(crate) fn set_plan(&mut self, generation: u64, plan: String) -> bool {
        if generation == self.generation {
            if self.writer().is_none() {
                self.outputs = OutputMarks::new(self.acknowledged());
            }
            self.revision += 1;
            (self.plan, self.plan_revision) = (plan, self.revision);
        }
        generation == self.generation
    }

    pub(crate) fn is_plan_stored(&self) -> bool {
        self.committed_revision >= self.plan_revision
    }

    /// Whether the group has yet to store this commit, or a later one.
    pub(crate) fn lacks(&self, commit: &Commit) -> bool {
        self.id == commit.id && self.committed_revision < commit.revision
    }

    /// The group has stored a commit of this partition.
    pub(crate) fn committed(&mut self, commit: &Commit) {
        if self
            .reset_revision
            .is_some_and(|reset| commit.revision >= reset)
        {
            self.reset_revision = None;
            self.committed = None;
        }
        if commit.revision >= self.committed_revision {
            self.covered_end = commit.covered_end;
        }
        self.committed = self.committed.max(Some(commit.offset));
        self.committed_revision = self.committed_revision.max(commit.revision);
    }

    pub(crate) fn last_committed(&self) -> Option<u64> {
        self.committed
    }

    /// The finished records above the acknowledged offset, in order.
    pub(super) fn finished_above(&self) -> impl Iterator<Item = Range<u64>> {
        let starts = self.open.keys().copied().skip(1).chain([self.position]);
        let between = self.open.values().zip(starts);
        let delivered = between.map(|(open, next)| open.end..next);
        let before = self.finished.iter();
        let before = before.map(|range| range.start.max(self.position)..range.end);
        // S38: a successor expects no mark above the offset, so it would not notice the loss of such results.
        let marked = self.outputs.marks.values().copied().max().unwrap_or(0);
        delivered
            .chain(before)
            .map(move |range| range.start.max(marked)..range.end)
            .filter(|range| !range.is_empty())
    }
}
