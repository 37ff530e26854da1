//! How far readers and groups have got, and from where on they owe records.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use qute_client::{Position, TopicPartition};

use super::facts::Facts;
use crate::history::{Event, Subscription};

/// A program or a group, and a partition.
pub(super) type Key<'a> = (&'a str, &'a TopicPartition);

#[derive(Default)]
pub(super) struct Progress<'a> {
    /// The positions that each program has had, in order.
    positions: BTreeMap<Key<'a>, Vec<(Duration, u64)>>,
    /// When each program first knew a position.
    opened: BTreeMap<&'a str, Duration>,
    /// When each group first handled each offset.
    handled: BTreeMap<Key<'a>, BTreeMap<u64, Duration>>,
    commits: BTreeMap<Key<'a>, Vec<(Duration, u64)>>,
    pub groups: BTreeMap<&'a str, &'a Subscription>,
}

impl<'a> Progress<'a> {
    pub fn new(facts: &Facts<'a>) -> Self {
        let mut this = Self::default();
        for subscription in facts.consumers.values().map(|it| it.subscription) {
            this.groups
                .extend(subscription.group.as_deref().map(|it| (it, subscription)));
        }
        for (at, group, event) in facts.positions() {
            match (event, group) {
                (
                    Event::Positioned {
                        program,
                        place,
                        offset,
                        ..
                    }
                    | Event::Received {
                        program,
                        place,
                        offset,
                        ..
                    },
                    _,
                ) => {
                    let next = offset + u64::from(matches!(event, Event::Received { .. }));
                    this.positions
                        .entry((program, place))
                        .or_default()
                        .push((at, next));
                    this.opened.entry(program).or_insert(at);
                }
                (Event::Handled { place, offset, .. }, Some(group)) => {
                    this.handled
                        .entry((group, place))
                        .or_default()
                        .entry(*offset)
                        .or_insert(at);
                }
                (Event::Committed { place, offset, .. }, Some(group)) => {
                    this.commits
                        .entry((group, place))
                        .or_default()
                        .push((at, *offset));
                }
                _ => {}
            }
        }
        this
    }

    /// The positions of a program before that time, in order.
    pub fn positions(
        &self,
        key: Key<'a>,
        before: Duration,
    ) -> impl DoubleEndedIterator<Item = u64> {
        offsets_before(self.positions.get(&key), before)
    }

    /// The offsets that a group was known to have committed before that time, in order.
    pub fn commits(&self, key: Key<'a>, before: Duration) -> impl Iterator<Item = u64> {
        offsets_before(self.commits.get(&key), before)
    }

    /// Whether the program has shown that its view of the cluster has this partition.
    pub fn knows(&self, (program, place): Key<'a>) -> bool {
        let next = self.positions.range((program, place)..).next();
        next.is_some_and(|(key, _)| key.0 == program && key.1.topic == place.topic)
    }

    /// Where a reader begins, if that follows from its subscription.
    pub fn reader_start(&self, facts: &Facts<'_>, (program, place): Key<'a>) -> Option<u64> {
        let is_added = self
            .opened
            .get(program)
            .is_some_and(|at| *at < facts.created(place));
        (is_added || facts.consumers[program].subscription.start == Position::Start).then_some(0)
    }

    /// From where on a group has to handle records. `None` if it may still begin at the end.
    pub fn group_start(&self, facts: &Facts<'_>, key: Key<'a>, at: Duration) -> Option<u64> {
        let (group, place) = key;
        let is_added = || {
            let created = facts.created(place);
            let mut of_topic = self
                .commits
                .keys()
                .filter(|it| it.0 == group && it.1.topic == place.topic);
            // A reset drops the number of partitions that the group began with.
            of_topic.any(|it| self.commits(*it, created).next().is_some())
                && facts.resets(group, at).next().is_none()
        };
        let start = match self.groups.get(group)?.start == Position::Start || is_added() {
            true => 0,
            false => self.commits(key, at).next()?,
        };
        let resets = facts.resets(group, at).filter(|it| it.0 == place);
        Some(resets.fold(start, |start, it| start.max(it.1)))
    }

    /// Those of these offsets that no member of the group has handled before that time.
    pub fn unhandled(
        &self,
        key: Key<'a>,
        offsets: Range<u64>,
        before: Duration,
    ) -> impl DoubleEndedIterator<Item = u64> {
        let handled = self.handled.get(&key);
        offsets.filter(move |offset| {
            handled
                .and_then(|it| it.get(offset))
                .is_none_or(|at| *at > before)
        })
    }
}

fn offsets_before(
    series: Option<&Vec<(Duration, u64)>>,
    before: Duration,
) -> impl DoubleEndedIterator<Item = u64> {
    let series = series.map_or(&[][..], Vec::as_slice);
    series[..series.partition_point(|it| it.0 < before)]
        .iter()
        .map(|it| it.1)
}
