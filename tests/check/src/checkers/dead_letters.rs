//! The cause that a dead letter names is true (S33): its record is poison, is due after its retention, or has had as many crashes as
//! the limit allows.

use std::time::Duration;

use super::crews::crew;
use super::facts::Facts;
use super::loans::{Turn, turns};
use super::offsets::Offsets;
use super::retention::shortest_retention;
use crate::history::{Crew, CrewKind, DeadLetter, JobEnd, POISON};

pub(super) fn all<'a>(facts: &Facts<'a>) -> impl Iterator<Item = &'a DeadLetter> {
    facts.state.topics.values().flat_map(|it| &it.letters)
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let Some(queue) = crew(facts, CrewKind::Queue) else {
        return Vec::new();
    };
    let (offsets, turns) = (Offsets::new(facts), turns(facts));
    let found = all(facts).filter(|letter| {
        let has_cause = has_cause(facts, &offsets, &turns, queue, letter);
        facts.judges(has_cause.is_some()) && has_cause == Some(false)
    });
    found
        .map(|it| format!("{it:?} has no such cause"))
        .collect()
}

/// `None` if a forced recovery can have brought back sessions that held the record.
fn has_cause<'a>(
    facts: &'a Facts<'a>,
    offsets: &Offsets<'a>,
    turns: &[Turn<'a>],
    queue: &'a Crew,
    letter: &DeadLetter,
) -> Option<bool> {
    let DeadLetter {
        record,
        error,
        attempts,
    } = letter;
    let Some(write) = facts.writes.get(record) else {
        return Some(false);
    };
    let mut turns = turns.iter().filter(|it| it.job.record == Some(*record));
    if error.contains(POISON) {
        return Some(turns.any(|it| it.end == Some(JobEnd::GivenUp)));
    }
    // The letter was written before the first commit behind its record that no reset follows, or that nothing else explains.
    let is_only_end = all(facts).filter(|it| it.record == *record).count() == 1
        && !turns.any(|it| it.end == Some(JobEnd::Done))
        && !facts
            .losses
            .records
            .iter()
            .any(|it| it.of_dead_letter() == Some(*record));
    // After a reset of the transform, a result can be stored twice. The error names the copy.
    let seen = facts
        .observations
        .iter()
        .filter(|it| it.record == Some(*record))
        .min_by_key(|it| {
            !error.contains(&format!(
                "partition {} offset {}:",
                it.place.partition, it.offset
            ))
        });
    let written = seen.and_then(|seen| {
        let key = (&*queue.name, &seen.place);
        let is_quiet = |between| offsets.resets(key, between).next().is_none();
        let mut behind = offsets
            .commits(key, facts.end)
            .filter(|it| it.offset > seen.offset);
        Some(
            behind
                .find(|it| {
                    is_quiet([it.since, facts.end])
                        || is_only_end && is_quiet([Duration::ZERO, it.at])
                })?
                .at,
        )
    });
    let life = [write.began, written.unwrap_or(facts.end)];
    if error.contains("is due after") {
        let due = record
            .delay()
            .map(|it| it + facts.clock_steps(life) + facts.slack);
        return Some(
            due >= Some(shortest_retention(facts, &write.sent.topic).unwrap_or(Duration::MAX)),
        );
    }
    let count = error
        .split_once(" workers have crashed")
        .and_then(|it| it.0.rsplit(' ').next()?.parse::<u32>().ok());
    let Some(crashes) = count.filter(|it| (queue.crashes_max..=*attempts).contains(it)) else {
        return Some(false);
    };
    let is_recovered = facts
        .recoveries
        .iter()
        .any(|it| (life[0]..life[1]).contains(it));
    let is_true = crashes <= facts.sessions.crashes(life);
    (!is_recovered).then_some(is_true)
}

#[cfg(test)]
mod tests {
    use super::super::fixture::Run;
    use super::*;
    use crate::history::{Event, Outcome};

    fn run() -> Run {
        Run::with(4).crew(CrewKind::Queue)
    }

    #[test]
    fn record_was_given_up_or_is_due_after_its_retention() {
        run()
            .begin("worker", 0, 1)
            .end(JobEnd::GivenUp)
            .letter(0, POISON)
            .passes(check);
        run()
            .begin("worker", 0, 1)
            .end(JobEnd::Split)
            .letter(0, POISON)
            .fails(check, "#1.0");
        run().letter(0, "anything else").fails(check, "#1.0");
        let late = |ms, record| {
            run()
                .set("retention_ms", ms, Outcome::Done)
                .letter(record, "is due after")
        };
        late(5_000, 3).passes(check);
        late(5_000, 2).fails(check, "#1.2");
        late(20_000, 3).fails(check, "#1.3");
    }

    #[test]
    fn crashes_reach_the_limit_and_are_sessions_lost_while_the_record_was_unfinished() {
        let lose = |run: Run, times| (0..times).fold(run, |run, _| run.lapse("worker"));
        let three = "3 workers have crashed";
        lose(run(), 3).letter(0, three).passes(check);
        lose(run(), 2).letter(0, three).fails(check, "#1.0");
        lose(run(), 3)
            .letter(0, "2 workers have crashed")
            .fails(check, "#1.0");
        lose(run().commit(1), 3)
            .letter(0, three)
            .fails(check, "#1.0");
        let run = lose(run(), 3);
        let gone = Event::Workers {
            programs: Vec::new(),
            asked: run.now,
        };
        run.event(gone)
            .write(1)
            .letter(4, three)
            .fails(check, "#1.4");
    }
}
