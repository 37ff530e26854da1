//! When a task is late, and what it keeps of a report.

use super::*;
use crate::v1::TaskOutcome::{Expected, Failed, Started, Succeeded, Working};

const MINUTE: u64 = 60_000;

fn report(outcome: TaskOutcome) -> TaskReport {
    TaskReport {
        id: "archive/g".to_owned(),
        interval_ms: MINUTE,
        outcome: outcome.into(),
        ..TaskReport::default()
    }
}

/// The task after one report in each minute, from minute 0.
fn after(outcomes: &[TaskOutcome]) -> Task {
    let mut task = None;
    for (minute, outcome) in (0u64..).zip(outcomes) {
        task = Some(record(task, &report(*outcome), minute * MINUTE));
    }
    task.unwrap()
}

#[test]
fn only_success_and_progress_postpone_lateness() {
    for (outcomes, minute) in [
        (vec![Expected], 3),
        (vec![Started, Succeeded, Expected], 4),
        (vec![Started; 10], 3),
        (vec![Failed; 10], 3),
        (vec![Working; 10], 12),
        ([Started, Working].repeat(10), 8),
        ([Working, Failed].repeat(10), 9),
        ([Started, Succeeded, Working].repeat(10), 32),
    ] {
        let task = after(&outcomes);
        assert_eq!(task.deadline_ms, minute * MINUTE, "{outcomes:?}");
        assert!(is_late(&task, minute * MINUTE + 1), "{outcomes:?}");
    }
}

#[test]
fn runner_with_another_interval_gets_three_of_its_own_rounds() {
    for (interval_ms, deadline_ms) in [
        (10, MINUTE + GRACE_MS_MIN),
        (10_000, MINUTE + 30_000),
        (60 * MINUTE, 180 * MINUTE),
        (u64::MAX, u64::MAX),
    ] {
        let other = TaskReport {
            interval_ms,
            ..report(Started)
        };
        let task = record(Some(after(&[Succeeded])), &other, MINUTE);
        assert_eq!(task.deadline_ms, deadline_ms);
        assert!(!is_late(&task, deadline_ms));
        let task = record(Some(task), &report(Succeeded), 2 * MINUTE);
        assert_eq!(task.deadline_ms, 5 * MINUTE);
    }
}

#[test]
fn late_report_of_a_former_owner_changes_nothing() {
    let task = after(&[Started, Succeeded]);
    for (runner, age_ms) in [("former", 1), ("", MINUTE)] {
        let late = TaskReport {
            runner: runner.to_owned(),
            age_ms,
            ..report(Failed)
        };
        assert_eq!(record(Some(task.clone()), &late, MINUTE), task);
    }
}

#[test]
fn clock_that_was_ahead_hides_no_dead_task_and_voids_no_report() {
    let task = record(Some(after(&[Started])), &report(Succeeded), 1000 * MINUTE);
    assert!(is_late(&task, MINUTE));
    let task = record(Some(task), &report(Failed), MINUTE);
    assert!(task.is_failing && !is_late(&task, 4 * MINUTE));
    assert!(is_late(&task, 5 * MINUTE));
    assert_eq!(behind_ms(&task, 5 * MINUTE), 4 * MINUTE);
}

#[test]
fn large_report_is_cut_and_its_topics_fail_until_a_round_succeeds_without_them() {
    let long = "\u{e9}".repeat(3000);
    let failures = (0..200u64).map(|number| v1::FailedTopic {
        topic: format!("t{}", number / 2),
        error: long.clone(),
        complete_age_ms: Some(number),
    });
    let mut large = TaskReport {
        failures: failures.collect(),
        pattern: ".".to_owned(),
        exclude: long.clone(),
        ..report(Succeeded)
    };
    assert!(shorten(&mut large) < REQUEST_BYTES_MAX / 4);
    assert_eq!(large.pattern, "");

    let task = record(None, &large, MINUTE);
    let task = record(Some(task), &report(Started), 2 * MINUTE);
    let task = record(Some(task), &large, 3 * MINUTE);
    assert_eq!((task.failures.len(), task.failures_total), (32, 100));
    assert_eq!(task.failures[0].since_ms, MINUTE);
    assert_eq!(behind_ms(&task, 3 * MINUTE), 199);
    let task = record(Some(task), &report(Succeeded), 4 * MINUTE);
    assert_eq!((task.failures.len(), task.failures_total), (0, 0));
}

#[test]
fn task_that_does_not_fit_its_group_is_refused() {
    for (group, id, is_valid) in [
        ("g", "mirror/a/b", true),
        ("g", "backup/g", true),
        (AGENT_GROUP, "lag/all", true),
        ("g", "backup/other", false),
        ("g", "lag/all", false),
        ("g", "compact/t", false),
        (COMPACT_GROUP, "compact/t", false),
        (COMPACT_GROUP, "mirror/m", false),
        ("g", "mirror/", false),
        ("g", "mirror/\n", false),
        ("g", "other/g", false),
    ] {
        let report = TaskReport {
            id: id.to_owned(),
            ..report(Started)
        };
        assert_eq!(check(group, &report).is_ok(), is_valid, "{id}");
    }
}

#[test]
fn periodic_job_that_returns_from_another_cluster_keeps_the_later_tick() {
    let ticked = |outcome: TaskOutcome, minute: u64| TaskReport {
        id: "periodic/report".to_owned(),
        periodic: Some(v1::PeriodicJob {
            last_tick_ms: minute * MINUTE,
            ..Default::default()
        }),
        ..report(outcome)
    };
    let mut task = record(None, &ticked(Succeeded, 1), MINUTE);
    for (outcome, minute) in [(Expected, 8), (Expected, 5), (Started, 0)] {
        task = record(Some(task), &ticked(outcome, minute), 9 * MINUTE);
    }
    let job = task.periodic.unwrap();
    assert_eq!((job.last_tick_ms, job.is_restored), (8 * MINUTE, true));
}
