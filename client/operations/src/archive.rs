//! Runs an archiver with backups, and records its tasks in the cluster.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use futures::future::BoxFuture;
use qute_archive::{Archive, Archiver, Health};
pub use qute_archive::{FailingTopic, Status};
use qute_client::raw::tasks::{FailedTopic, Kind, Outcome, Report, Reporter};
use qute_client::{Client, TopicDescription};
use regex_lite::Regex;
use tokio::sync::{Mutex, mpsc, watch};

use crate::backup;
use crate::error::Error;
use crate::observer::Observer;
use crate::text::settings::reword;

const REPORT_EVERY: Duration = Duration::from_millis(500);
/// Further warnings are dropped until the observer has had these.
const WARNINGS_MAX: usize = 1 << 16;

/// What is archived, and how.
#[derive(Clone, Debug)]
pub struct Options {
    /// Names, or patterns with `regex`.
    pub topics: Vec<String>,
    /// Whether `topics` are patterns.
    pub regex: bool,
    /// Patterns of topics that `regex` does not select.
    pub exclude: Vec<String>,
    /// The group that retention waits for. It also names the tasks.
    pub group: String,
    /// The interval of rounds.
    pub every: Duration,
    /// See [`Archiver::allow_gaps`].
    pub allow_gaps: bool,
    /// See [`Archiver::object_bytes`].
    pub object_bytes: u64,
    /// See [`Archiver::object_lifetime`].
    pub object_lifetime: Option<Duration>,
    /// Stores a backup with each round.
    pub backup: bool,
    /// Backups have users, rules and quotas.
    pub with_access: bool,
    /// Ends at the present ends of the logs, and records no task.
    pub end: bool,
    /// Never ends: every error is reported and retried, and no topic has to match.
    pub persistent: bool,
    /// The program, as its tasks show it.
    pub runner: String,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            topics: Vec::new(),
            regex: false,
            exclude: Vec::new(),
            group: qute_archive::GROUP.to_owned(),
            every: Duration::from_secs(300),
            allow_gaps: false,
            object_bytes: 16 << 20,
            object_lifetime: None,
            backup: true,
            with_access: false,
            end: false,
            persistent: false,
            runner: "qute archive".to_owned(),
        }
    }
}

impl Options {
    /// Needs no cluster.
    ///
    /// # Errors
    /// A name or a pattern is invalid.
    pub fn selection(&self) -> Result<Selection, Error> {
        let wrong = |text: &str, cause: String| Error::invalid(format!("`{text}`: {cause}"));
        let pattern = |text: &str| Regex::new(text).map_err(|it| wrong(text, it.to_string()));
        let mut selection = Selection::default();
        for topic in &self.topics {
            if self.regex {
                selection.patterns.push(pattern(topic)?);
            } else {
                qute_proto::topic::check_name(topic).map_err(|it| wrong(topic, it.to_string()))?;
                selection.names.insert(topic.clone());
            }
        }
        for text in &self.exclude {
            selection.exclude.push(pattern(text)?);
        }
        Ok(selection)
    }
}

/// Which topics are archived.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    names: BTreeSet<String>,
    patterns: Vec<Regex>,
    exclude: Vec<Regex>,
}

impl Selection {
    /// Takes all topics of the cluster, since only its table tells that a topic holds snapshots.
    #[must_use]
    pub fn of<'a>(&self, all: &'a [TopicDescription]) -> Vec<&'a TopicDescription> {
        let mut topics = qute_archive::candidates(all);
        topics.retain(|it| self.matches(&it.name));
        topics.extend(all.iter().filter(|it| self.names.contains(&it.name)));
        topics
    }

    fn matches(&self, name: &str) -> bool {
        let any = |patterns: &[Regex]| patterns.iter().any(|it| it.is_match(name));
        any(&self.patterns) && !any(&self.exclude)
    }
}

/// An archiver with its backups and tasks.
pub struct Archiving {
    client: Client,
    options: Options,
    target: String,
    archiver: Archiver,
    warnings: Mutex<mpsc::Receiver<String>>,
    /// What the newest backup lacks.
    omissions: watch::Receiver<Vec<String>>,
}

