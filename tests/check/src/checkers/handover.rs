//! Stricter rules for the members of written tests, which record their assignments and epochs, never seek or retry, and
//! read topics that keep everything:
//!
//! - A member gets records only while their partition is assigned to it, and a claim delivers them without a gap.
//! - A claim commits only what was handled under it.
//! - A claim begins between what earlier claims have committed and what they have handled.

use std::collections::{BTreeMap, BTreeSet};

use super::facts::Facts;
use crate::history::Event;

#[derive(Default)]
struct ClaimOffsets {
    start: u64,
    /// The offset after the last delivered record.
    next: u64,
    /// Delivered and not handled.
    open: BTreeSet<u64>,
    committed: u64,
}

impl ClaimOffsets {
    fn handled_end(&self) -> u64 {
        self.open.first().copied().unwrap_or(self.next)
    }
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let (mut found, mut assigned) = (Vec::new(), BTreeSet::new());
    let mut claims = BTreeMap::<_, BTreeMap<u64, ClaimOffsets>>::new();
    for (at, group, event) in facts.positions() {
        match event {
            Event::Assigned(program, place) => _ = assigned.insert((program, place)),
            Event::Unassigned(program, place) => _ = assigned.remove(&(program, place)),
            Event::Received {
                program,
                place,
                offset,
                claim: Some(claim),
                ..
            } => {
                let epochs = claims.entry((group, place)).or_default();
                let claim = epochs.entry(claim.epoch).or_insert(ClaimOffsets {
                    start: *offset,
                    next: *offset,
                    ..ClaimOffsets::default()
                });
                let got = || format!("{place} offset {offset}: {program} got it at {at:.3?}");
                if !assigned.contains(&(program, place)) {
                    found.push(format!("{} without an assignment", got()));
                }
                if *offset > claim.next {
                    found.push(format!("{} instead of offset {}", got(), claim.next));
                }
                claim.next = claim.next.max(offset + 1);
                claim.open.insert(*offset);
            }
            Event::Handled {
                place,
                offset,
                epoch: Some(epoch),
                ..
            } => {
                if let Some(claim) = claims.entry((group, place)).or_default().get_mut(epoch) {
                    claim.open.remove(offset);
                }
            }
            Event::Committed {
                place,
                offset,
                epoch,
                ..
            } => {
                let epochs = claims.entry((group, place)).or_default();
                let handled = match epoch.and_then(|it| epochs.get_mut(&it)) {
                    Some(claim) => {
                        claim.committed = claim.committed.max(*offset);
                        Some(claim.handled_end())
                    }
                    None => epochs.values().map(ClaimOffsets::handled_end).max(),
                };
                if let Some(open) = handled.filter(|it| it < offset) {
                    found.push(format!("{place} offset {open}: the claim that committed {offset} by {at:.3?} had not handled it"));
                }
            }
            _ => {}
        }
    }
    // Each commit of an earlier epoch was in the log before the claim, however late its member has heard of it.
    for ((_, place), epochs) in claims {
        let (mut committed, mut handled) = (0, 0);
        for (epoch, claim @ ClaimOffsets { start, .. }) in epochs {
            if !(committed..=handled).contains(&start) {
                found.push(format!("{place}: epoch {epoch} began at {start}, with {committed} committed and {handled} handled"));
            }
            committed = committed.max(claim.committed);
            handled = handled.max(claim.handled_end());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use qute_client::TopicPartition;

    use super::super::check_group;
    use super::super::fixture::Run;
    use super::*;

    fn place() -> TopicPartition {
        TopicPartition::new("t", 0)
    }

    /// All checkers of written tests, whose histories have no producers. Five records are to be handled.
    fn all(facts: &Facts<'_>) -> Vec<String> {
        let found = check_group(facts.entries, "g", &[(place(), 0..5)].into());
        found.iter().map(ToString::to_string).collect()
    }

    fn join(run: Run, program: &str) -> Run {
        run.member(program, |_| {})
            .event(Event::Assigned(program.into(), place()))
    }

    fn work(run: Run, program: &str, epoch: u64, offsets: &[u64]) -> Run {
        offsets.iter().fold(run, |run, &offset| {
            run.receive_under(program, epoch, offset)
                .handle_under(program, epoch, offset)
        })
    }

    fn confirm(run: Run, epoch: u64, offset: u64) -> Run {
        run.event(Event::Committed {
            group: "g".into(),
            place: place(),
            offset,
            epoch: Some(epoch),
            asked: None,
        })
    }

    /// Member `a` has got four records, handled three and committed one.
    fn first() -> Run {
        let run = work(join(Run::with(0), "a"), "a", 1, &[0, 1, 2]);
        confirm(run.receive("a", &[3]), 1, 1)
    }

    /// Member `b` takes over, and handles these records.
    fn second(offsets: &[u64]) -> Run {
        work(join(first(), "b"), "b", 2, offsets)
    }

    #[test]
    fn every_record_is_handled_at_least_once() {
        confirm(second(&[1, 2, 3, 4]), 2, 5).passes(all);
        second(&[1, 2, 3])
            .receive_under("b", 2, 4)
            .fails(all, "not handled offset 4");
        Run::with(0).fails(all, "not handled offset 0");
    }

    #[test]
    fn member_gets_records_only_while_their_partition_is_assigned() {
        work(first().member("b", |_| {}), "b", 2, &[1]).fails(all, "without an assignment");
        let lost = second(&[1]).event(Event::Unassigned("b".into(), place()));
        work(lost, "b", 2, &[2]).fails(all, "without an assignment");
    }

    #[test]
    fn newest_claim_alone_delivers_each_record_once_to_its_holder() {
        second(&[]).receive("b", &[4]).fails(all, "which a holds");
        second(&[1]).receive("a", &[4]).fails(all, "b has epoch 2");
        second(&[1, 2, 2]).fails(all, "all below 3");
        second(&[1, 3, 4]).fails(all, "instead of offset 2");
    }

    #[test]
    fn claim_begins_between_what_was_committed_and_what_was_handled() {
        second(&[3, 4]).passes(all);
        second(&[4]).fails(all, "began at 4, with 1 committed and 3 handled");
        confirm(second(&[1]), 1, 2).fails(all, "began at 1, with 2 committed");
        work(join(Run::with(0), "a"), "a", 1, &[2]).fails(all, "epoch 1 began at 2");
    }

    #[test]
    fn commit_passes_only_what_was_handled_under_its_claim() {
        let with_gap = || work(first(), "a", 1, &[4]);
        confirm(with_gap(), 1, 5).fails(all, "commits: t/0 offset 3");
        first().commit(4).fails(all, "commits: t/0 offset 3");
        confirm(second(&[1]), 2, 3).fails(all, "handover: t/0 offset 2");
        let filled = work(join(with_gap(), "b"), "b", 2, &[3]);
        filled.commit(5).fails(all, "handover: t/0 offset 4");
    }

    #[test]
    fn coordinator_answers_with_no_less_than_was_confirmed_before_the_question() {
        let run = second(&[1, 2, 3, 4]);
        let (before, run) = (run.now, confirm(run, 2, 5));
        run.clone().commit_asked(1, before).passes(all);
        run.commit(1).fails(all, "went back from 5 to 1");
    }
}
