//! Warns if another queue declares a periodic job of the same name in the same topic.
//!
//! Such jobs share one mark. With a mark each, a job would run twice while it moves to another queue, since every queue of a
//! topic gets all ticks. Workers look after they have declared their jobs, so the later of two sees the other.

use std::sync::Arc;
use std::time::Duration;

use qute_proto::task::{Kind, grace_ms};
use tokio::time::sleep;
use tracing::warn;

use super::Periodic;
use crate::admin::list_tasks;
use crate::client::Shared;
use crate::error::Result;
use crate::routing::GROUPS_TOPIC;
use crate::{env, trace};

const RETRY: Duration = Duration::from_secs(60);

/// Ends once all coordinators have answered, or a retry cannot help.
pub(super) async fn check(shared: Arc<Shared>, queue: Arc<str>, jobs: Vec<Periodic>) {
    while let Err(error) = check_once(&shared, &queue, &jobs).await {
        warn!(target: trace::GROUP, queue = &*queue, %error, "it could not be checked whether other queues declare the same periodic jobs");
        if !error.is_retriable() {
            return;
        }
        sleep(RETRY).await;
    }
}

async fn check_once(shared: &Shared, queue: &str, jobs: &[Periodic]) -> Result<()> {
    let deadline = env::deadline(shared.config.call_timeout);
    let groups = shared.routing.topic(GROUPS_TOPIC, deadline).await?;
    for partition in 0..groups.partitions() {
        for (listed, now_ms) in list_tasks(shared, &groups, partition, deadline).await? {
            let Some(task) = &listed.task else { continue };
            // A task whose worker has just started can still be late.
            let is_declared = now_ms.abs_diff(task.last_report_ms) <= grace_ms(task.interval_ms);
            let same = jobs.iter().find(|it| {
                task.target == *it.record.topic && task.id == Kind::Periodic.id(&it.name)
            });
            if let Some(job) = same
                && is_declared
                && listed.group != queue
            {
                warn!(target: trace::GROUP, queue, job = &*job.name, other_queue = ?listed.group, "another queue declares this periodic job in the same topic, so they suppress each other's ticks: rename or remove one");
            }
        }
    }
    Ok(())
}
