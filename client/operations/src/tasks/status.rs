//! A task with what it has left to do. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use qute_client::raw::tasks::{Kind, Task};

/// Begins the runner of a task that an agent runs.
pub(crate) const AGENT: &str = "qute agent";
/// Ends the runner of a task that a restore has registered. The first report replaces that runner.
pub(crate) const RESTORED: &str = " (before the restore)";

/// How a task is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It has missed three rounds.
    Late,
    /// Its last round has failed, as a whole or for some topics.
    Failing,
    /// A restore has registered it, and no runner has reported since.
    Waiting,
    /// A long round makes progress, or its first round has not ended.
    Working,
    /// Its last round has succeeded.
    Ok,
}

impl State {
    /// As it is shown.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Late => "late",
            Self::Failing => "failing",
            Self::Waiting => "waiting",
            Self::Working => "working",
            Self::Ok => "ok",
        }
    }
}

/// The records of a topic that the cluster has and a task has not committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// How many there are.
    pub records: u64,
    /// The age of the oldest.
    pub age: Duration,
}

/// What an archive or a mirror lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pending {
    /// Each topic that the task selects or whose retention waits for it, also without a backlog.
    pub topics: BTreeMap<String, Backlog>,
    /// Every partition was counted. Otherwise the numbers are lower bounds.
    pub is_complete: bool,
}

impl Pending {
    /// Of all topics.
    #[must_use]
    pub fn records(&self) -> u64 {
        self.topics.values().map(|it| it.records).sum()
    }
}

/// A task, and what a client has counted.
#[derive(Clone, Debug)]
pub struct Status {
    /// As its coordinator has it.
    pub task: Task,
    /// Only archives and mirrors have it.
    pub pending: Option<Pending>,
}

impl Status {
    /// The worst state that applies.
    #[must_use]
    pub fn state(&self) -> State {
        let task = &self.task;
        if task.is_late {
            State::Late
        } else if task.is_failing || task.failures_total > 0 {
            State::Failing
        } else if self.last_report_ms().is_none() {
            State::Waiting
        } else if task.is_working || task.last_success_ms.is_none() {
            State::Working
        } else {
            State::Ok
        }
    }

    /// `None` if no runner has reported to this cluster.
    #[must_use]
    pub fn last_report_ms(&self) -> Option<u64> {
        (!self.task.runner.ends_with(RESTORED)).then_some(self.task.last_report_ms)
    }

    /// When it has last succeeded for all of its topics. `None` if it never has, or if that is not known of a failing topic.
    ///
    /// The task's own time says less: a round that leaves topics behind counts as a success, even if they are all that it has.
    #[must_use]
    pub fn last_success_ms(&self) -> Option<u64> {
        let task = &self.task;
        if task.failures_total == 0 {
            return task.last_success_ms;
        }
        let of_topics = task.failures.iter().map(|it| it.complete_ms).min();
        of_topics.flatten().min(task.last_success_ms)
    }

    /// Whether its last runner was an agent.
    #[must_use]
    pub fn is_of_agent(&self) -> bool {
        self.task.runner.starts_with(AGENT)
    }

    /// For how long it can be silent while it runs.
    #[must_use]
    pub fn grace(&self) -> Duration {
        grace(&self.task)
    }

    /// `None` if the topic was not counted.
    #[must_use]
    pub fn backlog(&self, topic: &str) -> Option<Backlog> {
        self.pending.as_ref()?.topics.get(topic).copied()
    }

    /// Whether the task's own state accounts for what its group holds in this topic. If not, its rounds leave the topic out.
    #[must_use]
    pub fn explains_backlog(&self, topic: &str) -> bool {
        let task = &self.task;
        let is_recent = |it: Backlog| it.age <= task.behind.saturating_add(grace(task));
        copies_records(task)
            && (task.is_failing
                || matches!(self.state(), State::Late | State::Waiting | State::Working)
                || task.failures.iter().any(|it| it.topic == topic)
                || self.backlog(topic).is_some_and(is_recent))
    }
}

pub(super) fn copies_records(task: &Task) -> bool {
    matches!(task.kind, Kind::Archive | Kind::Mirror)
}

/// For how long a running task can be silent.
pub(super) fn grace(task: &Task) -> Duration {
    let interval_ms = u64::try_from(task.interval.as_millis()).unwrap_or(u64::MAX);
    Duration::from_millis(qute_proto::task::grace_ms(interval_ms))
}
