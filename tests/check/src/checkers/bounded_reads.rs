//! A read until the end that ends without an error has got everything that was acknowledged before it began (S27).
//!
//! A member may leave records to another member that is alive. A new partition can be missing in the view of a group's
//! coordinator, or of a reader that has waited in vain for the controller. Then only those count that the program has shown to know.

use std::collections::BTreeSet;
use std::time::Duration;

use super::facts::{CONFIRMATION_MIN, Facts};
use super::progress::{Key, Progress};
use super::retention::possible_start;
use crate::history::{Entry, Event, Selection};

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let (progress, mut found) = (Progress::new(facts), Vec::new());
    for &Entry { at, ref event } in facts.entries {
        let Event::ReachedEnd(program) = event else {
            continue;
        };
        let consumer = &facts.consumers[&**program];
        let (subscription, began) = (consumer.subscription, consumer.began);
        if !subscription.is_bounded {
            found.push(format!(
                "{program} has no end, but its stream has ended at {at:.3?}"
            ));
        }
        let has_company = facts.consumers.iter().any(|(name, other)| {
            *name != &**program
                && other.subscription.group == subscription.group
                && other.began < at
                && facts.exited(name) > began
        });
        if subscription.group.is_some() && has_company {
            continue;
        }
        for place in facts.places() {
            if let Some(offset) = first_unread(facts, &progress, (program, place), at) {
                found.push(format!("{place} offset {offset}: {program} has read from {began:.3?} to its end at {at:.3?} without it"));
            }
        }
    }
    found
}

fn first_unread<'a>(
    facts: &Facts<'a>,
    progress: &Progress<'a>,
    key: Key<'a>,
    at: Duration,
) -> Option<u64> {
    let (program, place) = key;
    let consumer = &facts.consumers[program];
    let (topics, group) = (
        &consumer.subscription.topics,
        consumer.subscription.group.as_deref(),
    );
    let is_named = matches!(topics, Selection::Names(_)) && topics.contains(&place.topic);
    let is_confirmed =
        group.is_none() && at < consumer.began + CONFIRMATION_MIN && topics.contains(&place.topic);
    let is_known = is_confirmed || progress.knows(key) || (is_named && place.partition == 0);
    if !is_known || !facts.is_judged(group, &place.topic, at) {
        return None;
    }
    let (start, end) = (
        possible_start(facts, place, at),
        facts.acknowledged_end(place, consumer.began),
    );
    let Some(group) = group else {
        let next = progress.positions(key, at).next_back();
        let next = next.or_else(|| progress.reader_start(facts, key))?;
        return (start.max(next)..end).next();
    };
    // The stream does not wait for the records that the program holds.
    let positions: BTreeSet<_> = progress.positions(key, at).collect();
    let start = start.max(progress.group_start(facts, (group, place), at)?);
    progress
        .unhandled((group, place), start..end, at)
        .find(|offset| !positions.contains(&(offset + 1)))
}

#[cfg(test)]
mod tests {
    use super::super::fixture::Run;
    use super::*;

    fn end(run: Run) -> Run {
        run.event(Event::ReachedEnd("a".into()))
    }

    #[test]
    fn reader_may_leave_out_only_later_records() {
        let run = Run::with(2).reader("a", |it| it.is_bounded = true).write(1);
        end(run.clone().receive("a", &[0, 1])).passes(check);
        end(run.receive("a", &[0])).fails(check, "t/0 offset 1");
        end(Run::with(0).reader("a", |_| {})).fails(check, "has no end");
    }

    #[test]
    fn s28_reader_may_miss_a_partition_only_after_waiting_for_the_controller() {
        let run = Run::with(2).reader("a", |it| it.is_bounded = true);
        end(run.clone()).fails(check, "t/0 offset 0");
        end(run.wait(2)).passes(check);
    }

    #[test]
    fn s27_member_leaves_records_only_to_a_live_member() {
        let read = |run: Run, offsets| {
            end(run
                .member("a", |it| it.is_bounded = true)
                .receive("a", offsets))
        };
        let other = Run::with(3).member("b", |_| {}).handle("b", &[0]);
        read(other.clone(), &[1]).passes(check);
        let crashed = other.event(Event::Exited("b".into()));
        read(crashed.clone(), &[1, 2]).passes(check);
        read(crashed, &[1]).fails(check, "t/0 offset 2");
    }
}
