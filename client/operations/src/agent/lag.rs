//! The lag task. One agent measures, so that sums over all agents' series are right.

use futures::future::LocalBoxFuture;
use qute_client::raw::tasks::{AGENT_GROUP, Kind, Outcome, Report, Reporter};
use tokio::time::{Instant, sleep};

use super::context::Context;
use super::group::own;
use super::options::LagTask;
use super::problems::{caught, described, of_cluster};
use crate::error::Error;

const ROLE: &str = "lag";
const TASK_NAME: &str = "all";

pub(super) fn keep<'a>(context: &'a Context<'a>, task: &'a LagTask) -> LocalBoxFuture<'a, ()> {
    context.repeat(ROLE, move || {
        Box::pin(async move {
            let on_standby = |is_standby: bool| {
                context
                    .status
                    .send_modify(|it| it.is_lag_standby = is_standby);
            };
            let ended = own(context, ROLE, &on_standby, Box::pin(measure(context, task))).await;
            context.status.send_modify(|it| it.lag = None);
            ended
        })
    })
}

async fn measure(context: &Context<'_>, task: &LagTask) -> Result<(), Error> {
    let reporter = Reporter::new(&context.client, AGENT_GROUP);
    let report = Report::new(Kind::Lag, TASK_NAME, &context.options.runner, task.every);
    reporter.report(report.clone());
    context.observer.inform("exporting the lag of all groups");
    let mut groups = Vec::new();
    loop {
        let (began, mut series) = (Instant::now(), None);
        let round = async {
            let (text, error) = (task.measure)(&context.client, &mut groups).await;
            series = Some(text);
            error.map(of_cluster).map_or(Ok(()), Err)
        };
        let outcome = match caught(Box::pin(round)).await {
            Ok(()) => {
                context.problems.solved(ROLE);
                Outcome::Succeeded
            }
            Err(error) => {
                context.problems.failed(ROLE, &error);
                Outcome::Failed(described(&error))
            }
        };
        reporter.report(report.with(outcome));
        context.status.send_modify(|it| it.lag = series);
        sleep(task.every.saturating_sub(began.elapsed())).await;
    }
}
