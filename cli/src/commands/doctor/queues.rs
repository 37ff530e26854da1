//! The checks of work queues, of their retention, and of dead letters. Pure.

use std::time::Duration;

use indicatif::BinaryBytes;
use qute_client::group::{GroupLag, QueueStatus, QueueSummary};
use qute_client::{Result, TopicDescription};

use super::history;
use super::report::{Check, fail, ok, warn};
use crate::commands::queue::condition::Condition;
use crate::commands::queue::retention::{Hold, Retention};
use crate::text::counted;
use crate::text::duration::rounded;

/// What was found. What the caller may not see is left out.
#[derive(Default)]
pub(super) struct WorkFindings {
    pub queues: Vec<(String, Result<GroupLag>)>,
    pub holds: Vec<Hold>,
    /// Topics, each with the number of its dead letters that wait.
    pub dead_letters: Vec<(String, u64)>,
    /// The topics that have a partition whose copy has not ended.
    pub copying: Vec<String>,
}

pub(super) fn all(work: &WorkFindings, topics: &[TopicDescription]) -> Vec<Check> {
    let mut checks = Vec::new();
    for (name, lag) in &work.queues {
        match lag {
            Ok(lag) => {
                if let Some((summary, status)) = lag.queue.zip(lag.jobs.as_ref()) {
                    checks.extend(queue(name, summary, status));
                    for retention in Retention::of_queue(lag, topics) {
                        checks.extend(age_limit(name, &retention, status.is_detailed));
                        checks.extend(size_limit(name, &retention));
                    }
                }
            }
            Err(error) => checks.push(warn(
                "queue",
                name,
                format!("it is not checked: {error}"),
                "see the checks above",
            )),
        }
    }
    checks.extend(work.holds.iter().map(|it| match it.is_compactor {
        true => history::compaction(it, topics),
        false => hold(it),
    }));
    checks.extend(history::restores(topics, &work.copying));
    let waiting = work.dead_letters.iter().filter(|(_, letters)| *letters > 0);
    checks.extend(waiting.map(|(topic, letters)| {
        let advice = format!(
            "`qute redrive {topic}` shows the causes, and --execute writes the records back"
        );
        warn(
            "dead-letters",
            topic,
            format!("{} not redriven", counted(*letters, "dead letter")),
            advice,
        )
    }));
    checks
}

fn queue(name: &str, summary: QueueSummary, status: &QueueStatus) -> Vec<Check> {
    let mut checks = Vec::from_iter(fullness(name, summary, status));
    let conditions = Condition::all_of(status).into_iter();
    checks.extend(conditions.filter_map(|it| condition(name, it, status)));
    if summary.suspects > 0 {
        let message = format!(
            "workers have crashed with {}",
            counted(summary.suspects, "unfinished record")
        );
        let advice =
            "look at the logs of its workers; a record that keeps crashing them is given up";
        checks.push(warn("queue", name, message, advice));
    }
    if checks.is_empty() {
        checks.push(ok("queue", name, counts(status)));
    }
    checks
}

fn counts(status: &QueueStatus) -> String {
    let QueueStatus {
        ready,
        running,
        scheduled,
        retrying,
        parked,
        ..
    } = status;
    match status.is_detailed {
        true => format!(
            "{ready} ready, {running} running, {scheduled} scheduled, {retrying} retrying, {parked} parked"
        ),
        false => format!("{ready} ready, {running} running, {scheduled} scheduled or retrying"),
    }
}

fn fullness(name: &str, summary: QueueSummary, status: &QueueStatus) -> Option<Check> {
    let advice = match status.is_detailed {
        true => format!(
            "repair what keeps failing, or make room with `qute queue run-now {name}` or `qute queue cancel {name}`"
        ),
        false => format!(
            "repair what keeps failing, or move records with long delays to a topic of their own; if a trim or retention has deleted \
             the records, `qute group reset {name} --to start --execute --force` forgets them, and runs all remaining ones again"
        ),
    };
    if summary.unfinished_max == 0 {
        let message = "it lends no new records, because the groups of its partition of __groups take too much memory";
        Some(fail(
            "queue",
            name,
            message,
            "delete unused groups, let the unfinished records of queues be done, or cancel parked ones with `qute queue cancel`",
        ))
    } else if status.is_full {
        Some(fail(
            "queue",
            name,
            format!("it is full, and lends no new records: {}", counts(status)),
            advice,
        ))
    } else {
        let message = format!(
            "{} of at most {} records are unfinished",
            summary.unfinished, summary.unfinished_max
        );
        (summary.unfinished >= summary.unfinished_max / 10 * 8)
            .then(|| warn("queue", name, message, advice))
    }
}

