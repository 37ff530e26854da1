//! Tasks as the command line and the console show them. Pure.

use std::time::Duration;

use qute_operations::tasks::{Forgetting, Kind, State, Status, TopicFailure};
use serde::Serialize;

use crate::output::{Report, Tone, shown};
use crate::text::counted;
use crate::text::duration::rounded;

/// Points in time are Unix milliseconds of cluster time.
#[derive(Serialize)]
pub(crate) struct Described<'a> {
    id: String,
    kind: &'static str,
    name: &'a str,
    group: &'a str,
    state: &'static str,
    target: &'a str,
    runner: &'a str,
    interval_ms: u64,
    now_ms: u64,
    last_report_ms: u64,
    last_success_ms: Option<u64>,
    last_error: Option<String>,
    last_error_ms: Option<u64>,
    behind_ms: u64,
    pending_records: Option<u64>,
    /// Otherwise the counts of records are lower bounds.
    count_complete: bool,
    failing_topics: Vec<FailingTopic<'a>>,
    failing_topics_total: u32,
    #[serde(skip)]
    status: &'a Status,
}

#[derive(Serialize)]
struct FailingTopic<'a> {
    topic: &'a str,
    error: &'a str,
    since_ms: u64,
    behind_ms: Option<u64>,
    pending_records: Option<u64>,
}

impl<'a> From<&'a Status> for Described<'a> {
    fn from(status: &'a Status) -> Self {
        let (task, pending) = (&status.task, status.pending.as_ref());
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let failing = task.failures.iter().map(|it| FailingTopic {
            topic: &it.topic,
            error: &it.error,
            since_ms: it.since_ms,
            behind_ms: it.complete_ms.map(|ms| millis(task.age(ms))),
            pending_records: status.backlog(&it.topic).map(|it| it.records),
        });
        let (last_error, last_error_ms) = last_error(status);
        Self {
            id: task.id(),
            kind: task.kind.name(),
            name: &task.name,
            group: &task.group,
            state: status.state().name(),
            target: &task.target,
            runner: &task.runner,
            interval_ms: millis(task.interval),
            now_ms: task.now_ms,
            last_report_ms: task.last_report_ms,
            last_success_ms: status.last_success_ms(),
            last_error,
            last_error_ms,
            behind_ms: millis(task.behind),
            pending_records: pending.map(|it| it.records()),
            count_complete: pending.is_none_or(|it| it.is_complete),
            failing_topics: failing.collect(),
            failing_topics_total: task.failures_total,
            status,
        }
    }
}

/// `5m 3s ago`, or `never`.
pub(crate) fn ago(status: &Status, time_ms: Option<u64>) -> String {
    match time_ms {
        Some(ms) => format!("{} ago", rounded(status.task.age(ms))),
        None => "never".to_owned(),
    }
}

/// As [`ago`], for the last success in all topics.
pub(crate) fn last_success(status: &Status) -> String {
    match status.last_success_ms() {
        None if status.task.last_success_ms.is_some() => "unknown".to_owned(),
        time_ms => ago(status, time_ms),
    }
}

/// The last error and its time. The task's own error is only that of a round which has failed as a whole.
fn last_error(status: &Status) -> (Option<String>, Option<u64>) {
    let task = &status.task;
    if task.is_failing || task.failures_total == 0 {
        return (task.last_error.clone(), task.last_error_ms);
    }
    let topics = counted(task.failures_total, "topic");
    let error = match task.failures.first() {
        None => format!("it fails for {topics}"),
        Some(TopicFailure { topic, error, .. }) => {
            let named = match error.contains(&format!("topic {topic}")) {
                true => error.clone(),
                false => format!("topic {topic}: {error}"),
            };
            match task.failures_total {
                1 => named,
                _ => format!("it fails for {topics}, such as {named}"),
            }
        }
    };
    let round_ms = task.last_success_ms.unwrap_or(task.last_report_ms);
    (Some(error), Some(round_ms))
}

/// Why the task's last round has failed, which the list has no column for.
pub(super) fn warning(status: &Status) -> Option<String> {
    let task = &status.task;
    let has_failed = task.is_failing || task.failures_total > 0;
    let error = last_error(status).0.filter(|_| has_failed)?;
    Some(format!("{}: {error}", task.id()))
}

