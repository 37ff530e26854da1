//! On a healed cluster, consumers catch up: each group handles and commits everything that it subscribes to, each reader
//! gets to the end, and each read until the end ends.

use std::time::Duration;

use super::facts::Facts;
use super::progress::{Key, Progress};
use super::retention::allowed_start;
use crate::history::{Event, Written};

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let time_of = |is: fn(&Event) -> bool| Some(facts.entries.iter().rfind(|it| is(&it.event))?.at);
    let Some(began) = time_of(|it| matches!(it, Event::CatchUpBegan)) else {
        return Vec::new();
    };
    let at = time_of(|it| matches!(it, Event::CatchUpEnded)).unwrap_or(facts.end);
    let (progress, mut found) = (Progress::new(facts), Vec::new());
    let running = facts
        .consumers
        .iter()
        .filter(|(name, it)| it.began < began && facts.exited(name) > at);
    let (bounded, endless): (Vec<_>, Vec<_>) =
        running.partition(|(_, it)| it.subscription.is_bounded);
    for place in facts
        .places()
        .filter(|it| facts.is_judged(None, &it.topic, at))
    {
        let (start, end) = (
            allowed_start(facts, place, at),
            facts.acknowledged_end(place, began),
        );
        if start >= end {
            continue;
        }
        for (group, subscription) in &progress.groups {
            if subscription.topics.contains(&place.topic)
                && facts.is_judged(Some(group), &place.topic, at)
                && let Some(fault) =
                    lag_of_group(facts, &progress, (group, place), [start, end], at)
            {
                found.push(format!(
                    "{place} ends at {end} since {began:.3?}, but at {at:.3?} {group} {fault}"
                ));
            }
        }
        for &(&program, consumer) in &endless {
            let (key, subscription) = ((program, place), consumer.subscription);
            if subscription.group.is_none()
                && subscription.topics.contains(&place.topic)
                && let Some(next) = progress
                    .positions(key, at)
                    .max()
                    .or_else(|| progress.reader_start(facts, key))
                && next < end
            {
                found.push(format!("{place} ends at {end} since {began:.3?}, but at {at:.3?} {program} is at offset {next}"));
            }
        }
    }
    // After a forced recovery, the end that was looked up may not exist any more.
    if facts.recoveries.is_empty() {
        found.extend(
            bounded
                .iter()
                .map(|(program, _)| format!("{program} has not reached its end at {at:.3?}")),
        );
    }
    found
}

/// For a history without producers: the group has handled these records.
pub(super) fn check_handled(facts: &Facts<'_>, group: &str, written: &Written) -> Vec<String> {
    let progress = Progress::new(facts);
    let found = written.iter().filter_map(|(place, offsets)| {
        let mut open = progress.unhandled((group, place), offsets.clone(), facts.end);
        let offset = open.next()?;
        Some(format!("{place}: {group} has not handled offset {offset}"))
    });
    found.collect()
}

fn lag_of_group<'a>(
    facts: &Facts<'_>,
    progress: &Progress<'a>,
    key: Key<'a>,
    [start, end]: [u64; 2],
    at: Duration,
) -> Option<String> {
    let own_start = progress.group_start(facts, key, at).unwrap_or(end);
    if let Some(offset) = progress
        .unhandled(key, start.max(own_start)..end, at)
        .next()
    {
        return Some(format!("has not handled offset {offset}"));
    }
    let committed = progress.commits(key, at).max();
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
