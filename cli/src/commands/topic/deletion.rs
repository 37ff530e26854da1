//! What is lost with a topic: unfinished jobs, and records that a copy lacks. No look-up here fails a command.

use std::time::Duration;

use futures::future::{join_all, join3};
use qute_client::group::{GroupAdmin, JobState};
use qute_client::{Client, Result};
use qute_proto::topic::{RETENTION_GROUPS, retention_groups};
use tokio::time::timeout;

use super::copies;
use super::trim::queues_of;
use crate::commands::queue::report::with_ready_note;
use crate::text::counted;

/// Deleting is the way out of a full disk, so no step waits longer.
const PATIENCE: Duration = Duration::from_secs(3);
const STATES: [JobState; 5] = [
    JobState::Ready,
    JobState::Running,
    JobState::Scheduled,
    JobState::Retrying,
    JobState::Parked,
];

/// Has to be called before the deletion, which removes the topic from its groups.
pub(crate) async fn warnings(client: &Client, topic: &str) -> Vec<String> {
    let (jobs, awaited, copies) = join3(
        Box::pin(of_queues(client, topic)),
        timeout(PATIENCE, Box::pin(of_absent_groups(client, topic))),
        copies::before_delete(client, topic),
    )
    .await;
    // The other two warn if the groups cannot be listed.
    let awaited = awaited.ok().and_then(Result::ok).unwrap_or_default();
    [jobs, awaited, copies].concat()
}

/// The queues of the topic, each with the number of its unfinished jobs there, if that is known. If the queues are not
/// known, the topic's name stands for them.
pub(super) async fn unfinished_jobs(client: &Client, topic: &str) -> Vec<(String, Option<u64>)> {
    let Ok(Ok(queues)) = timeout(PATIENCE, queues_of(client, topic)).await else {
        return vec![(topic.to_owned(), None)];
    };
    let (admin, mut found) = (client.groups(), Vec::new());
    for (queue, _) in queues {
        let counts = timeout(PATIENCE, count_jobs(&admin, &queue, topic)).await;
        found.push((queue, counts.ok().flatten().map(|it| it.iter().sum())));
    }
    found
}

async fn of_queues(client: &Client, topic: &str) -> Vec<String> {
    let Ok(Ok(queues)) = timeout(PATIENCE, queues_of(client, topic)).await else {
        return vec![
            "it could not be checked whether queues have unfinished jobs in this topic".to_owned(),
        ];
    };
    let admin = client.groups();
    let mut calls = Vec::new();
    for (queue, _) in &queues {
        calls.push(of_queue(&admin, queue, topic));
    }
    join_all(calls).await.into_iter().flatten().collect()
}

async fn of_queue(admin: &GroupAdmin, queue: &str, topic: &str) -> Option<String> {
    let counts = timeout(PATIENCE, count_jobs(admin, queue, topic)).await;
    let queue = queue.escape_debug();
    let Ok(Some(counts)) = counts else {
        return Some(format!(
            "queue {queue} loses any unfinished jobs with this topic; they could not be counted"
        ));
    };
    let present = STATES.into_iter().zip(counts).filter(|(_, jobs)| *jobs > 0);
    let states = Vec::from_iter(present.map(|(state, jobs)| format!("{jobs} {state}"))).join(", ");
    let states = with_ready_note(states, counts[0]);
    let jobs = counted(counts.iter().sum::<u64>(), "unfinished job");
    (!states.is_empty()).then(|| format!("queue {queue} loses {jobs} with this topic: {states}"))
}

/// In the order of [`STATES`]. `None` if they are not known.
async fn count_jobs(admin: &GroupAdmin, queue: &str, topic: &str) -> Option<[u64; 5]> {
    let lag = admin.lags(&[queue]).await.ok()?.pop()?.ok()?;
    let status = lag.jobs.filter(|it| it.offline.is_empty())?;
    if lag
        .partitions
        .iter()
        .all(|it| it.partition.topic.as_deref() == Some(topic))
    {
        return Some([
            status.ready,
            status.running,
            status.scheduled,
            status.retrying,
            status.parked,
        ]);
    }
    // The status also counts the queue's other topics.
    let mut jobs = admin.list_jobs(queue, None, None, usize::MAX).await.ok()?;
    jobs.retain(|it| it.partition.topic.as_deref() == Some(topic));
    Some(STATES.map(|state| {
        let in_state = jobs.iter().filter(|it| it.state == state);
        in_state
            .map(|it| it.offsets.end - it.offsets.start)
            .sum::<u64>()
    }))
}

/// Before its first worker, a queue is only a name in `retention_groups`.
async fn of_absent_groups(client: &Client, name: &str) -> Result<Vec<String>> {
    let topics = client.list_topics().await?;
    let topic = topics.iter().find(|it| it.name == name);
    let Some(setting) = topic.and_then(|it| it.config.get(RETENTION_GROUPS)) else {
        return Ok(Vec::new());
    };
    let groups = client.groups().list().await?;
    let partitions = client.describe_topic(name).await?.partitions;
    let lengths = partitions
        .iter()
        .filter_map(|it| it.high_watermark?.checked_sub(it.log_start_offset?));
    let records: u64 = lengths.sum();
    let mut warnings = Vec::new();
    for group in retention_groups(setting) {
        if records > 0
            && copies::kind_by_name(group).is_none()
            && groups.iter().all(|it| it.group != group)
        {
            warnings.push(format!(
                "retention keeps {} for group {}, which is not known to have read any",
                counted(records, "record"),
                group.escape_debug()
            ));
        }
    }
    Ok(warnings)
}
