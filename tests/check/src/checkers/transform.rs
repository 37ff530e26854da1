//! A transform stores the results of each input once, before it commits the input, and in the order of the inputs (S32).

use std::collections::BTreeMap;

use super::crews::{commits, is_judged};
use super::facts::Facts;
use super::retention::possible_start;
use crate::history::{CrewKind, FIRST_TOPIC};

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let (mut found, mut firsts) = (Vec::new(), BTreeMap::new());
    for seen in facts
        .observations
        .iter()
        .filter(|it| is_judged(facts, FIRST_TOPIC, it.at))
    {
        if let Some(id) = seen.record.filter(|id| id.is_result()) {
            let first = *firsts.entry(id).or_insert(seen);
            if (&first.place, first.offset) != (&seen.place, seen.offset) {
                found.push(format!("{seen} repeats {first}"));
            }
        }
    }
    if !is_judged(facts, FIRST_TOPIC, facts.end) {
        return found;
    }
    let outputs = || {
        facts
            .state
            .topics
            .iter()
            .filter(|(place, _)| &*place.topic == FIRST_TOPIC)
    };
    let (mut checked, mut lasts) = (BTreeMap::new(), BTreeMap::new());
    for (at, place, committed) in commits(facts, CrewKind::Transform) {
        let (before, start) = (
            checked.entry(place).or_insert(0),
            possible_start(facts, place, at),
        );
        let inputs = (*before..committed)
            .filter_map(|offset| Some((offset, facts.record_at(place, offset)?)));
        *before = committed.max(*before);
        for (offset, id) in
            inputs.flat_map(|(offset, input)| input.results().map(move |id| (offset, id)))
        {
            let Some(seen) = firsts.get(&id) else {
                let may_be_deleted = outputs().any(|(place, log)| {
                    log.log_start > 0 && (place.partition == 0 || !id.is_pinned_result())
                });
                if offset >= start && !may_be_deleted {
                    found.push(format!("{place} offset {offset} is committed at {at:.3?}, but its result {id:?} is missing"));
                }
                continue;
            };
            if lasts.insert((place, &seen.place), seen.offset) > Some(seen.offset) {
                found.push(format!(
                    "{seen} has overtaken a result of an earlier input than {place} offset {offset}"
                ));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use qute_client::TopicPartition;

    use super::super::fixture::{Run, id};
    use super::*;

    #[test]
    fn results_are_stored_once_and_in_order() {
        let results = Vec::from_iter((0..4).flat_map(|sequence| id(sequence).results()));
        let storing = |places: &[usize]| {
            let mut run = Run::with(4).reach(CrewKind::Transform, 4);
            run.place = TopicPartition::new(FIRST_TOPIC, 0);
            run.log().records = (0..)
                .zip(places.iter().map(|it| Some(results[*it])))
                .collect();
            run
        };
        assert_eq!(results.len(), 3);
        storing(&[0, 1, 2]).passes(check);
        storing(&[0, 1, 2, 2]).fails(check, "repeats");
        storing(&[0, 1]).fails(check, "is missing");
        storing(&[2, 0, 1]).fails(check, "has overtaken");
    }
}
