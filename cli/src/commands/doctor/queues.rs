//! The checks of work queues, of their retention, and of dead letters. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use indicatif::BinaryBytes;
use qute_client::TopicDescription;
use qute_client::group::{QueueStatus, QueueSummary};
use qute_proto::topic::{RETENTION_GROUPS_MAX, SQS_CREATED, SQS_PREFIX, retention_groups};

use super::gather::WorkFindings;
use super::report::{Check, IF_UNANSWERED, fail, listed, ok, warn};
use crate::args::REDRIVE_GROUP;
use crate::commands::queue::condition::Condition;
use crate::commands::queue::report::with_ready_note;
use crate::commands::queue::retention::Retention;
use crate::text::counted;
use crate::text::duration::rounded;
use crate::text::shell::quoted;

pub(super) fn all(work: &WorkFindings, topics: &[TopicDescription]) -> Vec<Check> {
    let mut checks = Vec::new();
    let (mut endangered, mut has_level_4) = (BTreeMap::<_, Vec<&str>>::new(), true);
    for (name, lag) in &work.queues {
        match lag {
            Ok(lag) => {
                if let Some((summary, status)) = lag.queue.zip(lag.jobs.as_ref()) {
                    match lag.partitions.is_empty() && lag.members > 0 {
                        true => checks.push(without_topic(name)),
                        false => checks.extend(queue(name, summary, status)),
                    }
                    has_level_4 &= status.is_detailed;
                    for retention in Retention::of_queue(lag, topics) {
                        let limit_ms = retention.age_limit_ms(name);
                        if limit_ms.is_some_and(|it| !is_sqs_period(it, name, retention.topic)) {
                            endangered.entry(retention.topic.id).or_default().push(name);
                        }
                        checks.extend(size_limit(name, &retention));
                    }
                }
            }
            Err(error) => checks.push(warn(
                "queue",
                name,
                format!("it is not checked: {error}"),
                IF_UNANSWERED,
            )),
        }
    }
    for topic in topics {
        if let Some(queues) = endangered.get(&topic.id) {
            checks.extend(age_limit(&Retention::of(topic), queues, has_level_4));
        }
    }
    if let Some(error) = work.dead_letters.iter().find_map(|it| it.as_ref().err()) {
        let message = format!("not all dead letters are counted: {error}");
        checks.push(warn("dead-letters", "all", message, IF_UNANSWERED));
    }
    let counts = work.dead_letters.iter().flatten();
    let waiting = counts.filter(|(_, letters)| *letters > 0);
    checks.extend(waiting.map(|(topic, letters)| {
        let advice = format!(
            "`qute redrive {topic}` shows the causes, and --execute writes the records back"
        );
        let described = topics.iter().find(|it| it.name == *topic);
        // The letters of SQS's clients are the jobs of a queue.
        let is_queue = described.is_some_and(|it| it.config.contains_key(SQS_CREATED));
        let holder = if is_queue { topic } else { REDRIVE_GROUP };
        let age_ms = described.and_then(|it| Retention::of(it).age_limit_ms(holder));
        let expiry = age_ms.map_or_else(String::new, |ms| {
            let age = rounded(Duration::from_millis(ms));
            match is_queue {
                true => format!("; letters expire after {age}"),
                false => format!(
                    "; without {REDRIVE_GROUP} in retention_groups, letters expire after {age}"
                ),
            }
        });
        let message = format!("{} not redriven{expiry}", counted(*letters, "dead letter"));
        warn("dead-letters", topic, message, advice)
    }));
    checks
}

fn without_topic(name: &str) -> Check {
    let advice = "create their topic, or correct its name or pattern in the workers";
    warn("queue", name, "its workers wait for a topic", advice)
}

/// Whether an SQS client has asked that the messages of this queue expire at that age, or earlier.
fn is_sqs_period(age_ms: u64, queue: &str, topic: &TopicDescription) -> bool {
    let period = (topic.config).get(&format!("{SQS_PREFIX}MessageRetentionPeriod"));
    let seconds = period.and_then(|it| it.parse::<u64>().ok());
    topic.name == queue && seconds.is_some_and(|it| it <= age_ms / 1000)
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
    let counts = match status.is_detailed {
        true => format!(
            "{ready} ready, {running} running, {scheduled} scheduled, {retrying} retrying, {parked} parked"
        ),
        false => format!("{ready} ready, {running} running, {scheduled} scheduled or retrying"),
    };
    with_ready_note(counts, *ready)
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
        let message = "it lends no new records, because it has used up its share of the memory in its partition of __groups";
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
        Condition::Stalled if !status.unserved.is_empty() => (
            format!(
                "it is stalled: jobs wait in {}, which none of its workers reads",
                listed(&status.unserved)
            ),
            "start a worker for each of its topics".to_owned(),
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
                "{} dropped, because the records were deleted{}",
                counted(status.dropped, "job"),
                // The age stays zero until a worker has reported the log start.
                match status.since_dropped.filter(|it| !it.is_zero()) {
                    None => String::new(),
                    age => format!("; the last {} ago", time(age)),
                }
            ),
            "write them again if they matter, and look for a trim or a limit of retention"
                .to_owned(),
        ),
    };
    Some(warn("queue", name, message, advice))
}

/// The suggested setting has the groups that are there and every queue of the topic, since it replaces the whole list.
fn age_limit(retention: &Retention<'_>, queues: &[&str], has_level_4: bool) -> Option<Check> {
    let (topic, age) = (
        &retention.topic.name,
        Duration::from_millis(retention.age_ms?),
    );
    let mut groups = Vec::from_iter(retention.groups.iter().map(String::as_str));
    groups.extend(queues);
    let setting = groups.join(",");
    let level = if has_level_4 {
        ""
    } else {
        ", from feature level 4 on"
    };
    let fits = groups.len() <= RETENTION_GROUPS_MAX && retention_groups(&setting).eq(groups);
    let advice = match fits {
        true => format!(
            "`qute topic alter {topic} --set retention_groups={}` keeps them{level}",
            quoted(&setting)
        ),
        false => format!(
            "raise retention_ms, since retention_groups takes at most {RETENTION_GROUPS_MAX} names, without commas or outer spaces"
        ),
    };
    let message = format!(
        "retention_ms deletes the unfinished jobs of queue {} after {}",
        queues.join(" and of queue "),
        rounded(age)
    );
    Some(warn("retention", topic, message, advice))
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

#[cfg(test)]
mod tests {
    use qute_client::{KeyRanges, TopicId};

    use super::*;

    #[test]
    fn suggested_retention_groups_keep_those_that_are_there_and_add_all_queues() {
        let topic = TopicDescription {
            name: "t".to_owned(),
            id: TopicId::GROUPS,
            partitions: Vec::new(),
            key_ranges: KeyRanges::equal(1),
            config: [("retention_groups".to_owned(), "qute-archive".to_owned())].into(),
        };
        let advice = |queues: &[&str]| {
            age_limit(&Retention::of(&topic), queues, true)
                .unwrap()
                .advice
                .unwrap()
        };
        assert!(advice(&["a", "b c"]).contains("retention_groups='qute-archive,a,b c'`"));
        assert!(advice(&["a,b"]).starts_with("raise retention_ms"));
        assert!(advice(&["q"; RETENTION_GROUPS_MAX]).starts_with("raise retention_ms"));
    }
}
