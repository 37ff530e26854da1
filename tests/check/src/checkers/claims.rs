//! A partition is with one member at a time (S26, S27): an epoch has one holder, and is neither held nor delivers once a
//! newer one has begun. Without a seek or a retry, a claim delivers each record once, and none that is committed, or that
//! its predecessor had acknowledged before a release.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::facts::Facts;
use super::offsets::Offsets;
use super::progress::Key;
use crate::history::{Change, Claim, Entry, Event};

/// The longest session timeout. A claim that a forced recovery has lost lasts so long.
const LEASE_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Holder<'a> {
    program: &'a str,
    /// When the claim was first and last seen.
    since: Duration,
    last: Duration,
    /// What the member had acknowledged, and when.
    acknowledged: (u64, Duration),
    /// No lower offset may come for the first time. `None` before the first one.
    next: Option<u64>,
    /// What the handlers of a run have got.
    begun: BTreeSet<u64>,
}

/// The claims of one group on one partition.
struct Claims<'a> {
    facts: &'a Facts<'a>,
    offsets: &'a Offsets<'a>,
    key: Key<'a>,
    epochs: BTreeMap<u64, Holder<'a>>,
    /// The lowest target of each member's seeks since its last new record.
    seeks: BTreeMap<&'a str, u64>,
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let offsets = &Offsets::new(facts);
    let (mut all, mut found) = (BTreeMap::new(), Vec::new());
    for &Entry { at, ref event } in facts.entries {
        let (Event::Positioned { program, place, .. }
        | Event::Held { program, place, .. }
        | Event::Received { program, place, .. }) = event
        else {
            continue;
        };
        let Some(group) = facts.group_of(program) else {
            continue;
        };
        let key = (group, place);
        let claims = all.entry(key).or_insert_with(|| Claims {
            facts,
            offsets,
            key,
            epochs: BTreeMap::new(),
            seeks: BTreeMap::new(),
        });
        if let Err(fault) = claims.take(program, event, at) {
            found.push(format!(
                "{place}: at {at:.3?}, {program} of {group} {fault}"
            ));
        }
    }
    found
}

