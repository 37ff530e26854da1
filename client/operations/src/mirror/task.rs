//! Records a running mirror as a task of the source. Only the process that holds the stable name reports, so a standby cannot
//! hide that the other one is stuck.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use qute_client::group::{GroupPartition, PartitionLag};
use qute_client::raw::tasks::{FailedTopic, Kind, Outcome, Report, Reporter};
use qute_client::{Client, ClientConfig, TopicPartition};
use qute_proto::partition::OFFSETS_PER_RECREATION;
use tokio::time::Instant;

use super::errors::{of_destination, of_source, with_hint};
use super::{Mirroring, Options, instance};
use crate::error::Error;
use crate::text::settings::reword;

/// The interval that a mirror records. Only a large and idle one reports as rarely.
pub const TASK_INTERVAL: Duration = Duration::from_secs(30);
/// A partition that has records and commits none for so long counts as failing, whatever the cause.
const STUCK_AFTER: Duration = Duration::from_secs(60);
/// A loss cannot be repaired, so its report has to end by itself. A daily check still sees it.
const LOSS_REPORTED_FOR: Duration = Duration::from_hours(24);

/// The name of a mirror's task. Several commands can share a group, whereas an agent's mirror keeps its task when its topics change.
fn task_name(options: &Options, group: &str) -> String {
    match options.instance.is_some() {
        true => group.to_owned(),
        false => format!(
            "{group}.{}",
            instance(options).trim_start_matches("mirror-")
        ),
    }
}

/// What all reports of a mirror have.
pub(crate) fn task_template(options: &Options, group: &str, destination: &ClientConfig) -> Report {
    let any_of = |patterns: &[String]| match patterns {
        [one] => one.clone(),
        _ => Vec::from_iter(patterns.iter().map(|it| format!("(?:{it})"))).join("|"),
    };
    let mut template = Report::new(
        Kind::Mirror,
        &task_name(options, group),
        &options.runner,
        TASK_INTERVAL,
    );
    template.target = destination.bootstrap.to_string();
    if options.regex {
        template.pattern = any_of(&options.topics);
        template.exclude = any_of(&options.exclude);
    }
    template
}

pub(super) struct Task {
    /// A mirror with an end has none.
    reporter: Option<Reporter>,
    template: Report,
    is_of_agent: bool,
    is_owner: Cell<bool>,
    has_started: Cell<bool>,
    /// The partitions that lag, with their commits and since when they have these.
    lagging: RefCell<BTreeMap<GroupPartition, (Option<u64>, Instant)>>,
    /// When this process has first seen the lags.
    first_round: Cell<Option<Instant>>,
    /// The newest loss of each topic, and when it was found.
    losses: RefCell<BTreeMap<String, (String, Instant)>>,
}

impl Task {
    pub(super) fn new(
        source: &Client,
        destination: &Client,
        options: &Options,
        group: &str,
    ) -> Self {
        Self {
            reporter: (!options.end).then(|| Reporter::new(source, group)),
            template: task_template(options, group, destination.config()),
            is_of_agent: options.keep_running,
            is_owner: Cell::new(false),
            has_started: Cell::new(false),
            lagging: RefCell::default(),
            first_round: Cell::new(None),
            losses: RefCell::default(),
        }
    }

    pub(super) fn set_owner(&self, is_owner: bool) {
        self.is_owner.set(is_owner);
        if is_owner && !self.has_started.replace(true) {
            self.send(self.template.with(Outcome::Started));
        }
    }

    pub(super) fn fail(&self, error: &Error) {
        self.send(self.template.with(Outcome::Failed(with_hint(error))));
    }

    pub(super) fn note_loss(&self, place: &TopicPartition, offsets: &Range<u64>) {
        let (first, last) = (offsets.start, offsets.end - 1);
        let text = match first / OFFSETS_PER_RECREATION < offsets.end / OFFSETS_PER_RECREATION {
            true => format!(
                "{place} was recreated, and its copy lacks any records that it had from offset {first} on"
            ),
            false => format!(
                "the copy of {place} lacks the offsets {first} to {last}, which the source has deleted"
            ),
        };
        let loss = (text.clone(), Instant::now());
        let earlier = self
            .losses
            .borrow_mut()
            .insert(place.topic.to_string(), loss);
        if earlier.is_none() {
            // The task's last error outlasts this process.
            self.send(self.template.with(Outcome::Failed(text)));
        }
    }

    /// By topic.
    fn recent_losses(&self) -> BTreeMap<String, String> {
        let mut losses = self.losses.borrow_mut();
        losses.retain(|_, (_, found)| found.elapsed() < LOSS_REPORTED_FOR);
        BTreeMap::from_iter(
            losses
                .iter()
                .map(|(topic, (text, _))| (topic.clone(), text.clone())),
        )
    }

    pub(super) async fn flush(&self) {
        if let Some(reporter) = &self.reporter {
            reporter.flush().await;
        }
    }

    fn send(&self, mut report: Report) {
        if self.is_of_agent {
            reword(&mut report);
        }
        if let Some(reporter) = self.reporter.as_ref().filter(|_| self.is_owner.get()) {
            reporter.report(report);
        }
    }

