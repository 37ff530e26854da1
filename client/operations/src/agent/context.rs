//! What the tasks share while they serve one cluster, and how each of them is retried.

use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use qute_client::raw::tasks::{Outcome, Report, Reporter};
use qute_client::{Client, TopicDescription};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::options::Options;
use super::problems::{Attempt, Problems, caught, described};
use super::status::Status;
use crate::error::Error;
use crate::observer::{Notice, Observer};

/// Longer than a standby takes to notice that a failed owner has left.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// The topics of the cluster, by name. It is empty before the first answer.
pub(super) type Topics = Arc<Vec<TopicDescription>>;

pub(super) struct Context<'a> {
    pub(super) options: &'a Options,
    pub(super) observer: &'a dyn Observer,
    pub(super) status: &'a watch::Sender<Status>,
    pub(super) problems: &'a Problems<'a>,
    pub(super) client: Client,
    pub(super) stop: CancellationToken,
    pub(super) topics: watch::Sender<Topics>,
}

impl<'a> Context<'a> {
    /// Repeats the attempts until the stop, at which an attempt has to end by itself.
    pub(super) fn repeat(
        &'a self,
        subject: &str,
        attempt: impl Fn() -> Attempt<'a> + 'a,
    ) -> LocalBoxFuture<'a, ()> {
        let subject = subject.to_owned();
        Box::pin(async move {
            let mut pause = PAUSE_MIN;
            while !self.stop.is_cancelled() {
                let began = Instant::now();
                if let Err(error) = caught(attempt()).await {
                    self.problems.failed(&subject, &error);
                }
                if began.elapsed() > PAUSE_MAX {
                    pause = PAUSE_MIN;
                }
                self.stop.run_until_cancelled(sleep(pause)).await;
                pause = PAUSE_MAX.min(2 * pause);
            }
        })
    }

    /// For work that can be dropped at any moment.
    pub(super) fn until_stop(
        &'a self,
        work: impl Future<Output = Result<(), Error>> + 'a,
    ) -> Attempt<'a> {
        let work = self.stop.run_until_cancelled(Box::pin(work));
        Box::pin(async move { work.await.unwrap_or(Ok(())) })
    }

    /// Records a failure that the task could not record itself.
    pub(super) async fn record(&self, group: &str, task: &Report, error: &Error) {
        let reporter = Reporter::new(&self.client, group);
        reporter.report(task.with(Outcome::Failed(described(error))));
        reporter.flush().await;
    }
}

/// Says which archive or mirror a notice is from.
pub(super) struct Named<'a>(pub(super) &'a str, pub(super) &'a dyn Observer);

impl Observer for Named<'_> {
    fn notice(&self, mut notice: Notice) {
        let (Notice::Info(text) | Notice::Note(text) | Notice::Warning(text)) = &mut notice;
        *text = format!("{}: {text}", self.0);
        self.1.notice(notice);
    }
}