impl<'a> Claims<'a> {
    fn take(&mut self, program: &'a str, event: &Event, at: Duration) -> Result<(), String> {
        let (facts, sessions) = (self.facts, &self.facts.sessions);
        let is_clear = facts.is_kept(&self.key.1.topic, at) && !self.may_begin_anew([at, at]);
        match *event {
            Event::Positioned { offset, .. } => {
                let lowest = self.seeks.entry(program).or_insert(offset);
                *lowest = offset.min(*lowest);
                for holder in self.epochs.values_mut().filter(|it| it.program == program) {
                    holder.acknowledged.0 = offset.min(holder.acknowledged.0);
                }
            }
            Event::Held {
                epoch,
                acknowledged,
                ..
            } if is_clear && !sessions.has_just_thawed(program, at) => {
                self.hold(program, epoch, [sessions.decided(program, at), at])?
                    .acknowledged = (acknowledged, at);
            }
            Event::Received { offset, claim, .. } => {
                let is_run = sessions.runs.contains(program);
                let is_late = is_run && sessions.has_just_thawed(program, at);
                if facts.judges(is_clear && !is_late && claim.is_some())
                    && let Some(Claim {
                        epoch,
                        polled,
                        is_retry,
                    }) = claim
                {
                    let polled = if is_run {
                        sessions.decided(program, polled)
                    } else {
                        polled
                    };
                    self.hold(program, epoch, [polled, at])?;
                    if !is_retry {
                        self.deliver(program, epoch, offset, [polled, at])?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether a deletion or a forced recovery can have taken the epochs back between these times.
    fn may_begin_anew(&self, [from, to]: [Duration; 2]) -> bool {
        let mut resets = self
            .offsets
            .resets(self.key, [from.saturating_sub(LEASE_MAX), to]);
        resets.any(|(it, _)| {
            it.is_recovery() || (matches!(it.change, Change::DeleteGroup { .. }) && it.over > from)
        })
    }

    /// Whether the coordinator can have forgotten this claim. It also drops a group without members and offsets.
    fn may_be_forgotten(&self, holder: &Holder<'_>, at: Duration) -> bool {
        let (sessions, since) = (&self.facts.sessions, [holder.last, at]);
        self.may_begin_anew(since)
            || (sessions.may_have_lapsed(holder.program, since)
                && self.offsets.floor(self.key, since).is_none())
    }

    /// The program had this epoch at some time from `polled` to `at`.
    fn hold(
        &mut self,
        program: &'a str,
        epoch: u64,
        [polled, at]: [Duration; 2],
    ) -> Result<&mut Holder<'a>, String> {
        let forgotten = self
            .epochs
            .range(epoch..)
            .filter(|it| self.may_be_forgotten(it.1, at));
        for old in Vec::from_iter(forgotten.map(|it| *it.0)) {
            // The program's own claim may as well go on, from wherever it has sought.
            if self
                .epochs
                .remove(&old)
                .is_some_and(|it| (it.program, old) == (program, epoch))
            {
                self.epochs.insert(
                    epoch,
                    Holder {
                        program,
                        since: at,
                        next: Some(0),
                        ..Holder::default()
                    },
                );
            }
        }
        if let Some((newer, Holder { program, since, .. })) = self
            .epochs
            .range(epoch + 1..)
            .find(|it| it.1.since < polled)
        {
            return Err(format!(
                "has epoch {epoch}, but {program} has epoch {newer} since {since:.3?}"
            ));
        }
        let holder = self.epochs.entry(epoch).or_insert(Holder {
            program,
            since: at,
            ..Holder::default()
        });
        if holder.program != program {
            return Err(format!("has epoch {epoch}, which {} holds", holder.program));
        }
        holder.last = at;
        Ok(holder)
    }

    fn deliver(
        &mut self,
        program: &str,
        epoch: u64,
        offset: u64,
        between: [Duration; 2],
    ) -> Result<(), String> {
        let next = self.epochs[&epoch]
            .next
            .unwrap_or_else(|| self.lowest_start(program, epoch, between));
        let next = self.seeks.remove(program).map_or(next, |it| it.min(next));
        let (holder, is_run) = (
            self.epochs.entry(epoch).or_default(),
            self.facts.sessions.runs.contains(program),
        );
        holder.next = Some(if is_run { next } else { offset + 1 });
        let fault = if self.facts.may_repeat(self.key.1, offset, between[1]) {
            return Ok(());
        } else if offset < next {
            format!("but all below {next} was committed, released or delivered")
        } else if is_run && !holder.begun.insert(offset) {
            "for the second time".to_owned()
        } else {
            return Ok(());
        };
        Err(format!("got offset {offset} under epoch {epoch}, {fault}"))
    }

    fn lowest_start(&self, program: &str, epoch: u64, [polled, at]: [Duration; 2]) -> u64 {
        let (facts, offsets, key) = (self.facts, self.offsets, self.key);
        let mut earlier = self.epochs.range(..epoch).map(|it| it.1).rev();
        let predecessor = earlier.next();
        // The claim can be older than a reset, of which its holder does not know yet.
        let granted_after = |program, before: Option<&Holder<'_>>| {
            before
                .map_or(Duration::ZERO, |it| it.since.saturating_sub(facts.slack))
                .max(facts.started(program))
        };
        let resets = offsets.resets(key, [granted_after(program, predecessor), at]);
        let committed = offsets.floor(
            key,
            [resets.fold(polled, |from, it| from.min(it.0.began)), at],
        );
        let released = predecessor.filter(|it| {
            let since = facts.sessions.decided(it.program, it.acknowledged.1);
            facts
                .sessions
                .lapses(it.program, [since, at])
                .all(|it| !it.is_crash)
                && offsets
                    .resets(key, [granted_after(it.program, earlier.next()), at])
                    .next()
                    .is_none()
        });
        committed
            .max(released.map(|it| it.acknowledged.0))
            .unwrap_or(0)
    }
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

    fn held(run: Run, program: &str, epoch: u64) -> Run {
        let (program, place) = (program.into(), run.place.clone());
        run.event(Event::Held {
            program,
            place,
            epoch,
            acknowledged: 2,
        })
    }

    #[test]
    fn epoch_has_one_holder() {
        run().receive_under("b", 2, 0).passes(check);
        run().receive_under("b", 1, 2).fails(check, "which a holds");
        run().delete_group().receive_under("b", 1, 0).passes(check);
    }

    #[test]
    fn s26_former_holder_gets_nothing_whatever_came_before() {
        let late = |run: Run| run.receive_under("b", 2, 0).receive_under("a", 1, 2);
        late(run()).fails(check, "b has epoch 2");
        for run in [
            run().reset(0),
            run().delete_group(),
            run().age(),
            run().recover(4).wait(10),
        ] {
            late(run).fails(check, "b has epoch 2");
        }
        held(held(run(), "b", 2), "a", 1).fails(check, "b has epoch 2");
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

    #[test]
    fn seek_and_reset_excuse_one_repeat_from_their_offset() {
        let sought = || run().seek("a", qute_client::Position::Offset(1), 1);
        sought().receive("a", &[0]).fails(check, "all below 1");
        sought().receive("a", &[1, 1]).fails(check, "all below 2");
        let reset = || run().commit(2).reset(1);
        reset().receive_under("a", 2, 1).passes(check);
        reset().receive_under("a", 2, 0).fails(check, "all below 1");
        reset()
            .receive_under("a", 2, 1)
            .commit(2)
            .receive_under("b", 3, 1)
            .fails(check, "all below 2");
    }

    #[test]
    fn handlers_begin_in_any_order_but_once() {
        let run = run()
            .event(Event::UsesRun("a".into()))
            .receive("a", &[3, 2]);
        run.passes(check);
        run.receive("a", &[2]).fails(check, "second time");
    }

    #[test]
    fn s27_release_carries_what_was_acknowledged() {
        held(run(), "a", 1)
            .receive_under("b", 2, 1)
            .fails(check, "all below 2");
        held(run(), "a", 1)
            .lapse("a")
            .receive_under("b", 2, 1)
            .passes(check);
    }

    #[test]
    fn seek_holds_while_its_member_stops() {
        held(run(), "a", 1)
            .seek("b", qute_client::Position::Offset(0), 0)
            .event(Event::Stopping("b".into()))
            .receive_under("b", 2, 0)
            .receive_under("b", 2, 1)
            .event(Event::Exited("b".into()))
            .passes(check);
    }
}
