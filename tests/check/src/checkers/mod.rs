//! The promises to programs, one file each. Each checker is a pure function of the history and the final state.
//!
//! An excuse covers only the records and the time that its cause explains. Each checker counts its events, and those that
//! it has judged. These files say what is owed:
//!
//! | file | says |
//! | --- | --- |
//! | `facts.rs`, `progress.rs` | what was written, seen and read |
//! | `incarnations.rs` | which topic a name means; once its deletion has begun, only late writes to it are judged |
//! | `retention.rs`, `losses.rs` | which records may be deleted, and which ones a forced recovery has lost |
//! | `offsets.rs` | what a group owes after its resets |
//! | `sessions.rs` | when a program was frozen, or may have lost its session |
//!
//! | cause | what it excuses |
//! | --- | --- |
//! | a reset or a deletion of a group | commits that go back to its offset during the call, and repeated loans and results of earlier records |
//! | a forced recovery | the same for every group, the records that only the lost disks had, and claims for one session timeout |
//! | a lost record | repeats and lower commits from the lowest fork that a leader can name (`losses.rs`) |
//! | a seek | one repeat from its target on |
//! | a freeze | the handlers that begin when the program continues |
//! | a lost session | a second worker, and one attempt for each record that was unfinished then |
//! | a clock step, a long shutdown | due times, back-offs and retention, by the size of the step |
//!
//! An acknowledged record that is gone in the end counts as judged only if a consumer has read it back.

mod acknowledged;
mod bounded_reads;
mod catch_up;
mod claims;
mod commits;
mod conditions;
mod crews;
mod dead_letters;
mod deadlines;
mod duplicates;
mod ends;
mod facts;
mod failures;
#[cfg(test)]
mod fixture;
mod forks;
mod handover;
mod incarnations;
mod integrity;
mod key_order;
mod loans;
mod losses;
mod not_written;
mod offsets;
mod progress;
mod queue;
mod readers;
mod replicas;
mod retention;
mod sessions;
mod timestamps;
mod transform;
mod views;

use std::time::Duration;

use crate::history::{Entry, FinalState, Written};
use crate::report::{Report, Violation};
use facts::Facts;

/// One fault often breaks a promise for many records, so a checker reports only so many.
const REPORTED_MAX: usize = 5;

type Checker = fn(&Facts<'_>) -> Vec<String>;

const CHECKERS: &[(&str, Checker)] = &[
    ("acknowledged", acknowledged::check),
    ("not_written", not_written::check),
    ("integrity", integrity::check),
    ("duplicates", duplicates::check),
    ("key_order", key_order::check),
    ("replicas", replicas::check),
    ("readers", readers::check),
    ("ends", ends::check),
    ("timestamps", timestamps::check),
    ("views", views::check),
    ("bounded_reads", bounded_reads::check),
    ("commits", commits::check),
    ("claims", claims::check),
    ("catch_up", catch_up::check),
    ("conditions", conditions::check),
    ("queue", queue::check),
    ("loans", loans::check),
    ("dead_letters", dead_letters::check),
    ("transform", transform::check),
    ("crews", crews::check_catch_up),
    ("failures", failures::check),
    ("deadlines", deadlines::check),
];

/// Runs all checkers of random work. Anything may be `slack` late.
pub fn check(entries: &[Entry], state: &FinalState, slack: Duration) -> Report {
    let (entries, state) = incarnations::separate(entries, state);
    let (facts, mut report) = (Facts::new(&entries, &state, slack), Report::default());
    for (name, check) in CHECKERS {
        report
            .violations
            .extend(violations([(*name, check(&facts))]));
        let (events, judged) = facts.tally.take();
        report.counts.extend([
            (format!("events.{name}"), events),
            (format!("judged.{name}"), judged),
        ]);
    }
    report
}

/// Judges the group of a written test, which has to handle all of `written`. `handover.rs` says how its members work.
pub fn check_group(entries: &[Entry], group: &str, written: &Written) -> Vec<Violation> {
    let state = FinalState::default();
    let facts = &Facts::new(entries, &state, Duration::ZERO);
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
pub(crate) fn has_caught_up(entries: &[Entry], state: &FinalState) -> bool {
    let (entries, state) = incarnations::separate(entries, state);
    let facts = Facts::new(&entries, &state, Duration::ZERO);
    catch_up::check(&facts).is_empty() && crews::check_catch_up(&facts).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_record_counts_as_judged_only_if_it_was_read() {
        let run = fixture::Run::with(4)
            .reader("r", |_| {})
            .receive("r", &[0])
            .trim(3);
        let counts = check(&run.entries, &run.state, Duration::ZERO).counts;
        assert_eq!(
            [counts["events.acknowledged"], counts["judged.acknowledged"]],
            [4, 2]
        );
    }
}