pub(super) fn at_least(is_complete: bool, count: String) -> String {
    match is_complete {
        true => count,
        false => format!("at least {count}"),
    }
}

/// `None` if the task protects data, and what it lacks can be of any age.
fn behind(status: &Status) -> Option<Duration> {
    let task = &status.task;
    let is_bounded = task.complete_ms.or(task.last_success_ms).is_some()
        && task.failures.iter().all(|it| it.complete_ms.is_some());
    (is_bounded
        || matches!(
            task.kind,
            Kind::Compact | Kind::Lag | Kind::Periodic | Kind::Relay
        ))
    .then_some(task.behind)
}

/// What losing the cluster would cost now. `None` for a task that protects nothing.
pub(crate) fn loss(status: &Status) -> Option<String> {
    loss_of(
        status,
        behind(status),
        status.pending.as_ref().map(|it| it.records()),
    )
}

fn loss_of(status: &Status, behind: Option<Duration>, records: Option<u64>) -> Option<String> {
    let (recovery, lost) = match status.task.kind {
        Kind::Archive => ("restore", "writes"),
        Kind::Mirror => ("failover", "writes"),
        Kind::Backup => ("restore", "commits and settings"),
        _ => return None,
    };
    let is_complete = status.pending.as_ref().is_some_and(|it| it.is_complete);
    let count = match records {
        None => String::new(),
        Some(0) if !is_complete => " (not all records could be counted)".to_owned(),
        Some(records) => format!(" ({})", at_least(is_complete, counted(records, "record"))),
    };
    Some(match behind {
        Some(time) => format!(
            "a {recovery} would now lose up to {} of {lost}{count}",
            rounded(time)
        ),
        None => format!("a {recovery} could now lose {lost} of any age{count}"),
    })
}

/// Since when a topic fails, why, and what that puts at risk.
pub(crate) fn topic_failure(status: &Status, failure: &TopicFailure) -> String {
    let TopicFailure { topic, error, .. } = failure;
    let since = rounded(status.task.age(failure.since_ms));
    let behind = failure.complete_ms.map(|ms| status.task.age(ms));
    let mut parts = vec![format!("{topic} has been failing for {since}: {error}")];
    parts.extend(loss_of(
        status,
        behind,
        status.backlog(topic).map(|it| it.records),
    ));
    parts.join("; ")
}

/// The failing topics that the coordinator has only counted, or that the caller may not describe.
pub(crate) fn unnamed_failures(status: &Status) -> Option<String> {
    let unnamed = (status.task.failures_total as usize).saturating_sub(status.task.failures.len());
    (unnamed > 0).then(|| counted(unnamed, "further topic"))
}

impl Report for Vec<Described<'_>> {
    fn headings(&self) -> Vec<&'static str> {
        vec![
            "TASK",
            "STATE",
            "EVERY",
            "LAST SUCCESS",
            "BEHIND",
            "RECORDS",
        ]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let row = |it: &Described<'_>| {
            vec![
                it.id.clone(),
                it.state.to_owned(),
                rounded(it.status.task.interval),
                last_success(it.status),
                behind(it.status).map_or_else(|| "unknown".to_owned(), rounded),
                shown(
                    it.pending_records
                        .map(|records| at_least(it.count_complete, records.to_string())),
                ),
            ]
        };
        self.iter().map(row).collect()
    }

    fn tone(&self, row: usize, column: usize) -> Tone {
        match (self.get(row).map(|it| it.status.state()), column) {
            (Some(State::Late | State::Failing), 1) => Tone::Bad,
            (Some(State::Ok), 1) => Tone::Good,
            _ => Tone::Plain,
        }
    }

    fn json_lines(&self) -> serde_json::Result<Vec<String>> {
        self.iter().map(serde_json::to_string).collect()
    }
}

