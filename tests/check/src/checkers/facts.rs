//! The history, indexed for the checkers.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use qute_client::TopicPartition;

use crate::history::{
    Change, Entry, Event, FinalState, Outcome, RecordId, SendResult, Sent, Subscription,
};

/// The time of what has not happened.
pub(super) const NEVER: Duration = Duration::MAX;
/// S28: a consumer that opens waits at least so long for the controller, before it goes by an old view.
pub(super) const CONFIRMATION_MIN: Duration = Duration::from_secs(2);

const ACKNOWLEDGEMENT: &str = "acknowledgement";

/// A change that was not refused.
pub(super) struct Attempt<'a> {
    pub change: &'a Change,
    pub began: Duration,
    /// [`NEVER`] if the outcome is unknown.
    pub done: Duration,
}

pub(super) struct Write<'a> {
    pub sent: &'a Sent,
    pub began: Duration,
    pub result: Option<(Duration, SendResult)>,
}

/// An acknowledgement, a consumer or the final read says that a record is at an offset.
pub(super) struct Observation<'a> {
    pub source: &'a str,
    pub at: Duration,
    pub place: TopicPartition,
    pub offset: u64,
    pub record: Option<RecordId>,
    /// Observations have to agree if this is equal: the number of forced recoveries before. `None` if it may be of a
    /// log that is gone.
    pub era: Option<usize>,
}

impl fmt::Display for Observation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.record {
            Some(record) => write!(f, "{record:?}")?,
            None => f.write_str("a damaged record")?,
        }
        write!(
            f,
            " at {} offset {} ({}, {:.3?})",
            self.place, self.offset, self.source, self.at
        )
    }
}

pub(super) struct Consumer<'a> {
    pub subscription: &'a Subscription,
    pub began: Duration,
}

pub(super) struct Facts<'a> {
    pub entries: &'a [Entry],
    pub state: &'a FinalState,
    /// A time just after the last entry.
    pub end: Duration,
    pub changes: Vec<Attempt<'a>>,
    /// When each forced recovery began.
    pub recoveries: Vec<Duration>,
    pub writes: BTreeMap<RecordId, Write<'a>>,
    pub observations: Vec<Observation<'a>>,
    /// The record that was first observed at each offset.
    logs: BTreeMap<TopicPartition, BTreeMap<u64, RecordId>>,
    pub consumers: BTreeMap<&'a str, Consumer<'a>>,
    exits: BTreeMap<&'a str, Duration>,
    deleted_topics: BTreeMap<&'a str, Duration>,
    deleted_groups: BTreeMap<&'a str, Duration>,
}

impl<'a> Facts<'a> {
    pub fn new(entries: &'a [Entry], state: &'a FinalState) -> Self {
        let mut facts = Self {
            entries,
            state,
            end: entries.last().map_or(Duration::ZERO, |it| it.at) + Duration::from_nanos(1),
            changes: attempts(entries),
            recoveries: Vec::new(),
            writes: BTreeMap::new(),
            observations: Vec::new(),
            logs: BTreeMap::new(),
            consumers: BTreeMap::new(),
            exits: BTreeMap::new(),
            deleted_topics: BTreeMap::new(),
            deleted_groups: BTreeMap::new(),
        };
        facts.index_programs();
        facts.index_changes();
        facts.index_observations();
        facts
    }

    fn index_programs(&mut self) {
        for &Entry {
            at: began,
            ref event,
        } in self.entries
        {
            match event {
                Event::Sent(id, sent) => {
                    self.writes.insert(
                        *id,
                        Write {
                            sent,
                            began,
                            result: None,
                        },
                    );
                }
                Event::Resolved(id, result) => {
                    self.writes
                        .entry(*id)
                        .and_modify(|it| it.result = Some((began, *result)));
                }
                Event::Subscribed(program, subscription) => {
                    self.consumers.insert(
                        program,
                        Consumer {
                            subscription,
                            began,
                        },
                    );
                }
                Event::Exited(program) => _ = self.exits.insert(program, began),
                _ => {}
            }
        }
    }

