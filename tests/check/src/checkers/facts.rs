//! The history, indexed for the checkers.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use qute_client::TopicPartition;

use super::losses::Losses;
use super::sessions::Sessions;
use crate::history::{
    Change, Entry, Event, FinalState, Job, Outcome, RecordId, Selection, SendResult, Sent,
    Subscription,
};

/// The time of what has not happened.
pub(super) const NEVER: Duration = Duration::MAX;
/// S28: a consumer that opens waits so long for the controller, or for its call timeout, before it goes by an old view.
const CONFIRMATION: Duration = Duration::from_secs(5);
/// Brokers remember the clock of a silent one for less than this.
const CLOCK_MEMORY: Duration = Duration::from_secs(30);

pub(super) const ACKNOWLEDGEMENT: &str = "acknowledgement";

/// A change that was not refused.
#[derive(Clone, Copy)]
pub(super) struct Attempt<'a> {
    pub change: &'a Change,
    pub began: Duration,
    /// [`NEVER`] if the outcome is unknown.
    pub done: Duration,
    /// It has no effect after this time.
    pub over: Duration,
}

impl Attempt<'_> {
    pub fn is_recovery(&self) -> bool {
        matches!(self.change, Change::ForcedRecovery { .. })
    }
}

pub(super) struct Write<'a> {
    pub id: RecordId,
    pub sent: &'a Sent,
    pub began: Duration,
    pub result: Option<(Duration, SendResult)>,
}

/// An acknowledgement, a consumer or the final read says that a record is at an offset.
pub(super) struct Observation<'a> {
    pub source: &'a str,
    /// A broker has said so between `since` and `at`.
    since: Duration,
    pub at: Duration,
    pub place: TopicPartition,
    pub offset: u64,
    pub record: Option<RecordId>,
    /// Observations have to agree if this is equal: the number of forced recoveries before, or of all if they have not
    /// lost that offset. `None` if it may be of a log that is gone.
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
    /// When each program made its client, and its call timeout.
    pub clients: BTreeMap<&'a str, (Duration, Duration)>,
    openings: BTreeMap<&'a str, Duration>,
    stops: BTreeMap<&'a str, Duration>,
    /// The changes that can set committed offsets.
    pub resets: Vec<Attempt<'a>>,
    pub losses: Losses,
    pub sessions: Sessions<'a>,
    /// How late a loaded machine can make anything.
    pub slack: Duration,
    /// The events of the running checker, and how many of them it has judged.
    pub tally: Cell<(u64, u64)>,
}

