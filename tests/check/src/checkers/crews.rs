//! What the checkers of the queue and of the transform share: how far each has committed, and how far it has to.

use std::collections::BTreeMap;
use std::time::Duration;

use qute_client::TopicPartition;

use super::facts::Facts;
use super::retention::allowed_start;
use crate::history::{Change, Crew, CrewKind, Entry, Event};

pub(super) fn crew<'a>(facts: &Facts<'a>, kind: CrewKind) -> Option<&'a Crew> {
    facts.entries.iter().find_map(|entry| match &entry.event {
        Event::Formed(crew) if crew.kind == kind => Some(crew),
        _ => None,
    })
}

/// Whether the offsets of a crew in this topic count at that time. They expire while all machines are off.
pub(super) fn is_judged(facts: &Facts<'_>, topic: &str, at: Duration) -> bool {
    let mut agings = facts
        .changes
        .iter()
        .filter(|it| matches!(it.change, Change::Age { .. }));
    facts.is_judged(None, topic, at) && agings.all(|it| at < it.began)
}

/// Each committed offset that can be judged, with the time by which it was stored.
pub(super) fn commits<'a>(
    facts: &Facts<'a>,
    kind: CrewKind,
) -> impl Iterator<Item = (Duration, &'a TopicPartition, u64)> {
    facts
        .entries
        .iter()
        .filter_map(move |Entry { at, event }| match event {
            Event::Reached(crew, place, offset)
                if *crew == kind && is_judged(facts, &place.topic, *at) =>
            {
                Some((*at, place, *offset))
            }
            _ => None,
        })
}

/// On a healed cluster, each crew commits everything that was acknowledged, also after a forced recovery or an expiry.
pub(super) fn check_catch_up(facts: &Facts<'_>) -> Vec<String> {
    let time_of = |is: fn(&Event) -> bool| Some(facts.entries.iter().rfind(|it| is(&it.event))?.at);
    let Some(began) = time_of(|it| matches!(it, Event::CatchUpBegan)) else {
        return Vec::new();
    };
    let at = time_of(|it| matches!(it, Event::CatchUpEnded)).unwrap_or(facts.end);
    let (mut found, mut reached) = (Vec::new(), BTreeMap::new());
    for entry in facts.entries.iter().take_while(|it| it.at < at) {
        if let Event::Reached(kind, place, offset) = &entry.event {
            reached.insert((*kind, place), *offset);
        }
    }
    for crew in [CrewKind::Queue, CrewKind::Transform]
        .into_iter()
        .filter_map(|kind| crew(facts, kind))
    {
        for place in facts
            .places()
            .filter(|it| crew.topics.contains(&it.topic) && facts.is_kept(&it.topic, at))
        {
            let (end, offset) = (
                facts.end_since_recovery(place, began),
                reached.get(&(crew.kind, place)),
            );
            if offset < Some(&end) && allowed_start(facts, place, at) < end {
                found.push(format!("{place} ends at {end} since {began:.3?}, but at {at:.3?} {} has committed {offset:?}", crew.name));
            }
        }
    }
    found
}
