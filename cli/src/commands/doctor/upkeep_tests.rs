//! Checks of tasks, tables and holds against a cluster that is made up.

use qute_operations::tasks::{self, Backlog, Kind, Pending, Task, TopicFailure};
use qute_proto::v1::ConnectedService;

use super::*;
use crate::commands::queue::retention::Hold;

/// Its last round has succeeded a minute ago.
fn task(kind: Kind, name: &str) -> tasks::Status {
    let backlog = Backlog {
        records: 7,
        age: Duration::from_secs(50),
    };
    tasks::Status {
        task: Task {
            kind,
            name: name.to_owned(),
            group: name.to_owned(),
            runner: "qute agent".to_owned(),
            interval: Duration::from_secs(60),
            now_ms: 60_000,
            last_success_ms: Some(0),
            complete_ms: Some(0),
            behind: Duration::from_secs(60),
            ..Task::default()
        },
        pending: (kind == Kind::Archive).then(|| Pending {
            topics: [("t".to_owned(), backlog)].into(),
            is_complete: true,
        }),
    }
}

/// The group holds expired records of topic `t`.
fn held_by(group: &str, config: &[(&str, &str)]) -> Findings {
    let (mut findings, mut topic) = (healthy(), topic(&[1, 2], Some(1)));
    topic.config = config
        .iter()
        .map(|&(key, value)| (key.to_owned(), value.to_owned()))
        .collect();
    findings.topics = Some(Ok(vec![topic]));
    edit_view(&mut findings, |view| view.feature_level = 5);
    findings.work.holds.push(Hold {
        topic: "t".to_owned(),
        group: group.to_owned(),
        exists: true,
        is_compactor: group == "qute-compact",
        has_advanced: false,
        is_overtaken: false,
        expired: 3,
        others: String::new(),
    });
    findings
}

#[track_caller]
fn assert_one_warning(findings: &Findings, parts: &[&str]) {
    assert_one(Status::Warn, findings, parts);
}

#[track_caller]
fn assert_one(status: Status, findings: &Findings, parts: &[&str]) {
    let mut checks = all(findings, &target());
    checks.retain(|it| it.status != Status::Ok);
    let text = format!("{checks:?}");
    assert!(checks.len() == 1 && checks[0].status == status, "{text}");
    assert!(parts.iter().all(|it| text.contains(it)), "{text}");
}

#[test]
fn archive_is_named_with_its_loss_once_it_is_late_and_not_between_rounds() {
    let mut findings = held_by("a b", &[]);
    findings.work.tasks.tasks.push(task(Kind::Archive, "a b"));
    assert!(trouble(&findings).is_empty());
    let task = &mut findings.work.tasks.tasks[0].task;
    (task.is_late, task.last_error) = (true, Some("no bucket".to_owned()));
    assert_one(
        Status::Fail,
        &findings,
        &[
            "1m 0s of writes (7 records)",
            "no bucket",
            "\"start qute agent",
            "forget 'archive/a b' --dry-run",
        ],
    );
}

#[test]
fn failing_topic_is_named_with_its_error_and_its_records() {
    let (mut findings, mut status) = (held_by("a", &[]), task(Kind::Archive, "a"));
    status.task.failures_total = 1;
    status.task.failures.push(TopicFailure {
        topic: "t".to_owned(),
        error: "a gap".to_owned(),
        ..TopicFailure::default()
    });
    findings.work.tasks.tasks.push(status);
    assert_one_warning(
        &findings,
        &["topic t has been failing", "a gap", "7 records"],
    );
}

#[test]
fn held_topic_that_a_healthy_archive_leaves_out_is_named() {
    let (mut findings, mut status) = (held_by("a", &[]), task(Kind::Archive, "a"));
    status
        .pending
        .as_mut()
        .unwrap()
        .topics
        .get_mut("t")
        .unwrap()
        .age = Duration::from_secs(3600);
    findings.work.tasks.tasks.push(status);
    assert_one_warning(
        &findings,
        &["3 expired records", "\"its archive or mirror lacks"],
    );
}

#[test]
fn fifty_late_tables_are_one_finding() {
    let mut findings = healthy();
    for number in 0..50 {
        let mut status = task(Kind::Compact, &format!("t{number}"));
        status.task.is_late = true;
        findings.work.tasks.tasks.push(status);
    }
    assert_one_warning(&findings, &["50 tables", "compact/t0", "45 more"]);
}

