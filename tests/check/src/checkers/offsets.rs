//! What groups, the queue and the transform have committed and handled, and what resets leave of that.
//!
//! A deletion of the group and a forced recovery count as resets of all its partitions. A reset acts at an unknown moment
//! of its call, and perhaps more than once. It says nothing about commits that are learned after it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use qute_client::Position;

use super::crews::crew;
use super::facts::{Attempt, Facts, NEVER};
use super::progress::Key;
use crate::history::{Change, CrewKind, Entry, Event, JobEnd, Subscription};

/// An offset that was committed at some time from `since` to `at`.
#[derive(Clone, Copy)]
pub(super) struct Commit {
    pub since: Duration,
    pub at: Duration,
    pub offset: u64,
    /// The coordinator has said so. A member knows only a lower bound.
    pub is_exact: bool,
}

/// A change, and the offset that it sets. With `None` the group may begin anew.
pub(super) type Reset<'a> = (&'a Attempt<'a>, Option<u64>);

/// A group has to handle the records from `start` on, each one `after` this time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Debt {
    pub start: u64,
    pub after: Duration,
}

pub(super) struct Offsets<'a> {
    facts: &'a Facts<'a>,
    pub commits: BTreeMap<Key<'a>, Vec<Commit>>,
    handled: BTreeMap<Key<'a>, BTreeMap<u64, Vec<Duration>>>,
    /// Without the queue and the transform.
    pub groups: BTreeMap<&'a str, &'a Subscription>,
}

impl<'a> Offsets<'a> {
    pub fn new(facts: &'a Facts<'a>) -> Self {
        let subscriptions = facts.consumers.values().map(|it| it.subscription);
        let groups = subscriptions
            .filter_map(|it| Some((it.group.as_deref()?, it)))
            .collect();
        let mut this = Self {
            facts,
            commits: BTreeMap::new(),
            handled: BTreeMap::new(),
            groups,
        };
        let [queue, transform] =
            [CrewKind::Queue, CrewKind::Transform].map(|kind| Some(&*crew(facts, kind)?.name));
        for &Entry { at, ref event } in facts.entries {
            let (group, place, offset) = match event {
                Event::Handled {
                    program,
                    place,
                    offset,
                    ..
                } => (facts.group_of(program), place, *offset),
                Event::JobEnded(job, JobEnd::Done) => (queue, &job.place, job.offset),
                Event::Transformed(job) => (transform, &job.place, job.offset),
                Event::Committed {
                    group,
                    place,
                    offset,
                    asked,
                    ..
                } => {
                    let since = asked.unwrap_or_else(|| oldest_member(facts, group, at));
                    let commit = Commit {
                        since,
                        at,
                        offset: *offset,
                        is_exact: asked.is_some(),
                    };
                    this.commits.entry((group, place)).or_default().push(commit);
                    continue;
                }
                _ => continue,
            };
            if let Some(group) = group {
                this.handled
                    .entry((group, place))
                    .or_default()
                    .entry(offset)
                    .or_default()
                    .push(at);
            }
        }
        this
    }

    /// The commits that were known before that time, in order.
    pub fn commits(&self, key: Key<'a>, before: Duration) -> impl Iterator<Item = &Commit> {
        self.commits
            .get(&key)
            .into_iter()
            .flatten()
            .take_while(move |it| it.at < before)
    }

    /// The resets that can have acted between these times.
    pub fn resets(
        &self,
        (name, place): Key<'a>,
        [from, to]: [Duration; 2],
    ) -> impl Iterator<Item = Reset<'a>> + use<'a> {
        let attempts = self
            .facts
            .resets
            .iter()
            .filter(move |it| it.began < to && it.over > from);
        attempts.filter_map(move |it| match it.change {
            Change::ResetGroup { group, .. } | Change::DeleteGroup { group } if group != name => {
                None
            }
            Change::ResetGroup { offsets, .. } => {
                Some((it, offsets.iter().find(|it| it.0 == *place)?.1))
            }
            _ => Some((it, None)),
        })
    }

    /// The lowest committed offset that is possible between these times. `None` if there need not be any.
    pub fn floor(&self, key: Key<'a>, [from, to]: [Duration; 2]) -> Option<u64> {
        let floors = self.commits(key, from).filter_map(|commit| {
            let resets = self.resets(key, [commit.since, to]);
            let offset = resets.map(|it| it.1).chain([Some(commit.offset)]).min()??;
            Some(self.rewound(key, offset, to))
        });
        floors.max()
    }

