//! Nobody misses a record that is acknowledged after a forced recovery at the offset of a lost one (S38).
//!
//! Offsets cannot show that, since the lost record was handled at the same one. So this part of `catch_up` goes by the records.

use std::collections::BTreeSet;
use std::time::Duration;

use super::crews::crew;
use super::dead_letters;
use super::facts::{ACKNOWLEDGEMENT, Facts, Observation};
use super::offsets::Offsets;
use super::retention::allowed_start;
use crate::history::{CrewKind, Event, JobEnd};

/// Judges what was acknowledged before the catch-up `began`.
pub(super) fn missed<'a>(
    facts: &'a Facts<'a>,
    offsets: &Offsets<'a>,
    [began, at]: [Duration; 2],
) -> Vec<String> {
    let groups = offsets.groups.iter().map(|(name, it)| (*name, &it.topics));
    let crews = [CrewKind::Queue, CrewKind::Transform]
        .into_iter()
        .filter_map(|kind| crew(facts, kind));
    let groups = Vec::from_iter(groups.chain(crews.map(|it| (&*it.name, &it.topics))));
    let mut found = Vec::new();
    for new in &facts.observations {
        let (place, offset) = (&new.place, new.offset);
        let is_owed = new.source == ACKNOWLEDGEMENT
            && new.at < began
            && facts.is_lost(place, offset, new.at)
            && new
                .record
                .is_some_and(|id| !facts.losses.records.contains(&id))
            && facts.is_kept(&place.topic, at)
            && offset >= allowed_start(facts, place, at);
        if !is_owed {
            continue;
        }
        let mut debtors = readers_of_the_offset(facts, new, at);
        for &(group, topics) in &groups {
            let debt = offsets.debt((group, place), [at, at]);
            if topics.contains(&place.topic) && debt.is_some_and(|it| it.start <= offset) {
                debtors.insert(group);
            }
        }
        let finishers = finishers(facts, new);
        for name in debtors {
            facts.judges(true);
            if !finishers.contains(name) {
                found.push(format!(
                    "{name} has missed {new}, which has the offset of a lost record"
                ));
            }
        }
    }
    found
}

/// The running readers that have got any record at this offset since their last seek.
fn readers_of_the_offset<'a>(
    facts: &Facts<'a>,
    new: &Observation<'_>,
    at: Duration,
) -> BTreeSet<&'a str> {
    let mut readers = BTreeSet::<&str>::new();
    for (_, _, event) in facts.positions().filter(|it| it.1.is_none()) {
        match event {
            Event::Received {
                program,
                place,
                offset,
                ..
            } if *place == new.place && *offset == new.offset => {
                readers.insert(&**program);
            }
            Event::Positioned { program, place, .. } if *place == new.place => {
                readers.remove(&**program);
            }
            _ => {}
        }
    }
    readers.retain(|it| facts.exited(it) > at && !facts.consumers[*it].subscription.is_bounded);
    readers
}

/// The programs that have got this record, and the groups that have finished it.
fn finishers<'a>(facts: &Facts<'a>, new: &Observation<'_>) -> BTreeSet<&'a str> {
    let [queue, transform] =
        [CrewKind::Queue, CrewKind::Transform].map(|kind| Some(&*crew(facts, kind)?.name));
    let mut names = BTreeSet::new();
    for entry in facts.entries {
        let (name, record) = match &entry.event {
            Event::Received {
                program, record, ..
            } => (Some(&**program), *record),
            Event::Handled {
                program, record, ..
            } => (facts.group_of(program), *record),
            Event::JobEnded(job, JobEnd::Done | JobEnd::GivenUp) => (queue, job.record),
            Event::Transformed(job) => (transform, job.record),
            _ => continue,
        };
        names.extend(name.filter(|_| record == new.record));
    }
    if dead_letters::all(facts).any(|it| Some(it.record) == new.record) {
        names.extend(queue);
    }
    names
}

#[cfg(test)]
mod tests {
    use qute_client::Position;

    use super::super::catch_up::check;
    use super::super::fixture::{Run, id};
    use super::*;
    use crate::history::Job;

    /// Record 2 takes the offset of record 1.
    fn forked(run: Run) -> Run {
        run.recover(1)
            .stored(&[0])
            .write(1)
            .commit(2)
            .event(Event::CatchUpBegan)
    }

    #[test]
    fn s38_reader_gets_the_new_record_unless_it_seeks_past_it() {
        let run = || forked(Run::with(2).reader("r", |_| {}).receive("r", &[0, 1]));
        run().fails(check, "r has missed #1.2");
        run().receive("r", &[1]).passes(check);
        run().seek("r", Position::End, 2).passes(check);
    }

    #[test]
    fn s38_group_queue_and_transform_finish_the_new_record() {
        let run = || Run::with(2);
        let job = Job {
            record: Some(id(2)),
            ..run().job("m", 1, 1)
        };
        let handled = Event::Handled {
            program: "m".into(),
            place: run().place,
            offset: 1,
            record: job.record,
            epoch: None,
        };
        for (before, finish) in [
            (run().member("m", |_| {}).handle("m", &[0, 1]), handled),
            (
                run().crew(CrewKind::Queue),
                Event::JobEnded(job.clone(), JobEnd::Done),
            ),
            (run().crew(CrewKind::Transform), Event::Transformed(job)),
        ] {
            let after = forked(before);
            after.fails(check, "g has missed #1.2");
            after.event(finish).passes(check);
        }
    }
}