impl Archiving {
    /// Sends no request.
    ///
    /// # Errors
    /// As [`Options::selection`].
    pub fn new(client: &Client, archive: Archive, options: &Options) -> Result<Self, Error> {
        let (selection, target) = (options.selection()?, archive.place());
        let (warn, warnings) = mpsc::channel(WARNINGS_MAX);
        let (omit, omissions) = watch::channel(Vec::new());
        let mut archiver = Archiver::new(client, archive, &selection.names)
            .group(&options.group)
            .every(options.every)
            .allow_gaps(options.allow_gaps)
            .object_bytes(options.object_bytes)
            .object_lifetime(options.object_lifetime)
            .persistent(options.persistent)
            .on_warning(move |it| drop(warn.try_send(it.to_owned())));
        if options.regex {
            archiver = archiver.matching(move |name| selection.matches(name));
        }
        if options.backup {
            let (client, with_access) = (client.clone(), options.with_access);
            archiver =
                archiver.backup(move || take_backup(client.clone(), with_access, omit.clone()));
        }
        Ok(Self {
            client: client.clone(),
            options: options.clone(),
            target,
            archiver,
            warnings: Mutex::new(warnings),
            omissions,
        })
    }

    /// See [`Archiver::status`].
    #[must_use]
    pub fn status(&self) -> Status {
        self.archiver.status()
    }

    /// The records that are not archived. `None` while the archiver cannot count them.
    #[must_use]
    pub fn pending_records(&self) -> Option<u64> {
        self.archiver.pending_records()
    }

    /// Whether something keeps all topics from being archived or committed.
    #[must_use]
    pub fn has_outage(&self) -> bool {
        self.archiver.health().error.is_some()
    }

    /// See [`Archiver::failing`].
    #[must_use]
    pub fn failing(&self) -> Vec<FailingTopic> {
        self.archiver.failing()
    }

    /// Archives until it is dropped, or with [`Options::end`] up to the present ends.
    ///
    /// # Errors
    /// As [`Archiver::run`] or [`Archiver::run_to_end`]; the latter also if its backup is incomplete.
    ///
    /// # Cancel safety
    /// Safe: the next run goes on at the end of the archive.
    pub fn run<'a>(&'a self, observer: &'a dyn Observer) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let mut warnings = self.warnings.lock().await;
            let mut work = std::pin::pin!(self.work(observer));
            let ended = loop {
                tokio::select! {
                    biased;
                    Some(warning) = warnings.recv() => observer.warn(warning),
                    ended = &mut work => break ended,
                }
            };
            while let Ok(warning) = warnings.try_recv() {
                if !ended
                    .as_ref()
                    .is_err_and(|it| warning.contains(&it.message))
                {
                    observer.warn(warning);
                }
            }
            ended
        })
    }

    async fn work(&self, observer: &dyn Observer) -> Result<(), Error> {
        if self.options.backup {
            for warning in backup::hidden_warnings(&self.client).await {
                observer.notice(warning);
            }
        }
        if self.options.end {
            self.archiver.run_to_end().await?;
            return self.omission().map(Error::failed).map_or(Ok(()), Err);
        }
        let mut tasks = None;
        let ended = tokio::select! {
            biased;
            ended = self.archiver.run() => ended,
            never = self.record(&mut tasks, observer) => match never {},
        };
        if let (Some(tasks), Err(error)) = (&tasks, &ended) {
            tasks.report(self.report(Kind::Archive, Outcome::Failed(error.to_string())));
            tasks.flush().await;
        }
        ended.map_err(Error::from)
    }

    /// Reports each change.
    async fn record(&self, tasks: &mut Option<Reporter>, observer: &dyn Observer) -> Infallible {
        let (mut old, mut old_health) = (self.status(), Health::default());
        let mut old_omission = None;
        loop {
            tokio::time::sleep(REPORT_EVERY).await;
            let (status, health) = (self.status(), self.archiver.health());
            // A command that is refused leaves no task, and does not replace that of the archive which has the group.
            if tasks.is_none()
                && !self.options.persistent
                && !health.has_worked
                && status.objects == 0
            {
                continue;
            }
            let tasks = tasks.get_or_insert_with(|| self.register());
            let has_failed = status.failures > old.failures;
            if let Some(outcome) = outcome(
                &old_health,
                &health,
                has_failed,
                status.objects > old.objects,
            ) {
                self.send(
                    tasks,
                    Report {
                        complete_age: health.round_ms.map(age),
                        failures: health.failing.iter().map(failed_topic).collect(),
                        ..self.report(Kind::Archive, outcome)
                    },
                );
            }
            let error = health.backup_error.as_ref().or(health.error.as_ref());
            if status.backup_ms != old.backup_ms {
                let omission = self.omission();
                if let Some(omission) = omission.as_ref().filter(|_| omission != old_omission) {
                    observer.warn(omission);
                }
                self.send(
                    tasks,
                    Report {
                        complete_age: status.backup_ms.filter(|_| omission.is_none()).map(age),
                        ..self.report(
                            Kind::Backup,
                            omission.clone().map_or(Outcome::Succeeded, Outcome::Failed),
                        )
                    },
                );
                old_omission = omission;
            } else if let Some(error) = error.filter(|_| self.options.backup && has_failed) {
                self.send(
                    tasks,
                    self.report(Kind::Backup, Outcome::Failed(error.clone())),
                );
            }
            (old, old_health) = (status, health);
        }
    }

    fn send(&self, tasks: &Reporter, mut report: Report) {
        if self.options.persistent {
            reword(&mut report);
        }
        tasks.report(report);
    }

    fn register(&self) -> Reporter {
        let tasks = Reporter::new(&self.client, &self.options.group);
        tasks.report(self.report(Kind::Archive, Outcome::Started));
        if self.options.backup {
            tasks.report(self.report(Kind::Backup, Outcome::Started));
        }
        tasks
    }

    fn report(&self, kind: Kind, outcome: Outcome) -> Report {
        let options = &self.options;
        let joined = |patterns: &[String]| match patterns {
            _ if !options.regex || kind != Kind::Archive => String::new(),
            [only] => only.clone(),
            _ => Vec::from_iter(patterns.iter().map(|it| format!("(?:{it})"))).join("|"),
        };
        Report {
            outcome,
            target: self.target.clone(),
            pattern: joined(&options.topics),
            exclude: joined(&options.exclude),
            ..Report::new(kind, &options.group, &options.runner, options.every)
        }
    }

    fn omission(&self) -> Option<String> {
        let omissions = self.omissions.borrow();
        (!omissions.is_empty())
            .then(|| format!("the backup is incomplete: {}", omissions.join("; ")))
    }
}

