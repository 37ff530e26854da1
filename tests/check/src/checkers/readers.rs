//! A consumer without a group begins where it was asked to (S18), repeats no record, and skips only deleted ones.

use std::time::Duration;

use qute_client::{Position, TopicPartition};

use super::facts::{CONFIRMATION_MIN, Facts};
use super::progress::Progress;
use super::retention::possible_start;
use crate::history::Event;

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let (progress, mut found) = (Progress::new(facts), Vec::new());
    for (at, _, event) in facts.positions().filter(|(_, group, _)| group.is_none()) {
        match event {
            Event::Positioned {
                program,
                place,
                to,
                offset,
                asked,
            } if !may_resolve(facts, (program, place), *to, *offset, [*asked, at]) => {
                found.push(format!("{place} offset {offset}: {program} got it for {to:?} between {asked:.3?} and {at:.3?}"));
            }
            Event::Received {
                program,
                place,
                offset,
                ..
            } => {
                let key = (&**program, place);
                let next = progress.positions(key, at).next_back();
                if let Some(next) = next.or_else(|| progress.reader_start(facts, key))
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
    (program, place): (&str, &TopicPartition),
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
    // Without the controller's word, the partition can count as added later.
    let is_opening = facts.consumers[program].began >= asked;
    if is_opening && answered >= asked + CONFIRMATION_MIN && may_be_start() {
        return true;
    }
    let last = facts
        .log(place, end)
        .next_back()
        .map(|(_, write)| write.began);
    let is_ahead =
        last.is_some_and(|sent| sent > answered && facts.is_judged(None, &place.topic, sent));
    end >= facts.acknowledged_end(place, asked) && (!is_ahead || may_be_start())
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
}