    fn index_changes(&mut self) {
        for &Attempt { change, began, .. } in &self.changes {
            let mut delete_group = |group| _ = self.deleted_groups.entry(group).or_insert(began);
            match change {
                Change::ForcedRecovery { .. } => self.recoveries.push(began),
                Change::DeleteTopic { topic } | Change::Destroy { topic } => {
                    self.deleted_topics.entry(topic).or_insert(began);
                }
                Change::DeleteGroup { group } => delete_group(group.as_str()),
                Change::ResetGroup { group, offsets }
                    if offsets.iter().any(|it| it.1.is_none()) =>
                {
                    delete_group(group)
                }
                Change::Age { .. } => {
                    let consumers = self.consumers.values();
                    consumers
                        .filter_map(|it| it.subscription.group.as_deref())
                        .for_each(delete_group);
                }
                _ => {}
            }
        }
    }

    fn index_observations(&mut self) {
        for &Entry { at, ref event } in self.entries {
            match *event {
                Event::Resolved(
                    id,
                    SendResult::Written {
                        partition,
                        offset: Some(offset),
                    },
                ) => {
                    let Write { sent, began, .. } = self.writes[&id];
                    let place = TopicPartition::new(&sent.topic, partition);
                    self.observe(ACKNOWLEDGEMENT, [began, at], place, offset, Some(id));
                }
                Event::Received {
                    ref program,
                    ref place,
                    offset,
                    record,
                    ..
                } => {
                    let began = self.consumers[&**program].began;
                    self.observe(program, [began, at], place.clone(), offset, record);
                }
                _ => {}
            }
        }
        for (place, partition) in &self.state.topics {
            // A dead letter can be stored any number of times.
            let records = partition.records.iter();
            for (offset, record) in
                records.filter(|(_, it)| it.and_then(RecordId::of_dead_letter).is_none())
            {
                self.observe("final read", [self.end; 2], place.clone(), *offset, *record);
            }
        }
    }

    /// A broker has said so at some time `between` these two.
    fn observe(
        &mut self,
        source: &'a str,
        between: [Duration; 2],
        place: TopicPartition,
        offset: u64,
        record: Option<RecordId>,
    ) {
        let [first, last] = between.map(|at| self.recoveries.partition_point(|it| *it < at));
        let at = between[1];
        let is_kept = self.is_kept(&place.topic, at);
        if let Some(record) = record.filter(|it| is_kept && self.writes.contains_key(it)) {
            self.logs
                .entry(place.clone())
                .or_default()
                .entry(offset)
                .or_insert(record);
        }
        let era = (is_kept && first == last).then_some(last);
        self.observations.push(Observation {
            source,
            at,
            place,
            offset,
            record,
            era,
        });
    }

    /// Whether nobody had begun to delete the topic at that time.
    pub fn is_kept(&self, topic: &str, at: Duration) -> bool {
        self.deleted_topics
            .get(topic)
            .is_none_or(|began| at < *began)
    }

    /// Whether the position of a reader or a group in this topic can be judged at that time.
    pub fn is_judged(&self, group: Option<&str>, topic: &str, at: Duration) -> bool {
        let deleted = group.and_then(|group| self.deleted_groups.get(group));
        self.is_kept(topic, at)
            && self
                .recoveries
                .iter()
                .chain(deleted)
                .all(|began| at < *began)
    }

    /// The events about positions that can be judged, each with its group.
    pub fn positions(&self) -> impl Iterator<Item = (Duration, Option<&'a str>, &'a Event)> {
        self.entries.iter().filter_map(|Entry { at, event }| {
            let (group, place) = match event {
                Event::Positioned { program, place, .. }
                | Event::Assigned(program, place)
                | Event::Unassigned(program, place)
                | Event::Received { program, place, .. }
                | Event::Handled { program, place, .. } => (
                    self.consumers[&**program].subscription.group.as_deref(),
                    place,
                ),
                Event::Committed { group, place, .. } => (Some(&**group), place),
                _ => return None,
            };
            self.is_judged(group, &place.topic, *at)
                .then_some((*at, group, event))
        })
    }