async fn take_backup(
    client: Client,
    with_access: bool,
    omit: watch::Sender<Vec<String>>,
) -> Result<Vec<u8>, String> {
    let (bytes, omissions) = backup::for_round(client, with_access).await?;
    omit.send_replace(omissions);
    Ok(bytes)
}

/// What the archive's task has to record since `old`, if anything.
fn outcome(old: &Health, new: &Health, has_failed: bool, has_uploaded: bool) -> Option<Outcome> {
    match &new.error {
        Some(error) => has_failed.then(|| Outcome::Failed(error.clone())),
        None if new.round_ms.is_some() && new != old => Some(Outcome::Succeeded),
        None => has_uploaded.then_some(Outcome::Working),
    }
}

fn failed_topic(failing: &FailingTopic) -> FailedTopic {
    FailedTopic {
        topic: failing.topic.clone(),
        error: failing.error.clone(),
        complete_age: failing.complete_ms.map(age),
    }
}

fn age(time_ms: u64) -> Duration {
    Duration::from_millis(qute_env::time::unix_ms().saturating_sub(time_ms))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use qute_archive::object_store::memory::InMemory;
    use qute_client::raw::tasks;
    use qute_client::testing::fake::{Fake, TOPIC};

    use super::*;
    use crate::observer::Notice;

    #[tokio::test(start_paused = true)]
    async fn only_a_repeating_run_records_its_task_with_the_failing_topics() {
        let fake = Fake::start(1, 1).await;
        let client = fake.client().await;
        let archive = Archive::in_store(Arc::new(InMemory::new()), "memory");
        for end in [true, false] {
            assert!(tasks::list(&client).await.tasks.is_empty());
            let options = Options {
                topics: vec![TOPIC.to_owned(), "absent".to_owned()],
                allow_gaps: true,
                backup: false,
                end,
                ..Options::default()
            };
            let archiving = Archiving::new(&client, archive.clone(), &options).unwrap();
            let ended =
                tokio::time::timeout(Duration::from_secs(5), archiving.run(&|_: Notice| {})).await;
            assert_eq!(ended.ok().map(|it| it.is_err()), end.then_some(true));
        }
        let task = tasks::list(&client).await.tasks.remove(0);
        assert!(
            task.last_success_ms.is_some() && task.target == "memory",
            "{task:?}"
        );
        assert_eq!(task.failures[0].topic, "absent");
    }
}
