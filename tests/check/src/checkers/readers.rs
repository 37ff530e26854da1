//! A consumer without a group begins where it was asked to (S18), repeats no record, and skips only deleted ones.
//! One that has outlived a forced recovery goes back to the fork once (S38).

use std::collections::BTreeSet;
use std::time::Duration;

use qute_client::{Position, TopicPartition};

use super::facts::Facts;
use super::progress::Progress;
use super::retention::possible_start;
use crate::history::{Entry, Event};

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let (progress, mut found) = (Progress::new(facts), Vec::new());
    // Who has gone back since the last seek, and after how many recoveries.
    let mut rewinds = BTreeSet::new();
    for &Entry { at, ref event } in facts.entries {
        let era = facts.recoveries.partition_point(|it| *it < at);
        match event {
            Event::Positioned {
                program,
                place,
                to,
                offset,
                asked,
            } if facts.group_of(program).is_none() => {
                rewinds.remove(&((&**program, place), era));
                // Without the controller's word, the partition can count as added later.
                let is_added = facts.started(program) >= *asked
                    && *to != Position::Start
                    && facts.may_have_missed(program, place, at)
                    && *offset <= possible_start(facts, place, at);
                if facts.judges(facts.is_kept(&place.topic, at) && !is_added)
                    && !may_resolve(facts, place, *to, *offset, [*asked, at])
                {
                    found.push(format!("{place} offset {offset}: {program} got it for {to:?} between {asked:.3?} and {at:.3?}"));
                }
            }
            Event::Received {
                program,
                place,
                offset,
                ..
            } if facts.group_of(program).is_none() => {
                let key = (&**program, place);
                let next = progress
                    .positions(key, at)
                    .next_back()
                    .or_else(|| progress.reader_start(facts, key));
                let is_rewind = Some(*offset) < next
                    && facts.may_repeat(place, *offset, at)
                    && facts.recoveries[..era].last() > Some(&facts.started(program))
                    && rewinds.insert((key, era));
                if facts.judges(next.is_some() && facts.is_kept(&place.topic, at) && !is_rewind)
                    && let Some(next) = next
                    && (*offset < next
                        || (*offset > next && *offset > possible_start(facts, place, at)))
                {
                    found.push(format!("{place} offset {offset}: {program} got it at {at:.3?} instead of offset {next}"));
                }
            }
            _ => {}
        }
    }
    found
}

fn may_resolve(
    facts: &Facts<'_>,
    place: &TopicPartition,
    to: Position,
    offset: u64,
    [asked, answered]: [Duration; 2],
) -> bool {
    let may_be_start = || offset == 0 || offset <= possible_start(facts, place, answered);
    let end = match to {
        Position::Offset(wanted) => return offset == wanted,
        Position::Start => return may_be_start(),
        Position::End => offset,
        Position::Tail(records) => offset + records,
        _ => return true,
    };
    let is_ahead = facts.end_max(place, answered).is_some_and(|it| end > it);
    end >= facts.fallback(place, facts.acknowledged_end(place, asked), answered)
        && (!is_ahead || may_be_start())
}

#[cfg(test)]
mod tests {
    use super::super::fixture::Run;
    use super::*;

    fn run() -> Run {
        Run::with(4).reader("r", |_| {})
    }

    #[test]
    fn reader_skips_only_deleted_records() {
        run()
            .receive("r", &[0, 2])
            .fails(check, "instead of offset 1");
        run().receive("r", &[1]).fails(check, "instead of offset 0");
        run()
            .receive("r", &[0])
            .trim(2)
            .receive("r", &[2, 3])
            .passes(check);
        run()
            .receive("r", &[0, 2])
            .trim(2)
            .fails(check, "instead of offset 1");
    }

    #[test]
    fn reader_repeats_only_after_a_seek() {
        run()
            .receive("r", &[0, 1, 1])
            .fails(check, "instead of offset 2");
        let sought = run()
            .receive("r", &[0, 1])
            .seek("r", Position::Offset(1), 1);
        sought.clone().receive("r", &[1]).passes(check);
        sought
            .receive("r", &[2])
            .fails(check, "instead of offset 1");
    }

    #[test]
    fn s18_end_lies_between_earlier_and_later_records() {
        run().seek("r", Position::End, 4).write(1).passes(check);
        run().seek("r", Position::Tail(9), 0).write(9).passes(check);
        run().seek("r", Position::End, 3).fails(check, "for End");
        run()
            .seek("r", Position::End, 5)
            .write(1)
            .fails(check, "for End");
    }

    #[test]
    fn recovery_takes_a_reader_back_only_over_lost_records() {
        let recovered = || run().receive("r", &[0, 1, 2, 3]).recover(3);
        recovered().receive("r", &[3]).passes(check);
        recovered()
            .receive("r", &[2])
            .fails(check, "instead of offset 4");
    }

    #[test]
    fn offset_that_is_used_again_does_not_bound_an_earlier_log_start() {
        use crate::history::{Outcome, SendResult};
        for setting in ["retention_bytes", "retention_ms"] {
            let limited = run().set(setting, 1000, Outcome::Done).wait(30);
            let write_after_recovery = |surviving: u32, start| {
                let sought = limited.clone().seek("r", Position::Start, start);
                let sent = sought.recover(surviving).send();
                sent.resolve(SendResult::Written {
                    partition: 0,
                    offset: Some(surviving.into()),
                })
            };
            write_after_recovery(1, 4).passes(check);
            write_after_recovery(4, 5).fails(check, "offset 5");
        }
    }

    #[test]
    fn s38_reader_goes_back_once_and_skips_no_offset_that_is_used_again() {
        let recovered = || run().receive("r", &[0, 1, 2, 3]).recover(1);
        recovered().receive("r", &[1, 2, 3]).passes(check);
        recovered()
            .receive("r", &[1, 3])
            .fails(check, "instead of offset 2");
        recovered()
            .receive("r", &[1, 1])
            .fails(check, "instead of offset 2");
        recovered()
            .reader("new", |_| {})
            .receive("new", &[0, 1, 1])
            .fails(check, "instead of offset 2");
    }

    #[test]
    fn s38_wrong_clock_explains_a_fork_at_the_start_only_after_a_loss() {
        let step = crate::history::Change::ClockStep {
            machine: 0,
            by_ms: 4000,
        };
        let read = run().receive("r", &[0, 1, 2, 3]).change(step);
        read.clone().recover(3).receive("r", &[0]).passes(check);
        read.recover(4)
            .receive("r", &[0])
            .fails(check, "instead of offset 4");
    }

    #[test]
    fn s28_slow_opening_excuses_only_a_partition_that_an_old_view_can_lack() {
        use crate::history::Selection;
        let open = |topics, seconds| {
            let run = Run::with(4);
            let opened = Event::Positioned {
                program: "r".into(),
                place: run.place.clone(),
                to: Position::End,
                offset: 0,
                asked: run.now,
            };
            run.reader("r", |it| it.topics = topics)
                .wait(seconds)
                .event(opened)
        };
        open(Selection::OneIn(1), 5).passes(check);
        open(Selection::OneIn(1), 3).fails(check, "for End");
        open(Selection::Names(vec!["t".into()]), 5).fails(check, "for End");
    }
}
