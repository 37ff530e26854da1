//! Registers the periodic jobs of a queue as a restore does. Its workers then look for newer ticks in the copy, and go on as
//! after an outage.

use std::time::Duration;

use qute_client::Client;
use qute_client::raw::tasks::{self, Kind, Outcome, PeriodicJob, Report};

use super::plan::Target;
use crate::observer::Observer;

pub(super) fn reports(targets: &[Target]) -> Vec<Report> {
    let mut reports = Vec::new();
    for target in targets {
        for saved in &target.periodic {
            let interval = Duration::from_millis(saved.interval_ms);
            reports.push(Report {
                target: target.topic.clone(),
                outcome: Outcome::Expected,
                periodic: Some(PeriodicJob {
                    schedule: saved.schedule.clone(),
                    since_ms: saved.since_ms,
                    last_tick_ms: saved.last_tick_ms,
                    ..PeriodicJob::default()
                }),
                ..Report::new(Kind::Periodic, &saved.name, "qute failover", interval)
            });
        }
    }
    reports
}

/// It may be repeated. A failure is a warning, because the queue's other jobs can run.
pub(super) async fn register(
    client: &Client,
    queue: &str,
    reports: &[Report],
    observer: &dyn Observer,
) {
    let results = tasks::report(client, queue, reports).await;
    if let Some(error) = results.map_or_else(Some, |it| it.into_iter().find_map(Result::err)) {
        observer.warn(format_args!(
            "not all periodic jobs of queue {queue} are carried, so their missed ticks are skipped unless the failover is repeated before the workers start: {error}"
        ));
    }
}
