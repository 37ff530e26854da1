//! A commit never passes a record that the group has not handled, and only a reset takes a commit back (S27).

use std::collections::BTreeMap;

use super::facts::Facts;
use super::progress::Progress;
use super::retention::possible_start;
use crate::history::Event;

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let progress = Progress::new(facts);
    let (mut found, mut checked) = (Vec::new(), BTreeMap::new());
    for (at, _, event) in facts.positions() {
        let &Event::Committed {
            ref group,
            ref place,
            offset,
            asked,
            ..
        } = event
        else {
            continue;
        };
        let key = (&**group, place);
        if let Some(start) = progress.group_start(facts, key, at) {
            let checked = checked.entry(key).or_insert(0);
            if let Some(open) = progress
                .unhandled(key, start.max(*checked)..offset, at)
                .next_back()
                && open >= possible_start(facts, place, at)
            {
                found.push(format!("{place} offset {open}: {group} has not handled it, but has committed {offset} by {at:.3?}"));
            }
            *checked = offset.max(*checked);
        }
        if let Some(before) = asked.and_then(|asked| progress.commits(key, asked).max())
            && offset < before
            && !facts
                .resets(group, at)
                .any(|it| it.0 == place && it.1 <= offset)
        {
            found.push(format!(
                "{place}: the commit of {group} went back from {before} to {offset} by {at:.3?}"
            ));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::fixture::Run;
    use super::*;

    fn run() -> Run {
        Run::with(4).member("m", |_| {}).handle("m", &[0, 2])
    }

    #[test]
    fn commit_passes_only_handled_deleted_or_reset_records() {
        run().commit(1).handle("m", &[1]).commit(3).passes(check);
        run()
            .commit(3)
            .handle("m", &[1])
            .fails(check, "t/0 offset 1");
        run().trim(2).commit(3).passes(check);
        run().reset(2).commit(3).passes(check);
        run().reset(2).commit(4).fails(check, "t/0 offset 3");
    }

    #[test]
    fn start_at_the_end_applies_once_and_not_to_added_partitions() {
        let run = || Run::with(2).member("m", |it| it.start = qute_client::Position::End);
        run()
            .add_partition()
            .commit(2)
            .on(1)
            .write(1)
            .commit(1)
            .passes(check);
        run()
            .commit(2)
            .add_partition()
            .on(1)
            .write(1)
            .commit(1)
            .fails(check, "t/1 offset 0");
        run()
            .commit(2)
            .write(1)
            .commit(3)
            .fails(check, "t/0 offset 2");
    }

    #[test]
    fn s27_commit_goes_back_only_by_a_reset() {
        run().commit(1).commit(0).fails(check, "from 1 to 0");
        run().commit(1).reset(0).commit(0).passes(check);
        run().commit(1).commit_asked(0, run().now).passes(check);
    }
}
