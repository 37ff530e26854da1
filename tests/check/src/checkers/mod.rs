//! The promises to programs, one file each. Each checker is a pure function of the history and the final state.
//!
//! `facts.rs` indexes the history, `retention.rs` says which records may be deleted, and `progress.rs` says how far a
//! consumer has to get. Three things narrow what is checked:
//!
//! - After a topic's deletion has begun, offsets under its name mean nothing.
//! - After a forced recovery, offsets can be used again (S24). What is stored is still checked, but not the
//!   positions of consumers.
//! - After a group may have been deleted or have expired, its offsets and epochs begin anew.

mod acknowledged;
mod bounded_reads;
mod catch_up;
mod claims;
mod commits;
mod conditions;
mod crews;
mod deadlines;
mod duplicates;
mod facts;
mod failures;
#[cfg(test)]
mod fixture;
mod handover;
mod integrity;
mod key_order;
mod not_written;
mod progress;
mod queue;
mod readers;
mod replicas;
mod retention;
mod transform;

use std::time::Duration;

use crate::history::{Entry, FinalState, Written};
use crate::report::Violation;
use facts::Facts;
pub(crate) use queue::CRASHES_UNLIMITED;

/// One fault often breaks a promise for many records, so a checker reports only so many.
const REPORTED_MAX: usize = 5;

/// Runs all checkers of random work. A call may end `slack` after its deadline.
pub fn check(entries: &[Entry], state: &FinalState, slack: Duration) -> Vec<Violation> {
    let facts = &Facts::new(entries, state);
    violations([
        ("acknowledged", acknowledged::check(facts)),
        ("not_written", not_written::check(facts)),
        ("integrity", integrity::check(facts)),
        ("duplicates", duplicates::check(facts)),
        ("key_order", key_order::check(facts)),
        ("replicas", replicas::check(facts)),
        ("readers", readers::check(facts)),
        ("bounded_reads", bounded_reads::check(facts)),
        ("commits", commits::check(facts)),
        ("claims", claims::check(facts)),
        ("catch_up", catch_up::check(facts)),
        ("conditions", conditions::check(facts)),
        ("queue", queue::check(facts)),
        ("transform", transform::check(facts)),
        ("crews", crews::check_catch_up(facts)),
        ("failures", failures::check(facts)),
        ("deadlines", deadlines::check(facts, slack)),
    ])
}

/// Judges the group of a written test, which has to handle all of `written`. `handover.rs` says how its members work.
pub fn check_group(entries: &[Entry], group: &str, written: &Written) -> Vec<Violation> {
    let state = FinalState::default();
    let facts = &Facts::new(entries, &state);
    violations([
        ("commits", commits::check(facts)),
        ("claims", claims::check(facts)),
        ("handover", handover::check(facts)),
        ("catch_up", catch_up::check_handled(facts, group, written)),
    ])
}

fn violations(found: impl IntoIterator<Item = (&'static str, Vec<String>)>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (checker, mut messages) in found {
        if messages.len() > REPORTED_MAX {
            let more = messages.split_off(REPORTED_MAX).len();
            messages.push(format!("and {more} more"));
        }
        violations.extend(messages.into_iter().map(|it| Violation::new(checker, it)));
    }
    violations
}

/// Whether the consumers have everything that was acknowledged when the catch-up began.
pub(crate) fn has_caught_up(entries: &[Entry]) -> bool {
    let state = FinalState::default();
    let facts = Facts::new(entries, &state);
    catch_up::check(&facts).is_empty() && crews::check_catch_up(&facts).is_empty()
}
