//! What follows from what was found. Pure; every check that does not pass says what to do.

use std::collections::{BTreeMap, BTreeSet};

use indicatif::BinaryBytes;
use qute_client::{
    BrokerId, BrokerState, BrokerStatus, ClusterInfo, Error, ReplicaRole, StorageSpace,
    TopicDescription, UnreadyBroker,
};

use super::access::{certificate, hidden_topics};
use super::gather::Findings;
use super::reach::{bootstrap, one_broker};
use super::report::{Check, fail, label, listed, named, ok, warn};
use super::{holds, queues, restores, tables, tasks};
use crate::target::Target;
use crate::text::counted;

/// Brokers put up with clocks that are apart by this much (`max_clock_skew`).
const CLOCK_SKEW_MAX_MS: u64 = 5000;
/// Clocks that are kept are never so far apart.
const CLOCK_SKEW_DOUBTFUL_MS: u64 = 1000;
/// Of a disk, this part left is little.
const DISK_LITTLE: u64 = 10;

/// Every check, in the order in which they are read.
pub(super) fn all(findings: &Findings, target: &Target) -> Vec<Check> {
    let mut checks = bootstrap(findings, target);
    let Some(view) = findings.view() else {
        return checks;
    };
    checks.push(cluster(findings, view));
    checks.extend(
        view.brokers
            .iter()
            .map(|broker| one_broker(findings, broker)),
    );
    let answered = findings.brokers();
    checks.extend(versions(&answered));
    checks.extend(clocks(&answered));
    for status in &answered {
        checks.extend(disk(status));
        checks.extend(replicas(status));
        checks.extend(certificate(findings, status));
    }
    if let Some(topics) = &findings.topics {
        checks.extend(partitions(topics, view, &answered));
        checks.extend(
            topics
                .as_deref()
                .ok()
                .and_then(|topics| hidden_topics(topics, view)),
        );
    }
    if let Some(Ok(topics)) = &findings.topics {
        let work = &findings.work;
        checks.extend(queues::all(work, topics));
        checks.extend(tasks::all(&work.tasks));
        checks.extend(holds::all(work, view.feature_level));
        checks.extend(tables::all(work, topics, view));
        checks.extend(restores::all(topics, &work.copying));
    }
    checks.extend(placement(&answered));
    let faults = answered.iter().flat_map(|status| {
        let faults = status.faults.iter();
        faults.map(move |text| fault(status, text))
    });
    checks.extend(faults);
    checks.extend(findings.unready.iter().map(|it| readiness(it, &answered)));
    checks
}

/// What a broker reports about itself.
fn fault(status: &BrokerStatus, text: &str) -> Check {
    let advice = match text.starts_with("it runs with --insecure") {
        true => {
            "whoever reaches its port can read and delete all records. That is fine for a trial whose ports are published on \
             127.0.0.1 only. Otherwise make certificates with `qute cert`, start brokers with them, and drop --insecure \
             (docs/ACCESS.md#certificates)"
        }
        false => "the log of that broker says more; docs/OPERATIONS.md says what can be done",
    };
    fail("fault", &named(status), text, advice)
}

fn readiness(broker: &UnreadyBroker, answered: &[&BrokerStatus]) -> Check {
    let status = answered.iter().find(|status| status.id == broker.id);
    // Faults are checks of their own.
    let is_fault = |reason: &String| status.is_some_and(|it| it.faults.contains(reason));
    let reasons = broker.reasons.iter().filter(|reason| !is_fault(reason));
    let reasons: Vec<&str> = reasons.map(String::as_str).collect();
    let message = match reasons.is_empty() {
        true => "not ready, because of its faults".to_owned(),
        false => format!("not ready: {}", reasons.join("; ")),
    };
    let advice = "stop no other broker until it is ready";
    fail(
        "readiness",
        &label(&broker.name, broker.id),
        message,
        advice,
    )
}

fn cluster(findings: &Findings, view: &ClusterInfo) -> Check {
    let id = view
        .cluster_id
        .map_or_else(|| "-".to_owned(), |id| id.to_string());
    let missing = usize::try_from(view.founding_brokers.max(1))
        .unwrap_or(usize::MAX)
        .saturating_sub(view.brokers.len());
    if !view.formed {
        return fail(
            "cluster",
            &id,
            "it is not formed yet",
            "start the founding brokers; `/readyz` of each says what it waits for",
        );
    }
    let Some(controller) = findings.controller() else {
        return fail(
            "cluster",
            &id,
            "__cluster has no leader that could be reached: topics and groups can't be changed",
            "start brokers until most voters of __cluster run; `/readyz` of each says what it waits for",
        );
    };
    if missing > 0 {
        return fail(
            "cluster",
            &id,
            format!("{missing} founding brokers have not registered themselves yet"),
            "start them; `/readyz` of each says what it waits for",
        );
    }
    let led = name_of(view, controller);
    ok(
        "cluster",
        &id,
        format!(
            "led by {led}; {}, {}, {}",
            counted(view.brokers.len(), "broker"),
            counted(view.topics, "topic"),
            counted(view.partitions, "partition")
        ),
    )
}