    pub fn exited(&self, program: &str) -> Duration {
        self.exits.get(program).copied().unwrap_or(NEVER)
    }

    /// The partitions in which a record was observed.
    pub fn places(&self) -> impl Iterator<Item = &TopicPartition> {
        self.logs.keys()
    }

    /// The observed records of a partition below an offset.
    pub fn log(
        &self,
        place: &TopicPartition,
        below: u64,
    ) -> impl DoubleEndedIterator<Item = (u64, &Write<'a>)> {
        let log = self
            .logs
            .get(place)
            .into_iter()
            .flat_map(move |log| log.range(..below));
        log.map(|(offset, id)| (*offset, &self.writes[id]))
    }

    /// The offset after the last record that was acknowledged before that time.
    pub fn acknowledged_end(&self, place: &TopicPartition, before: Duration) -> u64 {
        let last = self.log(place, u64::MAX).rfind(|(_, write)| {
            matches!(write.result, Some((at, SendResult::Written { .. })) if at < before)
        });
        last.map_or(0, |(offset, _)| offset + 1)
    }

    /// As [`Self::acknowledged_end`], of the records that were sent after the last forced recovery.
    pub fn end_since_recovery(&self, place: &TopicPartition, before: Duration) -> u64 {
        let acknowledged = self.observations.iter().filter(|it| {
            it.source == ACKNOWLEDGEMENT
                && it.at < before
                && it.place == *place
                && it.era == Some(self.recoveries.len())
        });
        acknowledged.map(|it| it.offset + 1).max().unwrap_or(0)
    }

    /// The record that was first observed there.
    pub fn record_at(&self, place: &TopicPartition, offset: u64) -> Option<RecordId> {
        self.logs.get(place)?.get(&offset).copied()
    }

    /// A time before which the partition did not exist.
    pub fn created(&self, place: &TopicPartition) -> Duration {
        let first = self.changes.iter().find(|it| match it.change {
            Change::CreateTopic {
                topic, partitions, ..
            }
            | Change::AddPartitions { topic, partitions } => {
                **topic == *place.topic && place.partition < *partitions
            }
            _ => false,
        });
        first.map_or(Duration::ZERO, |it| it.began)
    }

    /// The offsets that resets may have given to the group before that time.
    pub fn resets(
        &self,
        group: &str,
        before: Duration,
    ) -> impl Iterator<Item = (&'a TopicPartition, u64)> {
        let begun = self.changes.iter().take_while(move |it| it.began < before);
        let offsets = begun.flat_map(move |it| match it.change {
            Change::ResetGroup {
                group: reset,
                offsets,
            } if reset == group => offsets.as_slice(),
            _ => &[],
        });
        offsets.filter_map(|(place, offset)| Some((place, (*offset)?)))
    }
}

fn attempts(entries: &[Entry]) -> Vec<Attempt<'_>> {
    let mut attempts = BTreeMap::new();
    for &Entry { at, ref event } in entries {
        match event {
            Event::ChangeBegan(id, change) => {
                attempts.insert(
                    id,
                    Attempt {
                        change,
                        began: at,
                        done: NEVER,
                    },
                );
            }
            Event::ChangeEnded(id, Outcome::Done) => {
                _ = attempts.entry(id).and_modify(|it| it.done = at)
            }
            Event::ChangeEnded(id, Outcome::Refused) => _ = attempts.remove(id),
            _ => {}
        }
    }
    let mut attempts: Vec<_> = attempts.into_values().collect();
    attempts.sort_by_key(|it| it.began);
    attempts
}
