//! What forced recoveries have lost (S24). They excuse nothing about other records and offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use qute_client::TopicPartition;

use super::facts::{Facts, NEVER};
use crate::history::{Change, RecordId};

/// Broker times have whole milliseconds.
const TICK: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(super) struct Losses {
    /// The offsets that can have had two records.
    offsets: BTreeMap<TopicPartition, Range<u64>>,
    /// The lowest fork that a leader can name (S38).
    forks: BTreeMap<TopicPartition, u64>,
    /// The partitions with an input of the transform whose result is lost.
    pub inputs: BTreeSet<TopicPartition>,
    pub records: BTreeSet<RecordId>,
}

impl Losses {
    pub fn new(facts: &Facts<'_>) -> Self {
        let mut this = Self::default();
        for attempt in &facts.changes {
            let Change::ForcedRecovery {
                surviving,
                destroyed,
                unconfirmed,
            } = attempt.change
            else {
                continue;
            };
            // From the end of what was committed and survives, to the end of what does not survive.
            let mut ranges = BTreeMap::<_, Range<u64>>::new();
            let mut note = |place, end: u64, survives| {
                let range = ranges.entry(place).or_default();
                let bound = if survives {
                    &mut range.start
                } else {
                    &mut range.end
                };
                *bound = end.max(*bound);
            };
            for seen in facts.observations.iter().filter(|it| it.at < attempt.began) {
                let survives = seen
                    .record
                    .is_some_and(|id| surviving.contains(&(id, seen.offset)));
                note(seen.place.clone(), seen.offset + 1, survives);
            }
            for (id, partition, offset) in destroyed {
                this.records.insert(*id);
                if let Some(write) = facts.writes.get(id) {
                    note(
                        TopicPartition::new(&write.sent.topic, *partition),
                        offset + 1,
                        false,
                    );
                }
            }
            for (place, range) in ranges.into_iter().filter(|it| !it.1.is_empty()) {
                let by_time = lowest_fork(facts, &place, surviving, destroyed, attempt.began);
                let tail = facts.observations.iter().filter(|it| {
                    it.place == place
                        && it
                            .record
                            .is_some_and(|id| unconfirmed.contains(&(id, it.offset)))
                });
                let fork = tail
                    .map(|it| it.offset)
                    .fold(by_time.min(range.start), u64::min);
                let lowest = this.forks.entry(place.clone()).or_insert(fork);
                *lowest = fork.min(*lowest);
                let all = this.offsets.entry(place).or_insert(range.clone());
                *all = all.start.min(range.start)..all.end.max(range.end);
            }
        }
        for seen in &facts.observations {
            let mut results = seen.record.into_iter().flat_map(RecordId::results);
            if results.any(|it| this.records.contains(&it)) {
                this.inputs.insert(seen.place.clone());
            }
        }
        this
    }

    pub fn offsets(&self, place: &TopicPartition) -> Range<u64> {
        self.offsets.get(place).cloned().unwrap_or_default()
    }

    pub fn contains(&self, place: &TopicPartition, offset: u64) -> bool {
        self.offsets(place).contains(&offset)
    }

    /// The offsets that come again when a reader goes back to a fork.
    pub fn repeated(&self, place: &TopicPartition) -> Range<u64> {
        self.forks.get(place).copied().unwrap_or(0)..self.offsets(place).end
    }
}

/// A fork lies behind the records that are older than all lost ones. It is the log start if times do not order the histories: after
/// a wrong clock, or if a survivor had uncommitted records at lost offsets.
fn lowest_fork(
    facts: &Facts<'_>,
    place: &TopicPartition,
    surviving: &BTreeSet<(RecordId, u64)>,
    destroyed: &BTreeSet<(RecordId, u32, u64)>,
    recovered: Duration,
) -> u64 {
    let (mut lost_offsets, mut first_sent) = (BTreeSet::new(), NEVER);
    let mut kept = Vec::new();
    for seen in facts.observations.iter().filter(|it| it.place == *place) {
        if seen
            .record
            .is_some_and(|id| surviving.contains(&(id, seen.offset)))
        {
            kept.push(seen);
        }
    }
    for (id, partition, offset) in destroyed {
        if let Some(write) = facts.writes.get(id)
            && write.sent.topic == place.topic
            && *partition == place.partition
        {
            lost_offsets.insert(*offset);
            first_sent = first_sent.min(write.began);
        }
    }
    let had_wrong_clock = !facts
        .clock_steps([first_sent.min(recovered), facts.end])
        .is_zero();
    if had_wrong_clock || kept.iter().any(|it| lost_offsets.contains(&it.offset)) {
        return 0;
    }
    let older = kept
        .iter()
        .filter(|it| it.at + facts.slack + TICK < first_sent);
    older.map(|it| it.offset + 1).max().unwrap_or(0)
}