    /// S38: how far members can have taken a commit back until then: to a fork, or to the mark of an output that has lost results.
    fn rewound(&self, (group, place): Key<'a>, offset: u64, at: Duration) -> u64 {
        let facts = self.facts;
        let repeats_results = facts.losses.inputs.contains(place)
            && facts.recoveries.first().is_some_and(|it| *it < at)
            && crew(facts, CrewKind::Transform).is_some_and(|it| *it.name == *group);
        if repeats_results {
            0
        } else if offset > 0 && facts.may_repeat(place, offset - 1, at) {
            facts.losses.repeated(place).start
        } else {
            offset
        }
    }

    /// The highest commit before that time which no later reset has replaced.
    pub fn reached(&self, key: Key<'a>, at: Duration) -> Option<u64> {
        let stands = |commit: &&Commit| {
            self.resets(key, [commit.since, at])
                .all(|it| it.0.over == NEVER)
        };
        self.commits(key, at)
            .filter(stands)
            .map(|it| it.offset)
            .max()
    }

    /// What the group owes for an offset that it has committed between these times. `None` if it may still begin at the end.
    pub fn debt(&self, key: Key<'a>, [from, to]: [Duration; 2]) -> Option<Debt> {
        // The last reset that has surely acted, and that no recovery can have undone, voids all before it.
        let stands = |it: &Attempt<'_>| {
            it.done < from
                && self
                    .resets(key, [it.began, to])
                    .all(|it| !it.0.is_recovery())
        };
        let last = self
            .resets(key, [Duration::ZERO, to])
            .filter(|it| stands(it.0))
            .last();
        let (mut start, after) = match last {
            Some((reset, _)) => (0, reset.began),
            None if self.is_added(key, to) => (0, Duration::ZERO),
            None => (self.start_after(key, None)?, Duration::ZERO),
        };
        for (reset, offset) in self.resets(key, [after, to]) {
            start = start.max(offset.or_else(|| self.start_after(key, Some(reset)))?);
        }
        Some(Debt { start, after })
    }

    /// Whether the partition was added while the group read its topic.
    fn is_added(&self, (group, place): Key<'a>, at: Duration) -> bool {
        let created = self.facts.created(place);
        let of_topic = || {
            self.commits
                .keys()
                .filter(|it| it.0 == group && it.1.topic == place.topic)
        };
        // A reset drops the number of partitions that the group began with.
        of_topic().any(|it| self.commits(*it, created).next().is_some())
            && of_topic().all(|it| self.resets(*it, [Duration::ZERO, at]).next().is_none())
    }

    /// The highest offset at which the group can have begun, at first or after a reset has left it without an offset.
    fn start_after(&self, key: Key<'a>, reset: Option<&Attempt<'_>>) -> Option<u64> {
        if self
            .groups
            .get(key.0)
            .is_none_or(|it| it.start == Position::Start)
        {
            return Some(0);
        }
        let [began, over] = reset.map_or([Duration::ZERO; 2], |it| [it.began, it.over]);
        let first = self.commits(key, NEVER).find(|it| it.since >= over)?;
        if self
            .resets(key, [began, first.at])
            .all(|it| it.0.began == began)
        {
            return Some(first.offset);
        }
        self.facts.end_max(key.1, first.at)
    }

    /// When the record at this offset was handled.
    pub fn handled(&self, key: Key<'a>, offset: u64) -> &[Duration] {
        self.handled
            .get(&key)
            .and_then(|it| it.get(&offset))
            .map_or(&[], Vec::as_slice)
    }

    /// Those of these offsets that nobody has handled between these times.
    pub fn unhandled(
        &self,
        key: Key<'a>,
        offsets: Range<u64>,
        [from, to]: [Duration; 2],
    ) -> impl DoubleEndedIterator<Item = u64> {
        offsets.filter(move |it| {
            !self
                .handled(key, *it)
                .iter()
                .any(|at| (from..=to).contains(at))
        })
    }

    /// Each commit of a partition, with the owed offsets that it is the first to pass, and since when they are owed.
    pub fn passed(
        &self,
        key: Key<'a>,
    ) -> impl Iterator<Item = (&Commit, Option<(Range<u64>, Duration)>)> {
        let mut checked = BTreeMap::new();
        self.commits(key, NEVER).map(move |commit| {
            let passed = self.debt(key, [commit.since, commit.at]).map(|debt| {
                let checked = checked.entry(debt.after).or_insert(0);
                let start = debt.start.max(*checked);
                *checked = commit.offset.max(start);
                (start..commit.offset, debt.after)
            });
            (commit, passed)
        })
    }
}

/// What a member knows of its commits can be as old as the member.
fn oldest_member(facts: &Facts<'_>, group: &str, at: Duration) -> Duration {
    let members = facts.consumers.iter().filter(|(name, it)| {
        it.subscription.group.as_deref() == Some(group)
            && facts.exited(name).saturating_add(facts.slack) > at
    });
    members.fold(at, |oldest, (_, it)| oldest.min(it.began))
}
