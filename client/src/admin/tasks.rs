//! Reads the pages of a coordinator's tasks.

use std::sync::Arc;

use qute_proto::v1;
use tokio::time::Instant;

use crate::client::Shared;
use crate::error::{Code, Error, Result};
use crate::routing::{Destination, Topic};

/// The tasks in a partition of the groups' topic that the caller may describe, each with the cluster time of its page.
pub(crate) async fn list_tasks(
    shared: &Shared,
    topic: &Arc<Topic>,
    partition: u32,
    deadline: Instant,
) -> Result<Vec<(v1::ListedTask, u64)>> {
    let coordinator = Destination::Leader(Arc::clone(topic), partition);
    let routing = &shared.routing;
    let mut tasks = Vec::new();
    let mut after = (String::new(), String::new());
    loop {
        let (after_group, after_id) = after.clone();
        let request = v1::ListTasksRequest {
            partition,
            after_group,
            after_id,
        };
        let page = match routing.ask(&coordinator, deadline, request).await {
            // The broker is older than the call, so the cluster is below feature level 5.
            Err(failed) if failed.error.exact() == Code::Protocol && tasks.is_empty() => {
                return Ok(tasks);
            }
            answer => answer?,
        };
        let last = page.tasks.last();
        let last = last.and_then(|it| Some((it.group.clone(), it.task.as_ref()?.id.clone())));
        let now_ms = page.now_ms;
        tasks.extend(page.tasks.into_iter().map(|it| (it, now_ms)));
        if !page.more {
            return Ok(tasks);
        }
        let repeated = || {
            Error::new(
                Code::Protocol,
                "the coordinator lists the same tasks repeatedly",
            )
        };
        after = last.filter(|it| *it > after).ok_or_else(repeated)?;
    }
}