impl<'a> Facts<'a> {
    pub fn new(entries: &'a [Entry], state: &'a FinalState, slack: Duration) -> Self {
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
            clients: BTreeMap::new(),
            openings: BTreeMap::new(),
            stops: BTreeMap::new(),
            resets: Vec::new(),
            losses: Losses::default(),
            sessions: Sessions::new(entries, slack),
            slack,
            tally: Cell::default(),
        };
        facts.index_programs();
        facts.index_changes();
        facts.index_observations();
        facts.losses = Losses::new(&facts);
        facts.index_eras();
        facts
    }

    /// Counts an event of the running checker, and passes on whether it is judged.
    pub fn judges(&self, is_judged: bool) -> bool {
        self.tally
            .update(|(events, judged)| (events + 1, judged + u64::from(is_judged)));
        is_judged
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
                            id: *id,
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
                Event::Connected(program, limit) => {
                    _ = self.clients.insert(program, (began, *limit))
                }
                Event::Opened(program) => _ = self.openings.insert(program, began),
                Event::Stopping(program) => _ = self.stops.insert(program, began),
                Event::Exited(program) => _ = self.exits.insert(program, began),
                _ => {}
            }
        }
    }

    fn index_changes(&mut self) {
        for &attempt in &self.changes {
            let Attempt { change, began, .. } = attempt;
            match change {
                Change::ForcedRecovery { .. } => {
                    self.recoveries.push(began);
                    self.resets.push(attempt);
                }
                Change::DeleteTopic { topic } | Change::Destroy { topic } => {
                    self.deleted_topics.entry(topic).or_insert(began);
                }
                Change::DeleteGroup { .. } | Change::ResetGroup { .. } => self.resets.push(attempt),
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
                }
                | Event::JobBegan(Job {
                    ref program,
                    ref place,
                    offset,
                    record,
                    ..
                })
                | Event::Transformed(Job {
                    ref program,
                    ref place,
                    offset,
                    record,
                    ..
                }) => {
                    let began = self.started(program);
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
        let [since, at] = between;
        let is_kept = self.is_kept(&place.topic, at);
        if let Some(record) = record.filter(|it| is_kept && self.writes.contains_key(it)) {
            self.logs
                .entry(place.clone())
                .or_default()
                .entry(offset)
                .or_insert(record);
        }

        self.observations.push(Observation {
            source,
            at,
            place,
            offset,
            record,
            since,
            era: None,
        });
    }

    fn index_eras(&mut self) {
        let mut observations = std::mem::take(&mut self.observations);
        for seen in observations
            .iter_mut()
            .filter(|it| self.is_kept(&it.place.topic, it.at))
        {
            let sent = seen.record.and_then(|id| self.writes.get(&id));
            let since = sent.map_or(seen.since, |it| it.began.max(seen.since));
            let [first, last] =
                [since, seen.at].map(|at| self.recoveries.partition_point(|it| *it < at));
            seen.era = match self.losses.contains(&seen.place, seen.offset) {
                true => (first == last).then_some(last),
                false => Some(self.recoveries.len()),
            };
        }
        self.observations = observations;
    }

    /// Whether nobody had begun to delete the topic at that time.
    pub fn is_kept(&self, topic: &str, at: Duration) -> bool {
        self.deleted_topics
            .get(topic)
            .is_none_or(|began| at < *began)
    }

    /// Whether a forced recovery before that time may have given this offset to another record.
    pub fn is_lost(&self, place: &TopicPartition, offset: u64, at: Duration) -> bool {
        self.recoveries.first().is_some_and(|it| *it < at) && self.losses.contains(place, offset)
    }

    /// Whether a fork before that time can make this offset come again (S38).
    pub fn may_repeat(&self, place: &TopicPartition, offset: u64, at: Duration) -> bool {
        self.recoveries.first().is_some_and(|it| *it < at)
            && self.losses.repeated(place).contains(&offset)
    }

    /// How far an end can have gone back until then, because the record before it is lost.
    pub fn fallback(&self, place: &TopicPartition, position: u64, at: Duration) -> u64 {
        match position > 0 && self.is_lost(place, position - 1, at) {
            true => self.losses.offsets(place).start,
            false => position,
        }
    }

    pub fn group_of(&self, program: &str) -> Option<&'a str> {
        self.consumers[program].subscription.group.as_deref()
    }

    /// A time before which the program has read nothing.
    pub fn started(&self, program: &str) -> Duration {
        let connected = self.clients.get(program).map_or(Duration::ZERO, |it| it.0);
        self.consumers.get(program).map_or(connected, |it| it.began)
    }

    /// When the program was asked to close.
    pub fn stopped(&self, program: &str) -> Duration {
        self.stops.get(program).copied().unwrap_or(NEVER)
    }

    /// S28: whether the view of a consumer that was open at that time can have lacked a partition that existed.
    pub fn may_have_missed(&self, program: &str, place: &TopicPartition, at: Duration) -> bool {
        let patience = self
            .clients
            .get(program)
            .map_or(CONFIRMATION, |it| it.1.min(CONFIRMATION));
        *self.openings.get(program).unwrap_or(&at) >= self.started(program) + patience
            && !self.is_named(program, place)
    }

    /// Whether a consumer has looked up the topic, and every view of that name has this partition.
    pub fn is_named(&self, program: &str, place: &TopicPartition) -> bool {
        let topics = &self.consumers[program].subscription.topics;
        matches!(topics, Selection::Names(names) if names.contains(&place.topic))
            && self.created(place) == self.created(&TopicPartition::new(&place.topic, 0))
    }

    /// By how much the clocks of brokers can have been wrong, or have jumped, between these times.
    pub fn clock_steps(&self, [from, to]: [Duration; 2]) -> Duration {
        let present = self
            .changes
            .iter()
            .filter(|it| it.began < to && it.over.saturating_add(CLOCK_MEMORY) > from);
        let steps = present.map(|it| match it.change {
            Change::ClockStep { by_ms, .. } => by_ms.unsigned_abs(),
            _ => 0,
        });
        Duration::from_millis(steps.sum())
    }

    /// For how long all machines were off between these times. The clocks of programs do not count it.
    pub fn aging(&self, [from, to]: [Duration; 2]) -> Duration {
        let present = self
            .changes
            .iter()
            .filter(|it| it.began < to && it.over > from);
        present
            .map(|it| match it.change {
                Change::Age { by } => *by,
                _ => Duration::ZERO,
            })
            .sum()
    }

    /// The events about positions in topics that are kept, each with its group.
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
            self.is_kept(&place.topic, *at)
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

    /// The offset after the last record that was acknowledged before that time, and was not lost then.
    pub fn acknowledged_end(&self, place: &TopicPartition, before: Duration) -> u64 {
        let last = self.log(place, u64::MAX).rfind(|(offset, write)| {
            matches!(write.result, Some((at, SendResult::Written { .. })) if at < before)
                && !self.is_lost(place, *offset, before)
        });
        last.map_or(0, |(offset, _)| offset + 1)
    }

    /// As [`Self::acknowledged_end`] for a time after all forced recoveries, with the offsets that were used again.
    pub fn lasting_end(&self, place: &TopicPartition, before: Duration) -> u64 {
        let acknowledged = self.observations.iter().filter(|it| {
            it.source == ACKNOWLEDGEMENT
                && it.at < before
                && it.place == *place
                && it.era == Some(self.recoveries.len())
        });
        acknowledged
            .map(|it| it.offset + 1)
            .fold(self.acknowledged_end(place, before), u64::max)
    }

    /// An offset beyond which the partition did not end until then: that of a record that was sent later, or the final end.
    pub fn end_max(&self, place: &TopicPartition, at: Duration) -> Option<u64> {
        let later = self
            .log(place, u64::MAX)
            .find(|it| it.1.began > at)
            .map(|it| it.0);
        let last = self.state.topics.get(place).map(|log| {
            log.records
                .keys()
                .next_back()
                .map_or(0, |it| it + 1)
                .max(log.log_start)
        });
        Some(later.or(last)?.max(self.losses.offsets(place).end))
    }

    /// The record that was observed there, unless the offset can have had two.
    pub fn record_at(&self, place: &TopicPartition, offset: u64) -> Option<RecordId> {
        self.logs
            .get(place)?
            .get(&offset)
            .copied()
            .filter(|_| !self.losses.contains(place, offset))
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
                        over: NEVER,
                    },
                );
            }
            Event::ChangeEnded(id, Outcome::Done) => {
                _ = attempts
                    .entry(id)
                    .and_modify(|it| (it.done, it.over) = (at, at))
            }
            Event::ChangeEnded(id, Outcome::Over) => {
                _ = attempts.entry(id).and_modify(|it| it.over = at)
            }
            Event::ChangeEnded(id, Outcome::Refused) => _ = attempts.remove(id),
            _ => {}
        }
    }
    let mut attempts: Vec<_> = attempts.into_values().collect();
    attempts.sort_by_key(|it| it.began);
    attempts
}