impl Report for Described<'_> {
    fn headings(&self) -> Vec<&'static str> {
        vec![]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let status = self.status;
        let error = self
            .last_error
            .as_ref()
            .map(|it| format!("{}: {it}", ago(status, self.last_error_ms)));
        let mut rows = vec![
            ("task", self.id.clone()),
            ("state", self.state.to_owned()),
            ("group", self.group.to_owned()),
            ("target", self.target.to_owned()),
            ("runner", self.runner.to_owned()),
            ("every", rounded(status.task.interval)),
            ("last report", ago(status, status.last_report_ms())),
            ("last success", last_success(status)),
            ("last error", shown(error)),
        ];
        rows.extend(loss(status).map(|it| ("at risk", it)));
        let failures = status
            .task
            .failures
            .iter()
            .map(|it| topic_failure(status, it));
        rows.extend(
            failures
                .chain(unnamed_failures(status))
                .map(|it| ("failing", it)),
        );
        rows.into_iter()
            .map(|(name, value)| vec![name.to_owned(), value])
            .collect()
    }
}

#[derive(Serialize)]
pub(super) struct Forgotten {
    dry_run: bool,
    tasks: Vec<String>,
    released_topics: Vec<String>,
    kept_topics: Vec<String>,
    freed_records: u64,
    count_complete: bool,
}

impl Forgotten {
    pub(super) fn new(plan: &Forgetting, dry_run: bool) -> Self {
        let tasks = std::iter::once(&plan.task).chain(&plan.backup);
        Self {
            dry_run,
            tasks: tasks.map(|it| it.id()).collect(),
            released_topics: plan.released.iter().map(|it| it.name.clone()).collect(),
            kept_topics: plan.kept.clone(),
            freed_records: plan.records,
            count_complete: plan.is_count_complete,
        }
    }
}

impl Report for Forgotten {
    fn headings(&self) -> Vec<&'static str> {
        vec!["ACTION", "NAME"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let mut rows = Vec::new();
        for (action, names) in [
            ("forget", &self.tasks),
            ("release", &self.released_topics),
            ("keep", &self.kept_topics),
        ] {
            rows.extend(names.iter().map(|it| vec![action.to_owned(), it.clone()]));
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use qute_operations::tasks::Task;

    use super::*;

    /// Its last round has ended a second ago, and has left these topics behind, each complete up to the given time.
    fn archive(failing: &[(&str, Option<u64>)]) -> Status {
        let failures = failing.iter().map(|&(topic, complete_ms)| TopicFailure {
            topic: topic.to_owned(),
            error: "no space".to_owned(),
            since_ms: 30_000,
            complete_ms,
        });
        let task = Task {
            name: "a".to_owned(),
            now_ms: 60_000,
            last_report_ms: 59_000,
            last_success_ms: Some(59_000),
            failures: failures.collect(),
            failures_total: u32::try_from(failing.len()).unwrap(),
            ..Task::default()
        };
        Status {
            task,
            pending: None,
        }
    }

    fn row(status: &Status, name: &str) -> String {
        let rows = Described::from(status).rows();
        rows.into_iter().find(|it| it[0] == name).unwrap().remove(1)
    }

    #[test]
    fn last_success_is_that_of_the_topic_furthest_behind() {
        let mut hidden = archive(&[]);
        hidden.task.failures_total = 1;
        for (status, expected) in [
            (archive(&[]), "1s ago"),
            (
                archive(&[("t", Some(25_000)), ("u", Some(20_000))]),
                "40s ago",
            ),
            (archive(&[("t", Some(25_000)), ("u", None)]), "unknown"),
            (hidden, "unknown"),
        ] {
            assert_eq!(row(&status, "last success"), expected);
            assert_eq!(vec![Described::from(&status)].rows()[0][3], expected);
        }
    }

    #[test]
    fn error_of_a_topic_is_the_last_error_until_a_whole_round_fails() {
        let mut status = archive(&[("t", None)]);
        status.task.last_error = Some("no bucket".to_owned());
        status.task.last_error_ms = Some(0);
        assert_eq!(row(&status, "last error"), "1s ago: topic t: no space");
        status.task.is_failing = true;
        assert_eq!(row(&status, "last error"), "1m 0s ago: no bucket");
    }

    #[test]
    fn list_warns_only_of_errors_that_last() {
        let expected = "archive/a: it fails for 2 topics, such as topic t: no space";
        let failing = archive(&[("t", None), ("u", None)]);
        assert_eq!(warning(&failing).as_deref(), Some(expected));
        let mut recovered = archive(&[]);
        recovered.task.last_error = Some("no bucket".to_owned());
        assert_eq!(warning(&recovered), None);
    }
}
