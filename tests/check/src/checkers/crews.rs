//! What the checkers of the queue and of the transform share: how far each has committed, and how far it has to.

use std::time::Duration;

use super::catch_up::period;
use super::facts::Facts;
use super::offsets::Offsets;
use super::progress::Key;
use super::retention::possible_start;
use crate::history::{Crew, CrewKind, Event, RecordId};

pub(super) fn crew<'a>(facts: &Facts<'a>, kind: CrewKind) -> Option<&'a Crew> {
    facts.entries.iter().find_map(|entry| match &entry.event {
        Event::Formed(crew) if crew.kind == kind => Some(crew),
        _ => None,
    })
}

/// An offset that a crew owed `after` one time, and had committed `at` another.
pub(super) struct Passed<'a> {
    pub key: Key<'a>,
    pub offset: u64,
    pub after: Duration,
    pub at: Duration,
    pub record: Option<RecordId>,
    pub is_handled: bool,
    pub may_be_deleted: bool,
}

pub(super) fn passed<'a>(
    facts: &Facts<'a>,
    offsets: &Offsets<'a>,
    kind: CrewKind,
) -> Vec<Passed<'a>> {
    let (name, mut all) = (crew(facts, kind).map(|it| &*it.name), Vec::new());
    for &key in offsets.commits.keys().filter(|it| Some(it.0) == name) {
        for (at, (range, after)) in offsets.passed(key).filter_map(|it| Some((it.0.at, it.1?))) {
            let (start, is_kept) = (
                possible_start(facts, key.1, at),
                facts.is_kept(&key.1.topic, at),
            );
            all.extend(range.map(|offset| {
                Passed {
                    key,
                    offset,
                    after,
                    at,
                    record: facts.record_at(key.1, offset),
                    is_handled: offsets
                        .handled(key, offset)
                        .iter()
                        .any(|it| (after..at).contains(it)),
                    may_be_deleted: offset < start || !is_kept,
                }
            }));
        }
    }
    all
}

/// On a healed cluster, each crew commits everything that was acknowledged.
pub(super) fn check_catch_up(facts: &Facts<'_>) -> Vec<String> {
    let Some([began, at]) = period(facts) else {
        return Vec::new();
    };
    let (offsets, mut found) = (Offsets::new(facts), Vec::new());
    for crew in [CrewKind::Queue, CrewKind::Transform]
        .into_iter()
        .filter_map(|kind| crew(facts, kind))
    {
        for place in facts
            .places()
            .filter(|it| crew.topics.contains(&it.topic) && facts.is_kept(&it.topic, at))
        {
            let (end, offset) = (
                facts.lasting_end(place, began),
                offsets.reached((&crew.name, place), at),
            );
            if facts.judges(end > 0) && offset < Some(end) {
                found.push(format!("{place} ends at {end} since {began:.3?}, but at {at:.3?} {} has committed {offset:?}", crew.name));
            }
        }
    }
    found
}
