//! The checks of compacted topics. Pure. None advises to release records, which would lose keys.

use std::collections::BTreeMap;

use qute_client::{ClusterInfo, TopicDescription};
use qute_operations::tasks::{Kind, State};
use qute_proto::features;
use qute_proto::topic::{
    ENDLESS_RETENTION_MS, SNAPSHOT_SUFFIX, auto_compacts, is_compacted, requires_keys,
};

use super::gather::WorkFindings;
use super::report::{Check, fail, listed, ok, warn};
use crate::commands::queue::retention::{Hold, Retention};

/// How a table is compacted. Tables that are alike in this are one finding.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Upkeep {
    /// It has consent and no task.
    NoAgent,
    NeverCompacted,
    /// It has no task, and expired records.
    Stopped,
    /// It has consent, and an agent may not have seen it yet.
    New,
    /// It has no task, and no expired records.
    Manual,
    Repeated,
}

pub(super) fn all(
    work: &WorkFindings,
    topics: &[TopicDescription],
    view: &ClusterInfo,
) -> Vec<Check> {
    let topics = BTreeMap::from_iter(topics.iter().map(|it| (it.name.as_str(), it)));
    let tasks = work
        .tasks
        .tasks
        .iter()
        .filter(|it| it.task.kind == Kind::Compact);
    let states = BTreeMap::from_iter(tasks.map(|it| (it.task.name.as_str(), it.state())));
    let (mut checks, mut alike) = (Vec::new(), BTreeMap::<_, Vec<String>>::new());
    for hold in work.holds.iter().filter(|it| it.is_compactor) {
        let name = hold.topic.as_str();
        let snapshots = topics
            .get(format!("{name}{SNAPSHOT_SUFFIX}").as_str())
            .copied();
        if let Some(check) = danger(hold, snapshots) {
            checks.push(check);
            continue;
        }
        let consents = topics
            .get(name)
            .is_some_and(|it| auto_compacts(&it.config, &view.topic_defaults));
        let upkeep = match states.get(name) {
            // The checks of tasks report these two cases.
            Some(State::Late | State::Failing) => continue,
            None if work.tasks.error.is_some() => continue,
            Some(_) => Upkeep::Repeated,
            None if consents && !work.new_tables.contains(name) => Upkeep::NoAgent,
            None if consents && snapshots.is_none() => Upkeep::New,
            None if snapshots.is_none() => Upkeep::NeverCompacted,
            None if hold.expired > 0 => Upkeep::Stopped,
            None => Upkeep::Manual,
        };
        alike
            .entry((upkeep, consents))
            .or_default()
            .push(hold.topic.clone());
    }
    for ((upkeep, consents), names) in alike {
        checks.push(finding(upkeep, consents, &names, view.feature_level));
    }
    checks.extend(never_compacted(&topics));
    checks
}

/// Kafka's `compact,delete` makes a plain log. Only a limit of age alone gives it Kafka's keys on a bounded disk.
fn never_compacted(topics: &BTreeMap<&str, &TopicDescription>) -> Option<Check> {
    let mut names = Vec::new();
    for &topic in topics.values() {
        let retention = Retention::of(topic);
        let is_endless = retention.age_ms.is_none_or(|it| it >= ENDLESS_RETENTION_MS);
        if requires_keys(&topic.config)
            && !is_compacted(&topic.config)
            && (is_endless || retention.bytes.is_some())
        {
            names.push(topic.name.clone());
        }
    }
    (!names.is_empty()).then(|| {
        warn(
            "compaction",
            &listed(&names),
            "Kafka's policy compact,delete keeps old values, so they fill the disk, or push live keys out by retention.bytes",
            "with Kafka's tools, set cleanup.policy=compact to keep every key, or cleanup.policy=delete if a plain log will do",
        )
    })
}

fn finding(upkeep: Upkeep, consents: bool, names: &[String], level: u32) -> Check {
    let (subject, name) = match names {
        [name] => (name.clone(), name.as_str()),
        _ => (listed(names), "NAME"),
    };
    let agent = match (consents, level >= features::AUTO_COMPACT) {
        (true, _) => "a running `qute agent` does the compaction".to_owned(),
        (false, true) => format!(
            "`qute topic alter {name} --set auto_compact=true` lets `qute agent` do the compaction, after which plain consumers see only the retained log"
        ),
        (false, false) => format!(
            "from feature level {} on, auto_compact lets `qute agent` do the compaction",
            features::AUTO_COMPACT
        ),
    };
    let fine = |message: String| ok("compaction", &subject, message);
    let trouble = match upkeep {
        Upkeep::NoAgent => {
            "auto_compact is on, but no agent has reported a compaction, so disk use can grow"
        }
        Upkeep::NeverCompacted => "no compactor has run, so every record is kept",
        Upkeep::Stopped => "the compactor has stopped or fails, so expired records are kept",
        Upkeep::New => {
            return fine(format!(
                "no compactor has run yet, and no record is old; {agent}"
            ));
        }
        Upkeep::Manual => return fine(format!("no expired record waits for a snapshot; {agent}")),
        Upkeep::Repeated => return fine("a task repeats the compaction on time".to_owned()),
    };
    let first = if consents {
        "start `qute agent`, or see its log if it runs"
    } else {
        &agent
    };
    warn(
        "compaction",
        &subject,
        trouble,
        format!("{first}; `qute topic compact {name} --every 1h` needs no agent"),
    )
}

/// Whether keys can be lost.
fn danger(hold: &Hold, snapshots: Option<&TopicDescription>) -> Option<Check> {
    let (topic, name) = (&hold.topic, format!("{}{SNAPSHOT_SUFFIX}", hold.topic));
    let check = format!("`qute topic compact {topic}` checks whether keys are lost");
    Some(match snapshots.map(Retention::of) {
        Some(snapshots) if snapshots.age_ms.or(snapshots.bytes).is_some() => fail(
            "compaction",
            topic,
            format!("retention can delete its snapshots in {name}"),
            format!("run `qute topic alter {name} --set retention_ms=-1 --unset retention_bytes`"),
        ),
        None if hold.has_advanced => fail(
            "compaction",
            topic,
            format!("its snapshots, {name}, are missing or hidden from you"),
            check,
        ),
        _ if hold.is_overtaken => warn(
            "compaction",
            topic,
            "records may have been deleted before a snapshot had them",
            check,
        ),
        _ => return None,
    })
}