#[test]
fn table_is_offered_consent_and_then_needs_an_agent_unless_it_is_new() {
    let table = |consent| {
        held_by(
            "qute-compact",
            &[("cleanup", "compact"), ("auto_compact", consent)],
        )
    };
    assert_one_warning(&table("false"), &["alter t --set auto_compact=true"]);
    let mut findings = table("true");
    assert_one_warning(&findings, &["start `qute agent`"]);
    findings.work.new_tables.insert("t".to_owned());
    assert!(trouble(&findings).is_empty());
    findings.work.new_tables.clear();
    findings.work.tasks.tasks.push(task(Kind::Compact, "t"));
    assert!(trouble(&findings).is_empty());
}

#[test]
fn log_with_both_of_kafkas_policies_is_ok_only_if_its_age_bounds_it() {
    let log = |limit| {
        let mut findings = held_by("g", &[("require_keys", "true"), limit]);
        findings.work.holds.clear();
        findings
    };
    assert!(trouble(&log(("retention_ms", "1000"))).is_empty());
    for limit in [("retention_ms", "-1"), ("retention_bytes", "1000")] {
        assert_one_warning(&log(limit), &["cleanup.policy=compact"]);
    }
}

#[tokio::test]
async fn tasks_that_are_unread_hidden_or_unrecorded_are_not_ok() {
    let mut findings = healthy();
    findings.work.tasks.error = Some(qute_operations::failure(&refused().await));
    assert_one_warning(&findings, &["not all tasks could be read"]);
    findings = healthy();
    findings.work.tasks.is_restricted = true;
    assert_one_warning(&findings, &["tasks can be hidden"]);
    findings = held_by("qute-archive", &[]);
    findings.work.holds[0].expired = 0;
    edit_view(&mut findings, |view| view.feature_level = 4);
    assert_one_warning(&findings, &["it is not recorded", "feature level 5"]);
}

#[test]
fn silence_is_taken_for_no_agent_only_if_their_group_is_known_to_be_empty() {
    for (has_agents, text) in [
        (Some(false), "no agent seems to run"),
        (Some(true), "group has members"),
        (None, "not known whether an agent runs"),
    ] {
        let (mut findings, mut status) = (healthy(), task(Kind::Lag, "all"));
        status.task.is_late = true;
        status.task.interval = Duration::from_secs(15);
        findings.work.tasks.tasks.push(status);
        findings.work.has_agents = has_agents;
        let checks = format!("{:?}", all(&findings, &target()));
        assert!(checks.contains(text), "{checks}");
        assert_eq!(checks.contains("no agent"), has_agents == Some(false));
    }
}

#[test]
fn agents_that_are_silent_or_have_never_reported_are_named() {
    for (suffix, state, text) in [
        ("", "ok", "none has reported for 1m"),
        (
            " (before the restore)",
            "waiting",
            "none has reported since the restore",
        ),
    ] {
        let (mut findings, mut status) = (healthy(), task(Kind::Lag, "all"));
        status.task.runner += suffix;
        assert_eq!(status.state().name(), state);
        status.task.is_late = true;
        status.task.interval = Duration::from_secs(15);
        findings.work.tasks.tasks.push(status);
        let checks = format!("{:?}", all(&findings, &target()));
        assert!(checks.contains(text), "{checks}");
        assert_eq!(checks.contains("last reported"), suffix.is_empty());
    }
}

#[test]
fn only_a_late_archive_or_backup_fails() {
    for (kind, status) in [
        (Kind::Archive, Status::Fail),
        (Kind::Backup, Status::Fail),
        (Kind::Mirror, Status::Warn),
        (Kind::Lag, Status::Warn),
    ] {
        let (mut findings, mut late) = (healthy(), task(kind, "a"));
        late.task.is_late = true;
        findings.work.tasks.tasks.push(late);
        assert_one(status, &findings, &["missed three rounds"]);
    }
}

/// Its topic `t` has had records to archive for an hour.
fn archive_with_old_backlog() -> tasks::Status {
    let mut status = task(Kind::Archive, "a");
    let backlogs = status
        .pending
        .iter_mut()
        .flat_map(|it| it.topics.values_mut());
    backlogs.for_each(|it| it.age = Duration::from_secs(3600));
    status.task.now_ms = 3_600_000;
    status
}