    /// The topics that do not advance, each with the cause.
    fn stuck(&self, lags: &[&PartitionLag]) -> BTreeMap<String, String> {
        let before = self.lagging.take();
        let now = Instant::now();
        self.first_round.update(|it| it.or(Some(now)));
        let mut stuck = BTreeMap::new();
        for lag in lags {
            let mut cause = lag.error.as_ref().map(|it| of_source(it).message);
            if lag.lag > Some(0) && lag.waits_for.is_none() {
                let same = before
                    .get(&lag.partition)
                    .filter(|(offset, _)| *offset == lag.committed);
                let since = same.map_or(now, |(_, since)| *since);
                self.lagging
                    .borrow_mut()
                    .insert(lag.partition.clone(), (lag.committed, since));
                if since.elapsed() >= STUCK_AFTER {
                    cause = cause.or_else(|| {
                        Some(format!(
                            "nothing of {} is copied; see the mirror's log",
                            lag.partition
                        ))
                    });
                }
            }
            stuck.extend(cause.map(|it| (topic_of(lag).to_owned(), it)));
        }
        stuck
    }

    /// Whether the partition may have been stuck under former owners: it is far behind, and this one has not seen it advance.
    fn is_in_doubt(&self, lag: &PartitionLag) -> bool {
        let lagging = self.lagging.borrow();
        let since = lagging.get(&lag.partition).map(|(_, since)| *since);
        lag.age >= Some(STUCK_AFTER) && since.is_some() && since == self.first_round.get()
    }
}

fn topic_of(lag: &PartitionLag) -> &str {
    lag.partition.topic.as_deref().unwrap_or_default()
}

/// The age of the oldest record that is not copied, if all ages are known.
pub(super) fn oldest<'l>(mut lags: impl Iterator<Item = &'l PartitionLag>) -> Option<Duration> {
    lags.try_fold(Duration::ZERO, |oldest, it| Some(oldest.max(it.age?)))
}

/// Reports one round. `began` precedes the measuring of the lags.
pub(super) async fn report(mirroring: &Mirroring<'_>, lags: &[PartitionLag], began: Instant) {
    let task = &mirroring.task;
    if task.reporter.is_none() || !task.is_owner.get() {
        return;
    }
    let lags = Vec::from_iter(lags.iter().filter(|it| !mirroring.leaves_out(topic_of(it))));
    let mut failing = task.stuck(&lags);
    for topic in mirroring.seeding.borrow().iter() {
        failing.insert(
            topic.clone(),
            "the copy lacks keys until it has got the snapshot".to_owned(),
        );
    }
    let errors = mirroring.failures.borrow().errors();
    failing.extend(
        errors
            .into_iter()
            .map(|(topic, error)| (topic, with_hint(&error))),
    );
    let healthy = Vec::from_iter(
        lags.iter()
            .copied()
            .filter(|it| !failing.contains_key(topic_of(it))),
    );
    let outcome = match (
        mirroring.destination.greeting(None).await,
        failing.values().next(),
    ) {
        (Err(error), _) => Outcome::Failed(of_destination(&error).message),
        (Ok(_), Some(cause)) if healthy.is_empty() => Outcome::Failed(cause.clone()),
        // If its owners keep changing and copy nothing, the task becomes late.
        (Ok(_), None) if lags.iter().any(|it| task.is_in_doubt(it)) => return,
        (Ok(_), _) => Outcome::Succeeded,
    };
    let mut report = task.template.with(outcome);
    if !healthy.is_empty() || failing.is_empty() {
        report.complete_age = oldest(healthy.into_iter()).map(|it| it + began.elapsed());
    }
    // These topics are still copied, so they do not fail the round.
    for (topic, loss) in task.recent_losses() {
        if lags.iter().any(|it| topic_of(it) == topic) {
            failing.entry(topic).or_insert(loss);
        }
    }
    for (topic, error) in failing {
        // A topic that fails without a lag can lack any record.
        let age = oldest(lags.iter().copied().filter(|it| topic_of(it) == topic))
            .filter(|it| !it.is_zero());
        report.failures.push(FailedTopic {
            topic,
            error,
            complete_age: age.map(|it| it + began.elapsed()),
        });
    }
    task.send(report);
}

#[cfg(test)]
mod tests {
    use qute_client::testing::Cluster;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn new_owner_doubts_an_old_backlog_until_it_advances() {
        let cluster = Cluster::new().topic("t", 1);
        let (client, options) = (cluster.client(), Options::new(Vec::new()));
        let consumer = client.consumer("t").group("g").open().await.unwrap();
        let mut lags = client.groups().lags(&["g"]).await.unwrap();
        let mut lag = lags.remove(0).unwrap().partitions.remove(0);
        consumer.close(STUCK_AFTER).await.unwrap();

        let task = Task::new(&client, &client, &options, "g");
        let (young, old) = (Duration::from_secs(1), Duration::from_mins(9));
        for (committed, age, is_in_doubt) in [
            (3, young, false),
            (3, old, true),
            (3, old, true),
            (4, old, false),
            (4, old, false),
        ] {
            (lag.committed, lag.lag, lag.age) = (Some(committed), Some(10), Some(age));
            assert!(task.stuck(&[&lag]).is_empty());
            assert_eq!(task.is_in_doubt(&lag), is_in_doubt);
            tokio::time::advance(Duration::from_secs(5)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn loss_is_reported_for_a_day() {
        let cluster = Cluster::new();
        let (client, options) = (cluster.client(), Options::new(Vec::new()));
        let task = Task::new(&client, &client, &options, "g");
        task.note_loss(&TopicPartition::new("t", 0), &(3..5));
        for is_reported in [true, false] {
            tokio::time::advance(Duration::from_hours(13)).await;
            assert_eq!(task.recent_losses().contains_key("t"), is_reported);
        }
    }
}
