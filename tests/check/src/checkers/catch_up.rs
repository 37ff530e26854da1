//! On a healed cluster, consumers catch up: each group handles and commits everything that it subscribes to, each reader
//! gets to the end, and each read until the end ends.

use std::time::Duration;

use super::facts::Facts;
use super::forks;
use super::offsets::Offsets;
use super::progress::{Key, Progress};
use super::retention::allowed_start;
use crate::history::{Event, Written};

/// When the catch-up began, and when it has ended or is judged.
pub(super) fn period(facts: &Facts<'_>) -> Option<[Duration; 2]> {
    let time_of = |is: fn(&Event) -> bool| Some(facts.entries.iter().rfind(|it| is(&it.event))?.at);
    let ended = time_of(|it| matches!(it, Event::CatchUpEnded));
    Some([
        time_of(|it| matches!(it, Event::CatchUpBegan))?,
        ended.unwrap_or(facts.end),
    ])
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let Some([began, at]) = period(facts) else {
        return Vec::new();
    };
    let (progress, offsets, mut found) = (Progress::new(facts), Offsets::new(facts), Vec::new());
    let running = facts
        .consumers
        .iter()
        .filter(|(name, it)| it.began < began && facts.exited(name) > at);
    let (bounded, endless): (Vec<_>, Vec<_>) =
        running.partition(|(_, it)| it.subscription.is_bounded);
    for place in facts.places().filter(|it| facts.is_kept(&it.topic, at)) {
        let (start, end) = (
            allowed_start(facts, place, at),
            facts.lasting_end(place, began),
        );
        let mut report = |who: &str, lag: Option<String>, is_excused: bool| {
            if facts.judges(end > 0 && !is_excused)
                && let Some(lag) = lag
            {
                found.push(format!(
                    "{place} ends at {end} since {began:.3?}, but at {at:.3?} {who} {lag}"
                ));
            }
        };
        for (group, subscription) in &offsets.groups {
            if subscription.topics.contains(&place.topic) {
                report(
                    group,
                    lag_of_group(&offsets, (group, place), [start, end], at),
                    false,
                );
            }
        }
        for &(&program, consumer) in &endless {
            let (key, subscription) = ((program, place), consumer.subscription);
            if subscription.group.is_none() && subscription.topics.contains(&place.topic) {
                let next = progress
                    .positions(key, at)
                    .max()
                    .or_else(|| progress.reader_start(facts, key));
                let lag = (next < Some(end)).then(|| format!("is at offset {}", next.unwrap_or(0)));
                report(program, lag, next.is_none() || start >= end);
            }
        }
    }
    found.extend(
        bounded
            .iter()
            .map(|(program, _)| format!("{program} has not reached its end at {at:.3?}")),
    );
    found.extend(forks::missed(facts, &offsets, [began, at]));
    found
}

/// For a history without producers: the group has handled these records.
pub(super) fn check_handled(facts: &Facts<'_>, group: &str, written: &Written) -> Vec<String> {
    let all = Offsets::new(facts);
    let found = written.iter().filter_map(|(place, offsets)| {
        let mut open = all.unhandled((group, place), offsets.clone(), [Duration::ZERO, facts.end]);
        let offset = open.next()?;
        Some(format!("{place}: {group} has not handled offset {offset}"))
    });
    found.collect()
}

fn lag_of_group<'a>(
    offsets: &Offsets<'a>,
    key: Key<'a>,
    [start, end]: [u64; 2],
    at: Duration,
) -> Option<String> {
    if let Some(debt) = offsets.debt(key, [at, at])
        && let Some(offset) = offsets
            .unhandled(key, start.max(debt.start)..end, [debt.after, at])
            .next()
    {
        return Some(format!("has not handled offset {offset}"));
    }
    let committed = offsets.reached(key, at);
    (committed < Some(end)).then(|| format!("has committed {committed:?}"))
}

#[cfg(test)]
mod tests {
    use super::super::fixture::Run;
    use super::*;
    use crate::history::Selection;

    fn end(run: Run) -> Run {
        run.event(Event::CatchUpBegan)
            .write(1)
            .event(Event::CatchUpEnded)
    }

    #[test]
    fn group_handles_and_commits_its_topics() {
        let run = || Run::with(2).member("m", |_| {});
        end(run().handle("m", &[0, 1]).commit(2)).passes(check);
        end(run()).fails(check, "not handled offset 0");
        end(run().handle("m", &[0, 1]).commit(1)).fails(check, "committed Some(1)");
        for run in [
            run().age(),
            run().recover(2),
            run().handle("m", &[0, 1]).commit(2).delete_group(),
        ] {
            end(run).fails(check, "not handled offset 0");
        }
        let other = Selection::Names(vec!["other".into()]);
        end(Run::with(2).member("m", |it| it.topics = other)).passes(check);
    }

    #[test]
    fn running_reader_gets_to_the_end() {
        let run = |is_bounded| {
            Run::with(2)
                .reader("r", |it| it.is_bounded = is_bounded)
                .receive("r", &[0])
        };
        end(run(false)).fails(check, "r is at offset 1");
        end(run(false).receive("r", &[1])).passes(check);
        end(run(false).event(Event::Exited("r".into()))).passes(check);
        end(run(true).receive("r", &[1])).fails(check, "not reached its end");
    }
}
