//! A transform's writer, when its input or one of its outputs has lost records (S32, S38).
//!
//! | loss in | the writer's marks | so |
//! | --- | --- | --- |
//! | the input | can be above new inputs | it finishes the inputs below the fork, and a new writer takes the others |
//! | the input and the commits | likewise, but no fingerprint shows it | after each recovery of the input, it asks for its marks before results leave |
//! | an output | are lower there | it repeats the inputs from that mark on, and other outputs drop the repeats |
//!
//! Until the writer is replaced, commits keep the lost fingerprint. A successor therefore finds the fork, too.

use qute_env::random::random;
use qute_proto::ids::{PartitionId, ProducerId, TopicId};
use qute_proto::internal::{CommitMetadata, OutputMarks, Plan};
use qute_proto::v1::Fingerprint;

use super::Partition;

/// The fork at which a writer is replaced.
#[derive(Debug, Clone, Copy)]
pub(super) struct WriterEnd {
    offset: u64,
    lost: Option<Fingerprint>,
}

/// A recovery of the input, which can have lost records.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Recovery {
    number: u64,
    /// The first input that was taken after it.
    next_input: u64,
}

impl Partition {
    pub(crate) fn writer(&self) -> Option<ProducerId> {
        CommitMetadata::new(&self.plan).plan_writer()
    }

    /// The fingerprint that commits carry.
    pub(crate) fn seen_for_commits(&self) -> Option<Fingerprint> {
        self.writer_end.map_or(self.seen(), |it| it.lost)
    }

    /// Whether a successor would notice the loss of any input below this offset.
    pub(crate) fn is_fingerprint_stored(&self, end: u64) -> bool {
        self.covered_end >= end
    }

    /// Makes a commit due, unless [`Self::is_fingerprint_stored`]. True if it does.
    pub(crate) fn store_fingerprint(&mut self, end: u64) -> bool {
        let is_missing = !self.is_fingerprint_stored(end);
        self.revision += u64::from(is_missing);
        is_missing
    }

    pub(super) fn end_writer_at(&mut self, offset: u64) {
        if self.writer().is_some() {
            let lost = self.seen;
            let end = self.writer_end.get_or_insert(WriterEnd { offset, lost });
            end.offset = end.offset.min(offset);
        }
    }

    /// Inputs wait for their writer. After a rewind they also wait for the commit, since a new lane takes its plan as stored.
    pub(super) fn awaits_writer(&self) -> bool {
        self.writer_end.is_some_and(|it| self.position >= it.offset)
            || self.is_transformed && self.reset_revision.is_some()
    }

    /// Whether all inputs below the fork are finished.
    pub(crate) fn needs_new_writer(&self) -> bool {
        self.writer_end
            .is_some_and(|it| self.acknowledged() >= it.offset)
    }

    pub(crate) fn renew_writer(&mut self) {
        self.rewind(self.position);
        self.writer_end = None;
        self.plan = Plan::new(ProducerId(random::<u64>().max(1))).to_string();
        self.outputs = OutputMarks::new(self.position);
        self.replace_commit();
    }

    /// `None` if the generation has ended.
    pub(crate) fn outputs(&mut self, generation: u64) -> Option<&mut OutputMarks> {
        (generation == self.generation).then_some(&mut self.outputs)
    }

    pub(super) fn note_recoveries(&mut self, number: u64, next_input: u64) {
        if number > self.recoveries.last().map_or(0, |it| it.number) {
            self.recoveries.push(Recovery { number, next_input });
        }
    }

    /// The first recovery after which the marks in this output have not been checked.
    pub(crate) fn unchecked_recovery(&self, output: TopicId) -> Option<Recovery> {
        let checked = self.outputs.checked.get(&output).copied().unwrap_or(0);
        self.recoveries
            .iter()
            .copied()
            .find(|it| it.number > checked)
    }

    /// Takes the writer's highest mark in an output. No result of an input after the recovery has left for it, so a mark above
    /// such an input stems from a lost history. Then the writer ends, and this gives the first input of the next one.
    pub(crate) fn check_mark(
        &mut self,
        output: TopicId,
        recovery: Recovery,
        mark: u64,
    ) -> Option<u64> {
        let input = recovery.next_input.max(self.acknowledged());
        if mark > input {
            self.end_writer_at(input);
            self.rewind(input);
            self.replace_commit();
            return Some(input);
        }
        self.outputs.checked.insert(output, recovery.number);
        // It is stored like a plan, since a successor would take later marks for stale ones.
        self.revision += 1;
        self.plan_revision = self.revision;
        None
    }

    /// An output has only the results below this mark. Gives the input from which the others are stored again.
    pub(crate) fn repeat_results(
        &mut self,
        generation: u64,
        output: PartitionId,
        mark: u64,
    ) -> Option<u64> {
        let outputs = self.outputs(generation)?;
        outputs.marks.insert(output, mark);
        let input = mark.max(outputs.first_input);
        self.rewind(input);
        self.replace_commit();
        Some(input)
    }
}
