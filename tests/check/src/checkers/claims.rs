//! A partition is with one member at a time (S26, S27): an epoch has one holder, and nothing is delivered under it once a
//! newer one has begun. Without a seek or a retry, a claim delivers each record once, and none that is committed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::facts::Facts;
use super::progress::Progress;
use crate::history::Event;

struct Holder<'a> {
    program: &'a str,
    since: Duration,
    /// No lower offset may come for the first time.
    next: u64,
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let (progress, mut found) = (Progress::new(facts), Vec::new());
    let mut claims = BTreeMap::<_, BTreeMap<u64, Holder<'_>>>::new();
    let mut sought = BTreeSet::new();
    for (at, group, event) in facts.positions() {
        if let Event::Positioned { program, place, .. } = event {
            sought.insert((program, place));
        }
        let (
            Some(group),
            Event::Received {
                program,
                place,
                offset,
                claim: Some(claim),
                ..
            },
        ) = (group, event)
        else {
            continue;
        };
        let (key, epoch) = ((group, place), claim.epoch);
        let mut report = |fault: String| {
            found.push(format!("{place} offset {offset}: {program} of {group} got it at {at:.3?} under epoch {epoch}, {fault}"));
        };
        // A forced reset takes a claim away before its holder knows.
        let is_reset = || facts.resets(group, at).any(|it| it.0 == place);
        let epochs = claims.entry(key).or_default();
        if let Some((newer, other)) = epochs
            .range(epoch + 1..)
            .find(|(_, it)| it.since < claim.polled)
            && !is_reset()
        {
            report(format!(
                "but {} has epoch {newer} since {:.3?}",
                other.program, other.since
            ));
        }
        let holder = epochs.entry(epoch).or_insert_with(|| {
            let committed = progress.commits(key, claim.polled).max();
            Holder {
                program,
                since: at,
                next: committed.filter(|_| !is_reset()).unwrap_or(0),
            }
        });
        if holder.program != &**program {
            report(format!("which {} holds", holder.program));
        } else if *offset < holder.next && !claim.is_retry && !sought.contains(&(program, place)) {
            report(format!(
                "but all below {} was committed or delivered",
                holder.next
            ));
        }
        holder.next = holder.next.max(offset + 1);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::fixture::Run;
    use super::*;

    fn run() -> Run {
        Run::with(4)
            .member("a", |_| {})
            .member("b", |_| {})
            .receive("a", &[0, 1])
    }

    #[test]
    fn epoch_has_one_holder() {
        run().receive_under("b", 2, 0).passes(check);
        run().receive_under("b", 1, 2).fails(check, "which a holds");
    }

    #[test]
    fn s26_former_holder_gets_nothing_unless_a_reset_took_its_claim() {
        let late = |run: Run| run.receive_under("b", 2, 0).receive_under("a", 1, 2);
        late(run()).fails(check, "b has epoch 2");
        late(run().reset(0)).passes(check);
    }

    #[test]
    fn claim_repeats_nothing_that_is_committed_or_delivered() {
        run().commit(1).receive_under("b", 2, 1).passes(check);
        run()
            .commit(1)
            .receive_under("b", 2, 0)
            .fails(check, "all below 1");
        run().receive("a", &[1]).fails(check, "all below 2");
        run()
            .seek("a", qute_client::Position::Offset(1), 1)
            .receive("a", &[1])
            .passes(check);
    }
}
