//! How a queue lends its records (S33):
//!
//! - A job begins when it is due, with one worker at a time, after its back-off, and not once it is done.
//! - Each failure and each lost session of its worker counts one attempt, and nothing else does.
//! - A loop has one suspect at most. `run` makes the last attempt of a suspect alone, and none after it.

use std::collections::BTreeMap;
use std::time::Duration;

use qute_client::TopicPartition;

use super::crews::crew;
use super::facts::{Facts, NEVER};
use super::offsets::Offsets;
use super::retention::possible_start;
use crate::history::{Crew, CrewKind, Entry, Event, Job, JobEnd};

/// Clocks and due times have whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(3);

/// One call of a handler.
#[derive(Clone, Copy)]
pub(super) struct Turn<'a> {
    pub job: &'a Job,
    /// The worker had the loan at some time from `lent` to `began`.
    pub lent: Duration,
    began: Duration,
    pub ended: Duration,
    pub end: Option<JobEnd>,
}

/// All turns, in the order of their beginnings.
pub(super) fn turns<'a>(facts: &Facts<'a>) -> Vec<Turn<'a>> {
    let mut turns = Vec::<Turn<'a>>::new();
    for &Entry { at, ref event } in facts.entries {
        match event {
            Event::JobBegan(job) => turns.push(Turn {
                job,
                lent: facts.sessions.decided(&job.program, at),
                began: at,
                ended: NEVER,
                end: None,
            }),
            Event::JobEnded(job, end) => {
                if let Some(turn) = turns
                    .iter_mut()
                    .rfind(|it| it.end.is_none() && it.job == job)
                {
                    (turn.ended, turn.end) = (at, Some(*end));
                }
            }
            _ => {}
        }
    }
    turns
}

