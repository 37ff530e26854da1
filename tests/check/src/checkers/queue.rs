//! A queue loses no job, starts none early or after it is done, and sets aside only what it may (S33).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::crews::{commits, crew, is_judged};
use super::facts::Facts;
use super::retention::possible_start;
use crate::history::{Change, CrewKind, DEAD_LETTERS, Entry, Event, RecordId};

/// Clocks and due times have whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(3);
/// With this limit, no record is set aside for its crashes.
pub(crate) const CRASHES_UNLIMITED: u32 = 1000;

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let Some(queue) = crew(facts, CrewKind::Queue) else {
        return Vec::new();
    };
    let letters = facts
        .state
        .topics
        .iter()
        .filter(|(place, _)| &*place.topic == DEAD_LETTERS);
    let letters = letters.flat_map(|(_, log)| log.records.values().flatten());
    let dead = BTreeSet::from_iter(letters.filter_map(|it| it.of_dead_letter()));
    let may_crash =
        queue.crashes_max < CRASHES_UNLIMITED || !is_judged(facts, DEAD_LETTERS, facts.end);
    let healthy = dead
        .iter()
        .filter(|id| !may_crash && !id.is_poison() && id.delay().is_none());
    let mut found = Vec::from_iter(
        healthy.map(|id| format!("{id:?} has become a dead letter without a cause")),
    );
    found.extend(starts(facts));
    if facts.recoveries.is_empty() {
        found.extend(lost(facts, &dead));
    }
    found
}

fn lost(facts: &Facts<'_>, dead: &BTreeSet<RecordId>) -> Vec<String> {
    let mut done = BTreeMap::new();
    for Entry { at, event } in facts.entries {
        if let Event::JobDone(place, offset) = event {
            done.entry((place, *offset)).or_insert(*at);
        }
    }
    let (mut found, mut checked) = (Vec::new(), BTreeMap::new());
    for (at, place, committed) in commits(facts, CrewKind::Queue) {
        let before = checked.insert(place, committed).unwrap_or(0);
        if committed < before {
            found.push(format!(
                "{place}: the queue has gone back from {before} to {committed} at {at:.3?}"
            ));
        }
        let is_open = |offset: &u64| {
            done.get(&(place, *offset)).is_none_or(|done| *done > at)
                && facts
                    .record_at(place, *offset)
                    .is_some_and(|id| !dead.contains(&id))
        };
        if let Some(offset) = (before..committed)
            .rfind(is_open)
            .filter(|it| *it >= possible_start(facts, place, at))
        {
            found.push(format!("{place} offset {offset} is neither done nor a dead letter, but at {at:.3?} the queue has committed {committed}"));
        }
    }
    found
}

fn starts(facts: &Facts<'_>) -> Vec<String> {
    let (mut found, mut frozen, mut committed) = (Vec::new(), BTreeSet::new(), BTreeMap::new());
    // The cluster's clock does not go back, so it keeps the lead of every step.
    let lead = |at| {
        let begun = facts.changes.iter().take_while(|it| it.began < at);
        let steps = begun.map(|it| match it.change {
            Change::ClockStep { by_ms, .. } => Duration::from_millis(by_ms.unsigned_abs()),
            Change::Age { by } => *by,
            _ => Duration::ZERO,
        });
        steps.sum::<Duration>() + ROUNDING
    };
    for Entry { at, event } in facts.entries {
        match event {
            Event::Frozen(program) => _ = frozen.insert(program),
            Event::Reached(CrewKind::Queue, place, offset) => _ = committed.insert(place, *offset),
            Event::JobBegan {
                program,
                place,
                offset,
                record,
            } => {
                let job =
                    format!("{place} offset {offset}: {program} has begun {record:?} at {at:.3?}");
                let Some((id, write)) = record.and_then(|id| Some((id, facts.writes.get(&id)?)))
                else {
                    found.push(format!("{job}, which nobody has sent"));
                    continue;
                };
                if id
                    .delay()
                    .is_some_and(|delay| *at + lead(*at) < write.began + delay)
                {
                    found.push(format!("{job}, before it was due"));
                }
                if !is_judged(facts, &place.topic, *at) {
                    continue;
                }
                if facts.recoveries.is_empty()
                    && facts
                        .record_at(place, *offset)
                        .is_some_and(|stored| stored != id)
                {
                    found.push(format!("{job}, but another record is there"));
                }
                // A worker may be frozen between the check of its lease and its handler, and deletions move the offset, too.
                if !frozen.contains(program)
                    && committed.get(place) > Some(offset)
                    && *offset >= possible_start(facts, place, *at)
                {
                    found.push(format!("{job}, after it was done"));
                }
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::crews::check_catch_up;
    use super::super::fixture::{Run, id};
    use super::*;

    fn begin(run: Run, offset: u32) -> Run {
        let (program, place) = ("w".into(), run.place.clone());
        run.event(Event::JobBegan {
            program,
            place,
            offset: offset.into(),
            record: Some(id(offset)),
        })
    }

    #[test]
    fn job_is_done_before_its_commit_and_does_not_begin_after_it() {
        let run = Run::with(2).crew(CrewKind::Queue);
        let place = run.place.clone();
        let run = begin(run, 0).event(Event::JobDone(place, 0));
        run.clone().reach(CrewKind::Queue, 1).passes(check);
        run.clone()
            .reach(CrewKind::Queue, 2)
            .fails(check, "offset 1 is neither done");
        begin(run.clone().reach(CrewKind::Queue, 1), 0).fails(check, "after it was done");
        run.reach(CrewKind::Queue, 1)
            .event(Event::CatchUpBegan)
            .fails(check_catch_up, "has committed Some(1)");
    }

    #[test]
    fn delayed_job_waits() {
        let delayed = (0..)
            .find(|it| id(*it).delay() > Some(Duration::from_secs(5)))
            .unwrap();
        let run = Run::with(0).crew(CrewKind::Queue).write(delayed + 1);
        begin(run.clone(), delayed).fails(check, "before it was due");
        begin(run.wait(10), delayed).passes(check);
    }
}
