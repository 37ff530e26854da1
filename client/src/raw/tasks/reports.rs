//! The calls that record and forget tasks.

use std::time::Duration;

use futures::future::BoxFuture;
use qute_proto::ids::TopicId;
use qute_proto::task::{self, Kind, REPORTS_MAX, REQUEST_BYTES_MAX};
use qute_proto::v1::{self, TaskOutcome};
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::client::Client;
use crate::env;
use crate::error::{Code, Error, Result};
use crate::group::check_name;
use crate::net::groups_client;
use crate::routing::{Answering, Destination, RoutedRequest};

/// What a report says about its task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The task should be running, as a restore knows from its backup. An existing task only learns of later ticks.
    Expected,
    /// A runner has taken the task on. It says so once, not for each round.
    Started,
    /// A long round has made progress.
    Working,
    /// A round has ended, in which at most single topics have failed.
    Succeeded,
    /// A round has failed as a whole, with this error.
    Failed(String),
}

impl Outcome {
    pub(super) fn to_wire(&self) -> TaskOutcome {
        match self {
            Self::Expected => TaskOutcome::Expected,
            Self::Started => TaskOutcome::Started,
            Self::Working => TaskOutcome::Working,
            Self::Succeeded => TaskOutcome::Succeeded,
            Self::Failed(_) => TaskOutcome::Failed,
        }
    }
}

/// A topic that fails while its task goes on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedTopic {
    /// Its name.
    pub topic: String,
    /// Why it fails.
    pub error: String,
    /// As [`Report::complete_age`], for this topic.
    pub complete_age: Option<Duration>,
}

/// What a runner says about a task. Texts that are too long are cut, and none may contain a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// What the task does.
    pub kind: Kind,
    /// Its name, as [`Kind`] prescribes it.
    pub name: String,
    /// The table, for [`Kind::Compact`] only.
    pub topic_id: Option<TopicId>,
    /// The archive's URL, or the mirror's destination.
    pub target: String,
    /// The regular expression that selects its topics, if it has one.
    pub pattern: String,
    /// The regular expression of the topics that it leaves out, if it has one.
    pub exclude: String,
    /// The program. The coordinator adds the caller's address.
    pub runner: String,
    /// The time between two rounds.
    pub interval: Duration,
    /// What has happened.
    pub outcome: Outcome,
    /// When it has happened.
    pub at: Instant,
    /// Apart from `failures`, the work is complete up to so long before `at`. `None` keeps the stored time.
    pub complete_age: Option<Duration>,
    /// All topics that fail now. An empty list replaces the stored one only with [`Outcome::Succeeded`].
    pub failures: Vec<FailedTopic>,
    /// For [`Kind::Periodic`] only.
    pub periodic: Option<v1::PeriodicJob>,
}