#[test]
fn topic_that_misses_three_rounds_of_its_archive_fails_unless_it_reports_a_gap() {
    let stop = "the offsets 0 to 99 are neither in the log nor in the archive";
    let gap = format!("{stop}; the later records are archived");
    for (error, since_ms, expected, advice) in [
        ("denied", 0, Status::Fail, "repair the cause"),
        ("denied", 3_500_000, Status::Warn, "repair the cause"),
        (stop, 0, Status::Fail, "repair the cause"),
        (gap.as_str(), 0, Status::Warn, "cannot be brought back"),
    ] {
        let (mut findings, mut status) = (healthy(), archive_with_old_backlog());
        status.task.failures_total = 1;
        status.task.failures.push(TopicFailure {
            topic: "t".to_owned(),
            error: error.to_owned(),
            since_ms,
            ..TopicFailure::default()
        });
        findings.work.tasks.tasks.push(status);
        assert_one(expected, &findings, &[error, advice]);
    }
}

#[test]
fn selected_topic_that_the_archiver_does_not_see_is_named() {
    let (mut findings, mut status) = (healthy(), archive_with_old_backlog());
    status.task.pattern = ".".to_owned();
    findings.work.tasks.tasks.push(status);
    assert_one_warning(&findings, &["leave out topics that it selects: t"]);
}

#[test]
fn what_has_never_started_is_a_note_unless_tasks_can_be_hidden() {
    let notes = |findings: &Findings| {
        let checks = all(findings, &target()).into_iter();
        let notes = checks.filter(|it| it.note && it.status == Status::Ok);
        Vec::from_iter(notes.map(|it| it.message)).join("\n")
    };
    let mut findings = healthy();
    assert!(notes(&findings).contains("cannot tell"));
    edit_view(&mut findings, |view| view.feature_level = 5);
    findings.work.has_agents = Some(false);
    let found = notes(&findings);
    assert!(found.contains("no agent has") && found.contains("no archive is recorded"));
    findings.work.tasks.is_restricted = true;
    assert_eq!(notes(&findings), "");
    findings.work.tasks.is_restricted = false;
    findings.work.tasks.tasks.push(task(Kind::Archive, "a"));
    assert!(notes(&findings).starts_with("no archive stores backups"));
    findings.work.tasks.tasks.push(task(Kind::Backup, "a"));
    assert_eq!(notes(&findings), "");
}

#[test]
fn denied_agent_is_one_finding_that_fails_only_if_nobody_runs_its_archive() {
    let with_agent = |archives: &[&str]| {
        let mut findings = healthy();
        for answer in &mut findings.bootstrap {
            answer.load.services.push(ConnectedService {
                principal: "an agent".to_owned(),
                denied_groups: vec!["qute-agent".to_owned()],
                archives: archives.iter().map(|it| (*it).to_owned()).collect(),
                ..ConnectedService::default()
            });
        }
        findings
    };
    assert_one_warning(&with_agent(&[]), &["grant-agent 'an agent'"]);
    let mut findings = with_agent(&["a"]);
    assert_one(Status::Fail, &findings, &["no backups"]);
    findings.work.tasks.tasks.push(task(Kind::Archive, "a"));
    assert_one_warning(&findings, &["it cannot work"]);
}

#[test]
fn group_that_is_far_behind_is_a_warning_and_without_members_a_note() {
    let with = |has_members, minutes| {
        let mut findings = healthy();
        let backlog = crate::commands::doctor::groups::Backlog {
            group: "books".to_owned(),
            has_members,
            records: 10,
            topic: "orders".to_owned(),
            age: Duration::from_mins(minutes),
        };
        findings.work.backlogs.push(Ok(backlog));
        findings
    };
    let of_groups = |findings| {
        let checks = all(&findings, &target()).into_iter();
        let checks = checks.filter(|it| it.check == "group");
        Vec::from_iter(checks.map(|it| (it.status, it.note)))
    };
    let parts = ["books", "behind in orders", "10 records"];
    assert_one_warning(&with(true, 6), &parts);
    assert_eq!(of_groups(with(false, 6)), [(Status::Ok, true)]);
    assert_eq!(of_groups(with(true, 4)), []);
}