fn versions(answered: &[&BrokerStatus]) -> Option<Check> {
    let own = env!("CARGO_PKG_VERSION");
    let mut by_version: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for status in answered {
        by_version
            .entry(&status.version)
            .or_default()
            .push(named(status));
    }
    let first = *by_version.first_key_value()?.0;
    if by_version.len() > 1 {
        let told = by_version
            .iter()
            .map(|(version, names)| format!("{} at {version}", names.join(", ")));
        return Some(warn(
            "version",
            "brokers",
            format!("they differ: {}", told.collect::<Vec<_>>().join("; ")),
            "finish the upgrade: bring all brokers to one version, one after the other",
        ));
    }
    Some(match first == own {
        true => ok(
            "version",
            "brokers",
            format!("{own} everywhere, as this program"),
        ),
        false => warn(
            "version",
            "this program",
            format!("it is {own}, the brokers are {first}"),
            "use the same version as the brokers",
        ),
    })
}

/// Each broker's clock against this machine's, and the brokers' against each other.
fn clocks(answered: &[&BrokerStatus]) -> Vec<Check> {
    let set = "sync both clocks with NTP: timestamps, time lookups and retention depend on them";
    let mut checks = Vec::new();
    let mut readings = Vec::new();
    for status in answered {
        let Some(clock) = status.clock else {
            checks.push(warn(
                "clock",
                &named(status),
                "it reports no time",
                "its version is too old: upgrade it",
            ));
            continue;
        };
        readings.push(clock);
        let certain = clock.ahead_ms.unsigned_abs().saturating_sub(clock.error_ms);
        let direction = if clock.ahead_ms < 0 {
            "behind"
        } else {
            "ahead of"
        };
        let apart = format!(
            "{} ms {direction} this machine (give or take {} ms)",
            clock.ahead_ms.unsigned_abs(),
            clock.error_ms
        );
        checks.push(judged("clock", &named(status), certain, apart, set));
    }
    let ahead = readings.iter().map(|clock| clock.ahead_ms);
    if let (Some(least), Some(most), 2..) = (ahead.clone().min(), ahead.max(), readings.len()) {
        let error = readings
            .iter()
            .map(|clock| clock.error_ms)
            .max()
            .unwrap_or(0);
        let apart = most.abs_diff(least);
        checks.push(judged(
            "clock",
            "brokers",
            apart.saturating_sub(error.saturating_mul(2)),
            format!("at most {apart} ms apart from each other"),
            set,
        ));
    }
    checks
}

fn judged(
    check: &'static str,
    subject: &str,
    apart_ms: u64,
    message: String,
    advice: &str,
) -> Check {
    match apart_ms {
        CLOCK_SKEW_MAX_MS.. => fail(check, subject, message, advice),
        CLOCK_SKEW_DOUBTFUL_MS.. => warn(check, subject, message, advice),
        _ => ok(check, subject, message),
    }
}

fn disk(status: &BrokerStatus) -> Option<Check> {
    let name = named(status);
    let space = status.storage?;
    let StorageSpace {
        total_bytes,
        available_bytes,
        reserve_bytes,
    } = space;
    let told = format!(
        "{} free of {}, {} in reserve",
        BinaryBytes(available_bytes),
        BinaryBytes(total_bytes),
        BinaryBytes(reserve_bytes)
    );
    let advice = "give the disk more space, or delete unused topics";
    Some(if available_bytes <= reserve_bytes {
        fail(
            "disk",
            &name,
            format!("full, records are refused: {told}"),
            advice,
        )
    } else if available_bytes - reserve_bytes < reserve_bytes
        || available_bytes < total_bytes / DISK_LITTLE
    {
        warn("disk", &name, format!("little space left: {told}"), advice)
    } else {
        ok("disk", &name, told)
    })
}

fn replicas(status: &BrokerStatus) -> Option<Check> {
    let name = named(status);
    let counts = status.replicas?;
    let told = format!(
        "{} of {} open, {} led here",
        counts.open, counts.desired, counts.leading
    );
    Some(if counts.damaged > 0 {
        fail(
            "replicas",
            &name,
            format!("{} are damaged and not served; {told}", counts.damaged),
            "delete nothing by hand; other replicas serve where there are any, and docs/OPERATIONS.md says what else can be done",
        )
    } else if counts.open < counts.desired {
        warn(
            "replicas",
            &name,
            format!("some are not open: {told}"),
            "wait if it has just started; else its log says why",
        )
    } else if counts.repaired_segments > 0 {
        warn(
            "replicas",
            &name,
            format!(
                "{} damaged and repaired since its start; {told}",
                counted(counts.repaired_segments, "segment")
            ),
            "no record is lost, but its disk may be failing: check its error counters (`smartctl`)",
        )
    } else if counts.unknown > 0 {
        warn(
            "replicas",
            &name,
            format!(
                "{} directories belong to no replica of this cluster; {told}",
                counts.unknown
            ),
            "they are kept; look at them before you remove them by hand",
        )
    } else {
        ok("replicas", &name, told)
    })
}

