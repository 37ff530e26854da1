//! A queue loses no job: no commit passes one that is neither done nor a dead letter (S33).

use std::collections::BTreeSet;

use super::crews::passed;
use super::dead_letters;
use super::facts::Facts;
use super::offsets::Offsets;
use crate::history::CrewKind;

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let (offsets, mut found) = (Offsets::new(facts), Vec::new());
    let destroyed = facts
        .losses
        .records
        .iter()
        .filter_map(|it| it.of_dead_letter());
    let dead = BTreeSet::from_iter(
        dead_letters::all(facts)
            .map(|it| it.record)
            .chain(destroyed),
    );
    for job in passed(facts, &offsets, CrewKind::Queue) {
        let (place, offset, at) = (job.key.1, job.offset, job.at);
        let is_finished = job.is_handled || job.record.is_some_and(|id| dead.contains(&id));
        if facts.judges(job.record.is_some() && !job.may_be_deleted) && !is_finished {
            found.push(format!("{place} offset {offset} is neither done nor a dead letter, but at {at:.3?} the queue has committed it"));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::crews::check_catch_up;
    use super::super::fixture::{Run, id};
    use super::*;
    use crate::history::{Change, Event, JobEnd};

    fn run() -> Run {
        Run::with(2)
            .crew(CrewKind::Queue)
            .begin("worker", 0, 1)
            .end(JobEnd::Done)
    }

    #[test]
    fn job_is_finished_before_its_commit_and_again_after_a_reset() {
        run().commit(1).passes(check);
        run().commit(2).letter(1, "").passes(check);
        run().commit(2).fails(check, "offset 1 is neither done");
        run()
            .commit(1)
            .reset(0)
            .commit(1)
            .fails(check, "offset 0 is neither done");
        run()
            .commit(1)
            .event(Event::CatchUpBegan)
            .fails(check_catch_up, "has committed Some(1)");
    }

    #[test]
    fn recovery_excuses_only_what_it_has_destroyed_and_a_shutdown_nothing() {
        run().commit(2).recover(2).fails(check, "offset 1");
        run().recover(2).commit(2).fails(check, "offset 1");
        run().age().commit(2).fails(check, "offset 1");
        let (surviving, destroyed) = ([(id(1), 1)].into(), [(id(1).to_dead_letter(), 0, 0)].into());
        run()
            .commit(2)
            .change(Change::ForcedRecovery {
                surviving,
                destroyed,
                unconfirmed: [].into(),
            })
            .passes(check);
    }
}
