//! Registers the saved tasks, so that the restored cluster misses those that nobody starts again.

use std::collections::BTreeMap;
use std::time::Duration;

use qute_client::raw::tasks::{self, Kind, Outcome, PeriodicJob, Report};
use qute_client::{Client, raw};

use super::present_topics;
use crate::backup::document::ClusterBackup;
use crate::error::Error;
use crate::observer::Observer;
use crate::tasks::RESTORED;

pub(super) async fn restore(
    client: &Client,
    backup: &ClusterBackup,
    observer: &dyn Observer,
) -> Result<(), Error> {
    // A task that the backup's own cluster lacks was forgotten on purpose.
    let is_own = raw::cluster_id(client).is_some_and(|it| it.to_string() == backup.cluster_id);
    if is_own || backup.tasks.is_empty() {
        return Ok(());
    }
    let topics = present_topics(client, observer).await?;
    let mut groups = BTreeMap::<&str, Vec<Report>>::new();
    for saved in &backup.tasks {
        let Some(kind) = Kind::from_name(&saved.kind) else {
            observer.warn(format_args!(
                "task {}/{} needs a later release",
                saved.kind, saved.name
            ));
            continue;
        };
        let table = topics.get(&saved.name).filter(|_| kind == Kind::Compact);
        if kind == Kind::Compact && table.is_none() {
            continue;
        }
        groups.entry(&saved.group).or_default().push(Report {
            topic_id: table.map(|it| it.id),
            target: saved.target.clone(),
            pattern: saved.pattern.clone(),
            exclude: saved.exclude.clone(),
            periodic: saved.periodic.as_ref().map(|it| PeriodicJob {
                schedule: it.schedule.clone(),
                since_ms: it.since_ms,
                last_tick_ms: it.last_tick_ms,
                ..PeriodicJob::default()
            }),
            outcome: Outcome::Expected,
            ..Report::new(
                kind,
                &saved.name,
                &format!("{}{RESTORED}", saved.runner.trim_end_matches(RESTORED)),
                Duration::from_millis(saved.interval_ms),
            )
        });
    }
    for (group, reports) in groups {
        let results = tasks::report(client, group, &reports).await;
        if let Some(error) = results.map_or_else(Some, |it| it.into_iter().find_map(Result::err)) {
            observer.warn(format_args!(
                "not all tasks of group {group} are registered, so nothing reports it if they are not started again: {error}"
            ));
        }
    }
    Ok(())
}