/// The attempts before this one that no failure of the `earlier` turns explains.
fn crashes_before(job: &Job, earlier: &[Turn<'_>]) -> u32 {
    let failed = earlier
        .iter()
        .map(|it| matches!(it.end, Some(JobEnd::Failed(_) | JobEnd::Split)));
    job.attempt
        .saturating_sub(1 + failed.map(u32::from).sum::<u32>())
}

struct Loans<'a> {
    facts: &'a Facts<'a>,
    offsets: Offsets<'a>,
    queue: &'a Crew,
    earlier: BTreeMap<(&'a TopicPartition, u64), Vec<Turn<'a>>>,
    /// The last suspect of each worker.
    suspects: BTreeMap<&'a str, Turn<'a>>,
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let Some(queue) = crew(facts, CrewKind::Queue) else {
        return Vec::new();
    };
    let mut loans = Loans {
        facts,
        offsets: Offsets::new(facts),
        queue,
        earlier: BTreeMap::new(),
        suspects: BTreeMap::new(),
    };
    let found = turns(facts).into_iter().filter_map(|turn| {
        let (
            Job {
                program,
                place,
                offset,
                attempt,
                ..
            },
            at,
        ) = (turn.job, turn.began);
        let fault = loans.fault(turn);
        loans
            .earlier
            .entry((place, *offset))
            .or_default()
            .push(turn);
        Some(format!(
            "{place} offset {offset}: {program} has begun attempt {attempt} at {at:.3?}, {}",
            fault?
        ))
    });
    found.collect()
}

impl<'a> Loans<'a> {
    fn fault(&mut self, turn: Turn<'a>) -> Option<String> {
        let (facts, job, at) = (self.facts, turn.job, turn.began);
        let Some((id, write)) = job.record.and_then(|id| Some((id, facts.writes.get(&id)?))) else {
            return Some("but nobody has sent that record".into());
        };
        let lead = facts.clock_steps([write.began, at]) + facts.aging([Duration::ZERO, at]);
        if id
            .delay()
            .is_some_and(|delay| at + lead + ROUNDING < write.began + delay)
        {
            return Some("before it was due".into());
        }
        if !facts
            .judges(self.is_valid(turn, at) && !facts.sessions.has_just_thawed(&job.program, at))
        {
            return None;
        }
        let key = (&*self.queue.name, &job.place);
        // Deletions move the committed offset, too.
        if self.offsets.floor(key, [turn.lent, at]) > Some(job.offset)
            && job.offset >= possible_start(facts, &job.place, at)
        {
            return Some("after it was done".into());
        }
        let earlier = self
            .earlier
            .get(&(&job.place, job.offset))
            .map_or(&[][..], Vec::as_slice);
        let crashes = crashes_before(job, earlier);
        let is_recovered = facts
            .recoveries
            .iter()
            .any(|it| (write.began..at).contains(it));
        if crashes > facts.sessions.crashes([write.began, at]) && !is_recovered {
            return Some("but failures and lost sessions explain fewer".into());
        }
        self.after(earlier, turn).or_else(|| self.suspect(turn))
    }

    /// Whether no reset can have ended the loan of this turn until then. Its worker learns of that only later.
    fn is_valid(&self, Turn { job, .. }: Turn<'a>, until: Duration) -> bool {
        let facts = self.facts;
        let sent = job
            .record
            .and_then(|id| facts.writes.get(&id))
            .map_or(Duration::ZERO, |it| it.began);
        let since = sent.max(facts.started(&job.program));
        facts.is_kept(&job.place.topic, until)
            && !facts.may_repeat(&job.place, job.offset, until)
            && self
                .offsets
                .resets((&self.queue.name, &job.place), [since, until])
                .next()
                .is_none()
    }

    /// Compares a turn with the last one of the same record.
    fn after(&self, earlier: &[Turn<'a>], turn: Turn<'a>) -> Option<String> {
        let (facts, sessions, at) = (self.facts, &self.facts.sessions, turn.began);
        let (last, before) = earlier.split_last()?;
        let (holder, between) = (&*last.job.program, [last.lent, at]);
        if !self.is_valid(*last, at) || sessions.has_just_thawed(holder, last.began) {
            return None;
        }
        let end = last.end.filter(|_| last.ended < at);
        let drift = facts.clock_steps(between) + facts.aging(between) + ROUNDING;
        // A confirmed leave has settled what had ended before.
        let is_settled = last.ended.saturating_add(facts.slack) < facts.stopped(holder).min(at)
            && matches!(end, Some(JobEnd::Done | JobEnd::Failed(_)));
        match end {
            _ if sessions
                .lapses(holder, between)
                .any(|it| it.is_crash || !is_settled) => {}
            Some(JobEnd::Split) if *holder == *turn.job.program => {}
            None | Some(JobEnd::Split) => return Some(format!("while {holder} has it")),
            Some(JobEnd::Done | JobEnd::GivenUp) => {
                return Some(format!("after {holder} has finished it"));
            }
            Some(JobEnd::Failed(pause)) if at + drift < last.ended + pause => {
                return Some(format!(
                    "within the pause of {pause:?} from {:.3?}",
                    last.ended
                ));
            }
            Some(JobEnd::Failed(_)) => {}
        }
        // The queue does not learn of the attempt that has split a batch.
        if before
            .iter()
            .chain([last])
            .any(|it| it.end == Some(JobEnd::Split))
        {
            return None;
        }
        let may_have_left = facts.stopped(holder) < at;
        // A suspect that its worker has to stop goes back without an attempt, which would clear its crashes.
        let is_stopped_suspect = crashes_before(last.job, before) > 0
            && (last.end.is_none() || !sessions.runs.contains(holder))
            && (sessions.lapses(holder, [last.lent, last.ended.min(at)])).any(|it| !it.is_exit);
        let is_counted = !may_have_left && !is_stopped_suspect && end != Some(JobEnd::GivenUp);
        // A worker that returns gives back a job whose dead letter it has not begun. One that is not due again forgets its attempts.
        let least = match turn.job.record.and_then(|it| it.delay()) {
            Some(_) if !facts.clock_steps(between).is_zero() => 1,
            _ => last.job.attempt + u32::from(is_counted),
        };
        let most = last.job.attempt
            + u32::from(matches!(end, Some(JobEnd::Failed(_))))
            + sessions.crashes(between);
        (!(least..=most).contains(&turn.job.attempt))
            .then(|| format!("instead of one of {least}..={most}"))
    }

    /// The last turns of a record in a row whose workers were killed with it.
    fn crashed<'t>(
        &self,
        earlier: &'t [Turn<'a>],
        at: Duration,
    ) -> impl Iterator<Item = &'t Turn<'a>> {
        let facts = self.facts;
        earlier.iter().rev().take_while(move |it| {
            let program = &*it.job.program;
            it.end.is_none()
                && facts.exited(program) < at
                && facts.stopped(program) == NEVER
                && facts.sessions.lapses(program, [it.lent, at]).count() == 1
                && self.is_valid(**it, at)
                && facts.clock_steps([it.lent, at]).is_zero()
        })
    }

    fn suspect(&mut self, turn: Turn<'a>) -> Option<String> {
        let (facts, program, at) = (self.facts, &*turn.job.program, turn.began);
        let earlier = self
            .earlier
            .get(&(&turn.job.place, turn.job.offset))
            .map_or(&[][..], Vec::as_slice);
        let crashes: u32 = self.crashed(earlier, at).map(|_| 1).sum();
        let (is_run, alone_from) = (
            facts.sessions.runs.contains(program),
            (self.queue.crashes_max - 1).max(1),
        );
        // A further attempt that no handler has seen can have been a shared crash.
        let was_alone = |it: &Turn<'_>| {
            facts.sessions.runs.contains(&*it.job.program) && it.job.attempt + 1 == turn.job.attempt
        };
        if is_run && crashes > alone_from && earlier.last().is_some_and(was_alone) {
            return Some(format!("after {crashes} crashes"));
        }
        let is_restricted = crashes >= if is_run { alone_from } else { 1 };
        let before = match is_restricted {
            true => self.suspects.insert(program, turn),
            false => self.suspects.get(program).copied().filter(|_| is_run),
        };
        let all = self
            .earlier
            .values()
            .take_while(|_| is_run && is_restricted)
            .filter_map(|it| it.last().copied());
        let other = all.chain(before).find(|other| {
            other.ended > at
                && *other.job.program == *program
                && self.is_valid(*other, at)
                && !facts.sessions.may_have_lapsed(program, [other.lent, at])
        })?;
        Some(format!(
            "with a suspect, beside {} offset {}",
            other.job.place, other.job.offset
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{Run, id};
    use super::*;
    use crate::history::Change;

    const A: &str = "worker-a";
    const B: &str = "worker-b";

    fn run() -> Run {
        Run::with(2).crew(CrewKind::Queue).begin(A, 0, 1)
    }

    #[test]
    fn job_has_one_holder_until_that_loses_its_session() {
        run().begin(B, 0, 1).fails(check, "while worker-a has it");
        run().begin(A, 0, 1).fails(check, "while worker-a has it");
        run().lapse(A).begin(B, 0, 2).passes(check);
        run()
            .begin(B, 0, 1)
            .wait(5)
            .lapse(A)
            .fails(check, "while worker-a has it");
        run()
            .end(JobEnd::Done)
            .begin(B, 0, 1)
            .fails(check, "has finished it");
    }

    #[test]
    fn freeze_excuses_only_what_begins_at_the_thaw() {
        let thawed = run()
            .end(JobEnd::Done)
            .event(Event::Frozen(B.into()))
            .commit(1)
            .event(Event::Thawed(B.into()));
        thawed.clone().at_once().begin(B, 0, 1).passes(check);
        thawed.begin(B, 0, 1).fails(check, "after it was done");
    }

    #[test]
    fn reset_excuses_only_earlier_records() {
        run().reset(0).begin(B, 0, 1).passes(check);
        run()
            .reset(0)
            .write(1)
            .begin(A, 2, 1)
            .begin(B, 2, 1)
            .fails(check, "has it");
    }

    #[test]
    fn failures_and_lost_sessions_count_one_attempt_each() {
        let failed = || run().end(JobEnd::Failed(Duration::ZERO));
        failed().begin(B, 0, 2).passes(check);
        failed().begin(B, 0, 1).fails(check, "2..=2");
        failed().begin(B, 0, 3).fails(check, "explain fewer");
        run().lapse(A).begin(B, 0, 1).fails(check, "2..=2");
        let left = [Event::Stopping, Event::Closed, Event::Exited]
            .into_iter()
            .fold(run(), |run, event| run.event(event(A.into())));
        left.clone().begin(B, 0, 1).passes(check);
        left.begin(B, 0, 2).fails(check, "explain fewer");
        let left = [Event::Stopping, Event::Closed, Event::Exited]
            .into_iter()
            .fold(run().end(JobEnd::Done), |run, event| {
                run.event(event(A.into()))
            });
        left.begin(B, 0, 1).fails(check, "has finished it");
    }

    #[test]
    fn only_a_suspect_that_its_worker_stops_counts_no_attempt() {
        let suspect = || run().lapse(A).begin(B, 0, 2);
        suspect().lapse(B).begin(B, 0, 2).passes(check);
        let killed = suspect().event(Event::Exited(B.into()));
        killed.begin(A, 0, 2).fails(check, "one of 3..=");
        let retry = run().end(JobEnd::Failed(Duration::ZERO)).begin(B, 0, 2);
        retry.lapse(B).begin(B, 0, 2).fails(check, "one of 3..=");
    }

    #[test]
    fn back_off_is_shortened_only_by_a_step_of_a_clock_at_that_time() {
        let (pause, step) = (
            JobEnd::Failed(Duration::from_secs(9)),
            Change::ClockStep {
                machine: 0,
                by_ms: 60_000,
            },
        );
        run().end(pause).wait(8).begin(B, 0, 2).passes(check);
        run()
            .end(pause)
            .change(step.clone())
            .begin(B, 0, 2)
            .passes(check);
        run()
            .change(step)
            .wait(60)
            .begin(A, 1, 1)
            .end(pause)
            .begin(B, 1, 2)
            .fails(check, "within the pause");
    }

    #[test]
    fn loop_has_one_suspect_and_a_run_makes_the_last_attempt_alone() {
        let kill = |run: Run, program: &str| run.event(Event::Exited(program.into()));
        let in_run = |run: Run, program: &str| run.event(Event::UsesRun(program.into()));
        let once = || kill(run().begin(A, 1, 1), A);
        once()
            .begin(B, 0, 2)
            .begin(B, 1, 2)
            .fails(check, "with a suspect");
        in_run(once(), B)
            .begin(B, 0, 2)
            .begin(B, 1, 2)
            .passes(check);
        let (c, d) = ("worker-c", "worker-d");
        let twice = || in_run(kill(once().begin(B, 0, 2), B), c);
        twice()
            .begin(c, 0, 3)
            .end(JobEnd::Done)
            .begin(c, 1, 2)
            .passes(check);
        twice()
            .begin(c, 0, 3)
            .begin(c, 1, 2)
            .fails(check, "with a suspect");
        twice()
            .begin(c, 1, 2)
            .begin(c, 0, 3)
            .fails(check, "with a suspect");
        in_run(kill(twice().begin(c, 0, 3), c), d)
            .begin(d, 0, 4)
            .fails(check, "after 3 crashes");
    }

    #[test]
    fn delayed_job_waits() {
        let delayed = (0..)
            .find(|it| id(*it).delay() > Some(Duration::from_secs(5)))
            .unwrap();
        let run = Run::with(0).crew(CrewKind::Queue).write(delayed + 1);
        run.clone()
            .begin(A, delayed, 1)
            .fails(check, "before it was due");
        run.wait(10).begin(A, delayed, 1).passes(check);
    }
}