impl Report {
    /// The report that the runner starts now.
    #[must_use]
    pub fn new(kind: Kind, name: &str, runner: &str, interval: Duration) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            topic_id: None,
            target: String::new(),
            pattern: String::new(),
            exclude: String::new(),
            runner: runner.to_owned(),
            interval,
            outcome: Outcome::Started,
            at: env::now(),
            complete_age: None,
            failures: Vec::new(),
            periodic: None,
        }
    }

    /// A copy with an outcome of this moment.
    #[must_use]
    pub fn with(&self, outcome: Outcome) -> Self {
        Self {
            outcome,
            at: env::now(),
            ..self.clone()
        }
    }

    fn to_wire(&self, now: Instant) -> v1::TaskReport {
        let failures = self.failures.iter().map(|it| v1::FailedTopic {
            topic: it.topic.clone(),
            error: it.error.clone(),
            complete_age_ms: it.complete_age.map(millis),
        });
        v1::TaskReport {
            id: self.kind.id(&self.name),
            topic_id: self.topic_id.map(TopicId::to_wire).unwrap_or_default(),
            target: self.target.clone(),
            pattern: self.pattern.clone(),
            exclude: self.exclude.clone(),
            runner: self.runner.clone(),
            interval_ms: millis(self.interval),
            outcome: self.outcome.to_wire().into(),
            error: match &self.outcome {
                Outcome::Failed(error) => error.clone(),
                _ => String::new(),
            },
            age_ms: millis(now.saturating_duration_since(self.at)),
            complete_age_ms: self.complete_age.map(millis),
            failures: failures.collect(),
            failures_total: 0,
            periodic: self.periodic.clone(),
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A request whose ages are right in each attempt.
#[derive(Clone)]
struct AgingRequest {
    request: v1::ReportTasksRequest,
    made: Instant,
}

impl RoutedRequest for AgingRequest {
    type Answer = v1::ReportTasksResponse;

    fn send(self, channel: Channel) -> Answering<Self::Answer> {
        let Self { mut request, made } = self;
        let waited_ms = millis(env::now().saturating_duration_since(made));
        for report in &mut request.reports {
            report.age_ms = report.age_ms.saturating_add(waited_ms);
        }
        Box::pin(async move { groups_client(channel).report_tasks(request).await })
    }

    fn refusal(answer: &Self::Answer) -> Option<&v1::Error> {
        answer.error.as_ref()
    }
}

/// Records any number of reports in their order, and returns the result of each one.
///
/// # Errors
/// The caller may not use the group, the cluster is below feature level 5, or the coordinator does not answer. Some of the
/// reports may be recorded nevertheless.
pub fn report<'a>(
    client: &'a Client,
    group: &'a str,
    reports: &'a [Report],
) -> BoxFuture<'a, Result<Vec<Result<()>>>> {
    Box::pin(async move {
        let mut results = Vec::with_capacity(reports.len());
        while results.len() < reports.len() {
            let (request, checks) = next_request(group, &reports[results.len()..]);
            let mut answers = ask(client, group, request).await?.results.into_iter();
            for check in checks {
                results.push(check.and_then(|()| result_of(answers.next())));
            }
        }
        Ok(results)
    })
}

/// Takes as many reports as fit, and returns the check of each one. Only the valid ones are in the request.
fn next_request(group: &str, reports: &[Report]) -> (AgingRequest, Vec<Result<()>>) {
    let made = env::now();
    let mut request = v1::ReportTasksRequest {
        group: group.to_owned(),
        reports: Vec::new(),
    };
    let mut checks = Vec::new();
    let mut bytes = 0;
    for report in reports.iter().take(REPORTS_MAX) {
        let mut report = report.to_wire(made);
        let check = task::check(group, &report).map_err(|it| Error::from_wire(&it));
        if check.is_ok() {
            bytes += task::shorten(&mut report);
            request.reports.push(report);
        }
        checks.push(check);
        // The other half is more than the largest report and the framing take.
        if bytes > REQUEST_BYTES_MAX / 2 {
            break;
        }
    }
    (AgingRequest { request, made }, checks)
}

fn result_of(answer: Option<v1::TaskResult>) -> Result<()> {
    let missing = || Error::new(Code::Protocol, "the coordinator left a report unanswered");
    match answer.ok_or_else(missing)?.error {
        Some(error) => Err(Error::from_wire(&error)),
        None => Ok(()),
    }
}

/// Removes a task, and leaves its group's offsets. The next report of a runner registers it again.
///
/// Returns `false` if there was none, which can also follow an attempt whose answer was lost.
///
/// # Errors
/// As [`report`].
pub fn forget<'a>(
    client: &'a Client,
    group: &'a str,
    kind: Kind,
    name: &str,
) -> BoxFuture<'a, Result<bool>> {
    let request = v1::ForgetTaskRequest {
        group: group.to_owned(),
        id: kind.id(name),
    };
    Box::pin(async move { Ok(ask(client, group, request).await?.existed) })
}

async fn ask<R: RoutedRequest>(client: &Client, group: &str, request: R) -> Result<R::Answer> {
    check_name(group)?;
    let coordinator = Destination::Coordinator(group.into());
    let deadline = env::deadline(client.shared.config.call_timeout);
    let answer = client
        .shared
        .routing
        .ask(&coordinator, deadline, request)
        .await;
    answer.map_err(|failed| match failed.error.exact() {
        // The broker is older than the call.
        Code::Protocol => {
            let text = "a task needs feature level 5: upgrade all brokers, then run `qute cluster finalize`";
            Error::new(Code::InvalidArgument, text).with_cause(&failed.error)
        }
        _ => failed.error,
    })
}
