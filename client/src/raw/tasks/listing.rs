//! What the coordinators know of tasks.

use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use qute_proto::ids::TopicId;
use qute_proto::task::{Kind, split_id};
use qute_proto::v1;
pub use qute_proto::v1::TopicFailure;

use crate::admin::list_tasks;
use crate::client::Client;
use crate::env;
use crate::error::{Error, Result};

/// A task as its coordinator knows it. Times are cluster time, in Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Task {
    /// The group that stores it.
    pub group: String,
    /// What it does.
    pub kind: Kind,
    /// Its name.
    pub name: String,
    /// The table that it compacts.
    pub topic_id: Option<TopicId>,
    /// The archive's URL, or the mirror's destination.
    pub target: String,
    /// The regular expression that selects its topics, if it has one.
    pub pattern: String,
    /// The regular expression of the topics that it leaves out, if it has one.
    pub exclude: String,
    /// The program that has reported last, and its address.
    pub runner: String,
    /// The time between two rounds of that program.
    pub interval: Duration,
    /// When it was listed.
    pub now_ms: u64,
    /// When it was registered.
    pub first_report_ms: u64,
    /// When a runner was last heard of.
    pub last_report_ms: u64,
    /// When a round has last succeeded.
    pub last_success_ms: Option<u64>,
    /// Up to when its work is complete, apart from the failing topics.
    pub complete_ms: Option<u64>,
    /// Why a round has last failed as a whole. It stays after a success.
    pub last_error: Option<String>,
    /// When that round failed.
    pub last_error_ms: Option<u64>,
    /// It has missed three rounds.
    pub is_late: bool,
    /// Its last round has failed as a whole.
    pub is_failing: bool,
    /// Its last report was of a round in progress.
    pub is_working: bool,
    /// How far its work is behind in any topic. For an archive, a restore would lose so much.
    pub behind: Duration,
    /// Of the failing topics that are furthest behind, those that the caller may describe.
    pub failures: Vec<TopicFailure>,
    /// The number of all failing topics.
    pub failures_total: u32,
    /// The schedule and the ticks of a periodic job.
    pub periodic: Option<v1::PeriodicJob>,
}

impl Task {
    /// `KIND/NAME`.
    #[must_use]
    pub fn id(&self) -> String {
        self.kind.id(&self.name)
    }

    /// How long before the listing one of its times was.
    #[must_use]
    pub fn age(&self, time_ms: u64) -> Duration {
        Duration::from_millis(self.now_ms.saturating_sub(time_ms))
    }

    /// `None`: its kind is of a later release.
    fn from_wire(listed: v1::ListedTask, now_ms: u64) -> Option<Self> {
        let task = listed.task?;
        let (kind, name) = split_id(&task.id)?;
        Some(Self {
            group: listed.group,
            kind,
            name: name.to_owned(),
            topic_id: TopicId::from_wire(&task.topic_id),
            target: task.target,
            pattern: task.pattern,
            exclude: task.exclude,
            runner: task.runner,
            interval: Duration::from_millis(task.interval_ms),
            now_ms,
            first_report_ms: task.first_report_ms,
            last_report_ms: task.last_report_ms,
            last_success_ms: task.last_success_ms,
            complete_ms: task.complete_ms,
            last_error: task.last_error_ms.is_some().then_some(task.last_error),
            last_error_ms: task.last_error_ms,
            is_late: listed.is_late,
            is_failing: task.is_failing,
            is_working: task.is_working,
            behind: Duration::from_millis(listed.behind_ms),
            failures: task.failures,
            failures_total: task.failures_total,
            periodic: task.periodic,
        })
    }
}

/// The tasks of the coordinators that have answered.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    /// By kind, name and group.
    pub tasks: Vec<Task>,
    /// Why some may be missing.
    pub error: Option<Error>,
}

impl Listing {
    /// All tasks.
    ///
    /// # Errors
    /// Some may be missing.
    pub fn complete(self) -> Result<Vec<Task>> {
        self.error.map_or(Ok(self.tasks), Err)
    }
}

/// The tasks that the caller may describe, within the call timeout. A cluster below feature level 5 has none.
pub fn list(client: &Client) -> BoxFuture<'_, Listing> {
    list_within(client, client.shared.config.call_timeout)
}

/// As [`list`], with another limit.
pub fn list_within(client: &Client, limit: Duration) -> BoxFuture<'_, Listing> {
    Box::pin(async move {
        let deadline = env::deadline(limit);
        let mut listing = Listing::default();
        let topic = match client.groups().groups_topic(deadline).await {
            Ok(Some(topic)) => topic,
            other => {
                listing.error = other.err();
                return listing;
            }
        };
        let lists =
            (0..topic.partitions()).map(|it| list_tasks(&client.shared, &topic, it, deadline));
        for result in join_all(lists).await {
            match result {
                Ok(tasks) => listing.tasks.extend(
                    tasks
                        .into_iter()
                        .filter_map(|(it, now_ms)| Task::from_wire(it, now_ms)),
                ),
                Err(error) => listing.error = Some(error),
            }
        }
        listing
            .tasks
            .sort_by(|a, b| (a.kind, &a.name, &a.group).cmp(&(b.kind, &b.name, &b.group)));
        listing
    })
}