fn condition(name: &str, condition: Condition, status: &QueueStatus) -> Option<Check> {
    let time = |age: Option<Duration>| rounded(age.unwrap_or_default());
    let list = format!("`qute queue jobs {name} --state");
    let (message, advice) = match condition {
        Condition::Full => return None,
        Condition::Paused => (
            format!(
                "it has been paused for {}: {}",
                time(status.paused_for),
                counts(status)
            ),
            format!("`qute queue resume {name}` ends the pause"),
        ),
        Condition::Stalled if status.workers == 0 => (
            format!(
                "it is stalled, because it has no worker: {}",
                counts(status)
            ),
            "start its workers".to_owned(),
        ),
        Condition::Stalled => (
            format!(
                "it is stalled: jobs have waited for {}, and its workers finish none",
                time(status.oldest_ready)
            ),
            format!(
                "{list} running` shows what they hold; limit the time of an attempt, or add workers"
            ),
        ),
        Condition::Failing => (
            format!(
                "{} failing, the oldest for {}",
                counted(status.failing, "job"),
                time(status.oldest_failing)
            ),
            format!("the logs of its workers have the errors, and {list} retrying` the jobs"),
        ),
        Condition::Parked => (
            format!(
                "{} parked, the oldest for {}",
                counted(status.parked, "job"),
                time(status.oldest_parked)
            ),
            format!(
                "{list} parked` lists them; repair the cause and use `qute queue run-now`, or `qute queue cancel`"
            ),
        ),
        Condition::Dropped => (
            format!(
                "{} dropped, because the records were deleted; the last {} ago",
                counted(status.dropped, "job"),
                time(status.since_dropped)
            ),
            "write them again if they matter, and look for a trim or a limit of retention"
                .to_owned(),
        ),
    };
    Some(warn("queue", name, message, advice))
}

fn age_limit(queue: &str, retention: &Retention<'_>, has_level_4: bool) -> Option<Check> {
    let (topic, age) = (
        &retention.topic.name,
        Duration::from_millis(retention.age_limit_ms(queue)?),
    );
    let groups =
        Vec::from_iter(retention.groups.iter().map(String::as_str).chain([queue])).join(",");
    let level = if has_level_4 {
        ""
    } else {
        ", from feature level 4 on"
    };
    Some(warn(
        "retention",
        topic,
        format!(
            "retention_ms deletes the unfinished jobs of queue {queue} after {}",
            rounded(age)
        ),
        format!(
            "`qute topic alter {topic} --set retention_groups={groups}` keeps them{level}; name all queues of the topic in that one list"
        ),
    ))
}

fn size_limit(queue: &str, retention: &Retention<'_>) -> Option<Check> {
    let (topic, bytes) = (&retention.topic.name, BinaryBytes(retention.bytes?));
    Some(warn(
        "retention",
        topic,
        format!(
            "retention_bytes deletes the unfinished jobs of queue {queue} once {bytes} follow them in their partition"
        ),
        format!(
            "this limit waits for no queue; `qute topic alter {topic} --unset retention_bytes` removes it"
        ),
    ))
}

fn hold(hold: &Hold) -> Check {
    let Hold { topic, group, .. } = hold;
    let release = match hold.others.as_str() {
        "" => format!("`qute topic alter {topic} --unset retention_groups`"),
        others => format!("`qute topic alter {topic} --set retention_groups={others}`"),
    };
    let records = counted(hold.expired, "expired record");
    if !hold.exists {
        let message = format!(
            "it waits for group {group}, which does not exist: nothing is deleted by age ({records} so far)"
        );
        warn(
            "retention",
            topic,
            message,
            format!("start that group, or release the records with {release}"),
        )
    } else if hold.expired > 0 {
        let advice = format!(
            "`qute group describe {group}` shows where it stands; let it finish them, or release them with {release}"
        );
        warn(
            "retention",
            topic,
            format!("group {group} holds {records}"),
            advice,
        )
    } else {
        ok(
            "retention",
            topic,
            format!("it waits for group {group}, which holds no expired record"),
        )
    }
}