fn partitions(
    topics: &Result<Vec<TopicDescription>, Error>,
    view: &ClusterInfo,
    answered: &[&BrokerStatus],
) -> Vec<Check> {
    let topics = match topics {
        Ok(topics) => topics,
        Err(error) => {
            return vec![fail(
                "partitions",
                "all",
                format!("they could not be listed: {error}"),
                "see the checks above; --timeout allows more time",
            )];
        }
    };
    let lost: BTreeSet<BrokerId> = view
        .brokers
        .iter()
        .filter(|broker| broker.state == BrokerState::Dead)
        .map(|broker| broker.id)
        .collect();
    let known: BTreeSet<BrokerId> = view.brokers.iter().map(|broker| broker.id).collect();
    let is_lost = |broker: &BrokerId| lost.contains(broker) || !known.contains(broker);
    let (mut stopped, mut leaderless, mut short) = (Vec::new(), Vec::new(), Vec::new());
    let mut total = 0usize;
    let mut missing = BTreeSet::new();
    for topic in topics {
        for partition in &topic.partitions {
            total += 1;
            let name = format!("{}/{}", topic.name, partition.partition);
            let voters = partition
                .replicas
                .iter()
                .filter(|replica| replica.role == ReplicaRole::Voter);
            let voters: Vec<BrokerId> = voters.map(|replica| replica.broker).collect();
            let gone: Vec<BrokerId> = voters.iter().copied().filter(is_lost).collect();
            missing.extend(gone.iter().copied());
            // Brokers can still name a leader whose replica has moved away.
            let leader = partition
                .leader
                .filter(|leader| partition.replicas.iter().any(|it| it.broker == *leader));
            if gone.len() * 2 >= voters.len() && !gone.is_empty() {
                stopped.push(name);
            } else if leader.is_none_or(|leader| is_lost(&leader)) {
                leaderless.push(name);
            } else if !gone.is_empty() {
                short.push(name);
            }
        }
    }
    let missing: Vec<String> = missing.iter().map(|id| name_of(view, *id)).collect();
    let missing = listed(&missing);
    let lagging: u32 = answered
        .iter()
        .filter_map(|status| status.replicas)
        .map(|counts| counts.under_replicated)
        .sum();
    let mut checks = Vec::new();
    if !stopped.is_empty() {
        checks.push(fail(
            "partitions",
            &listed(&stopped),
            "at least half of their replicas are on dead brokers: nothing can be written there",
            format!("start {missing}"),
        ));
    }
    if !leaderless.is_empty() {
        checks.push(fail(
            "partitions",
            &listed(&leaderless),
            "no leader, though most of their brokers are up: nothing can be written or read there",
            "wait a few seconds for the election; else the checks of disk and replicas above and the logs of \
             their brokers say more (`qute topic describe` names them)",
        ));
    }
    if !short.is_empty() {
        checks.push(warn(
            "partitions",
            &listed(&short),
            "available, under-replicated",
            format!("start {missing}"),
        ));
    }
    if lagging > 0 && checks.is_empty() {
        checks.push(warn(
            "partitions",
            &counted(lagging, "partition"),
            "a replica does not answer its leader",
            "wait if a broker has just started; else look at the brokers and the network between them",
        ));
    }
    if checks.is_empty() {
        checks.push(ok(
            "partitions",
            "all",
            format!("all {total} have a leader and their replicas"),
        ));
    }
    checks
}

/// What the controller waits for, and what it is doing. Only its own answer has that.
fn placement(answered: &[&BrokerStatus]) -> Vec<Check> {
    let waits = answered.iter().flat_map(|status| &status.view.waits);
    let advice = "`qute cluster info` shows which partitions are affected";
    let waits = waits.map(|wait| warn("placement", "replicas", wait.clone(), advice));
    let unsettled = answered.iter().flat_map(|status| &status.view.unsettled);
    let moving = unsettled.filter(|it| !it.copies.is_empty()).count();
    let moving = (moving > 0).then(|| {
        let partitions = counted(moving, "partition");
        ok(
            "placement",
            "replicas",
            format!("{partitions} get other replicas now"),
        )
    });
    waits.chain(moving).collect()
}

fn name_of(view: &ClusterInfo, id: BrokerId) -> String {
    let known = view.brokers.iter().find(|broker| broker.id == id);
    known.map_or_else(|| format!("broker {id}"), |broker| label(&broker.name, id))
}

#[cfg(test)]
#[path = "checks_tests.rs"]
mod tests;
