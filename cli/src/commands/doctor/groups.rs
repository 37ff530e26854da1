//! The checks of consumer groups that are no queues. Pure.

use std::time::Duration;

use qute_client::group::GroupLag;
use qute_operations::tasks::Survey;

use super::report::{Check, IF_UNANSWERED, listed, note, warn};
use crate::text::counted;
use crate::text::duration::rounded;
use crate::text::shell::quoted;

/// As in the alert `QuteGroupLagging`.
const NOTABLE_AGE: Duration = Duration::from_mins(5);

/// A group, and the oldest record that it has yet to read.
pub(super) struct Backlog {
    pub group: String,
    pub has_members: bool,
    pub records: u64,
    pub topic: String,
    pub age: Duration,
}

impl Backlog {
    pub(super) fn of(group: &str, lag: &GroupLag) -> Option<Self> {
        // A Kafka consumer that begins at the end commits nothing until it gets a record.
        let known = (lag.partitions.iter()).filter(|it| !lag.is_kafka || it.committed.is_some());
        let oldest = known.clone().max_by_key(|it| it.age)?;
        Some(Self {
            group: group.to_owned(),
            has_members: lag.members > 0,
            records: known.filter_map(|it| it.lag).sum(),
            topic: oldest.partition.topic.as_deref()?.to_owned(),
            age: oldest.age?,
        })
    }
}

pub(super) fn all(backlogs: &[Result<Backlog, String>], survey: &Survey) -> Vec<Check> {
    let tasks = &survey.tasks;
    let is_of_task = |it: &Backlog| tasks.iter().any(|task| task.task.group == it.group);
    let notable = (backlogs.iter().flatten()).filter(|it| it.age > NOTABLE_AGE && !is_of_task(it));
    let (running, stopped): (Vec<_>, Vec<_>) = notable.partition(|it| it.has_members);
    let mut checks = Vec::from_iter(running.into_iter().map(lagging));
    if !stopped.is_empty() {
        let names = listed(&Vec::from_iter(stopped.iter().map(|it| it.group.clone())));
        let message = format!("records wait for groups without members: {names}");
        let advice =
            "if their consumers should be running, see docs/MONITORING.md#qutegroupstopped";
        checks.push(note("group", "all", message, advice));
    }
    if let Some(error) = backlogs.iter().find_map(|it| it.as_ref().err()) {
        let message = format!("not all groups are checked for lag: {error}");
        checks.push(warn("group", "all", message, IF_UNANSWERED));
    }
    checks
}

fn lagging(backlog: &Backlog) -> Check {
    let Backlog { group, topic, .. } = backlog;
    let (age, records) = (rounded(backlog.age), counted(backlog.records, "record"));
    let message = format!("it is {age} behind in {topic}, and has {records} to read");
    let advice = format!(
        "if `qute group lag {}` shows an offset that stands still, a handler keeps failing or hangs; see docs/MONITORING.md#qutegrouplagging",
        quoted(group)
    );
    warn("group", group, message, advice)
}
