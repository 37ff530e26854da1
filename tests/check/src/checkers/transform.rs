//! A transform stores the results of each input once, before it commits the input, and in the order of the inputs (S32).
//!
//! A reset makes a new writer. So an input from its offset on that the old writer has handled can have its results stored
//! again, once for each further call of its handler.

use std::collections::BTreeMap;
use std::time::Duration;

use qute_client::TopicPartition;

use super::crews::{Passed, crew, passed};
use super::facts::{Facts, NEVER, Observation};
use super::offsets::Offsets;
use super::progress::Key;
use crate::history::{Change, CrewKind, Entry, Event, FIRST_TOPIC, RecordId};

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let Some(crew) = crew(facts, CrewKind::Transform) else {
        return Vec::new();
    };
    let (offsets, mut found, mut lasts) = (Offsets::new(facts), Vec::new(), BTreeMap::new());
    let (copies, repeats) = (copies(facts), repeats(facts, &offsets, &crew.name));
    for (id, copies) in &copies {
        if let Some(seen) = copies.get(1 + repeats.get(id).unwrap_or(&0)) {
            found.push(format!("{seen} repeats {}", copies[0]));
        }
    }
    for input in passed(facts, &offsets, CrewKind::Transform) {
        let Passed {
            key: (_, place),
            offset,
            at,
            ..
        } = input;
        let Some(record) = input.record else {
            facts.judges(false);
            continue;
        };
        if !input.is_handled && !input.may_be_deleted {
            found.push(format!(
                "{place} offset {offset} is committed at {at:.3?}, but was not handled"
            ));
        }
        for id in record.results() {
            let Some(copies) = copies.get(&id) else {
                if facts.judges(!input.may_be_deleted && !may_be_gone(facts, id)) {
                    found.push(format!("{place} offset {offset} is committed at {at:.3?}, but its result {id:?} is missing"));
                }
                continue;
            };
            // Of a repeated result, one copy has to be in order. That can be told if all are known, and in one partition.
            let seen = copies[0];
            let are_comparable =
                || !may_be_gone(facts, id) && copies.iter().all(|it| it.place == seen.place);
            if !facts.judges(input.is_handled && (!repeats.contains_key(&id) || are_comparable())) {
                continue;
            }
            let last = lasts.entry((place, &seen.place, input.after)).or_insert(0);
            if let Some(next) = copies
                .iter()
                .map(|it| it.offset)
                .filter(|it| it >= last)
                .min()
            {
                *last = next;
            } else {
                found.push(format!(
                    "{seen} has overtaken a result of an earlier input than {place} offset {offset}"
                ));
            }
        }
    }
    found
}

/// Where each result is stored, apart from what a forced recovery has lost.
fn copies<'a>(facts: &'a Facts<'a>) -> BTreeMap<RecordId, Vec<&'a Observation<'a>>> {
    let mut all = BTreeMap::<_, Vec<&Observation<'_>>>::new();
    for seen in facts
        .observations
        .iter()
        .filter(|it| it.era == Some(facts.recoveries.len()))
    {
        if let Some(id) = seen.record.filter(|id| id.is_result()) {
            let copies = all.entry(id).or_default();
            if copies
                .iter()
                .all(|it| (&it.place, it.offset) != (&seen.place, seen.offset))
            {
                copies.push(seen);
            }
        }
    }
    all
}

/// How often resets allow each result to be stored again.
fn repeats<'a>(
    facts: &Facts<'a>,
    offsets: &Offsets<'a>,
    group: &'a str,
) -> BTreeMap<RecordId, usize> {
    let (mut firsts, mut repeats) = (BTreeMap::new(), BTreeMap::new());
    for &Entry { at, ref event } in facts.entries {
        if let Event::Transformed(job) = event
            && let Some(input) = job.record
        {
            let (key, first) = ((group, &job.place), *firsts.entry(input).or_insert(at));
            let mut resets = offsets.resets(key, [Duration::ZERO, at]);
            if first < at
                && resets.any(|(it, to)| {
                    to <= Some(job.offset) && first < taken_over(facts, offsets, key, it.over)
                })
            {
                input
                    .results()
                    .for_each(|id| *repeats.entry(id).or_default() += 1);
            }
        }
    }
    repeats
}

/// When the writer from before a reset had surely stopped: its successor had moved the committed offset.
fn taken_over<'a>(
    facts: &Facts<'a>,
    offsets: &Offsets<'a>,
    key: Key<'a>,
    reset: Duration,
) -> Duration {
    let mut later = offsets.commits(key, NEVER).filter(|it| it.since > reset);
    let start = later
        .next()
        .map_or(0, |it| it.offset)
        .max(facts.losses.offsets(key.1).end);
    later.find(|it| it.offset > start).map_or(NEVER, |it| it.at)
}

/// Whether a forced recovery has destroyed this result, or it was made before a trim that has deleted unknown records.
fn may_be_gone(facts: &Facts<'_>, id: RecordId) -> bool {
    let made = facts.writes.get(&id).map_or(NEVER, |it| it.began);
    let mut later = facts.changes.iter().filter(|it| made < it.began);
    facts.losses.records.contains(&id)
        || later.any(|it| match it.change {
            Change::Trim {
                topic,
                partition,
                before,
            } if topic == FIRST_TOPIC && (*partition == 0 || !id.is_pinned_result()) => {
                let place = TopicPartition::new(topic.as_str(), *partition);
                (0..*before).any(|offset| facts.record_at(&place, offset).is_none())
            }
            _ => false,
        })
}

#[cfg(test)]
mod tests {
    use qute_client::TopicPartition;

    use super::super::fixture::{Run, id};
    use super::*;

    fn handle(run: Run, inputs: std::ops::Range<u32>) -> Run {
        inputs.fold(run, |run, input| {
            let job = run.job("transformer", input, 1);
            run.event(Event::Transformed(job))
        })
    }

    fn run() -> Run {
        handle(Run::with(4).crew(CrewKind::Transform), 0..4).commit(4)
    }

    /// Results 0 and 1 are those of input 0, result 2 is of input 2, and 3 and 4 are of input 4.
    fn storing(mut run: Run, places: &[usize]) -> Run {
        let results = Vec::from_iter((0..5).flat_map(|sequence| id(sequence).results()));
        run.place = TopicPartition::new(FIRST_TOPIC, 0);
        run.log().records = (0..)
            .zip(places.iter().map(|it| Some(results[*it])))
            .collect();
        run
    }

    #[test]
    fn results_are_stored_once_and_in_order_also_around_a_recovery_or_a_shutdown() {
        for run in [run(), run().recover(4), run().age()] {
            storing(run.clone(), &[0, 1, 2]).passes(check);
            storing(run.clone(), &[0, 1, 2, 2]).fails(check, "repeats");
            storing(run.clone(), &[0, 1]).fails(check, "is missing");
            storing(run, &[2, 0, 1]).fails(check, "has overtaken");
        }
    }

    #[test]
    fn reset_repeats_only_earlier_inputs_from_its_offset_on() {
        let again = || handle(run().reset(2).commit(2), 0..4).commit(4);
        storing(again(), &[0, 1, 2, 2]).passes(check);
        storing(again(), &[0, 1, 2, 2, 2]).fails(check, "repeats");
        storing(again(), &[0, 1, 2, 0]).fails(check, "repeats");
        storing(
            handle(handle(again().write(1), 4..5), 4..5),
            &[0, 1, 2, 3, 3],
        )
        .fails(check, "repeats");
        storing(run().reset(2).commit(4), &[0, 1, 2]).fails(check, "was not handled");
    }
}
