//! What follows from what was found. Pure; every check that does not pass says what to do.

use std::collections::BTreeMap;

use qute_client::{BrokerStatus, UnreadyBroker};

use super::access::{certificate, hidden_topics};
use super::gather::Findings;
use super::reach::{bootstrap, one_broker};
use super::report::{Check, fail, label, named, ok, warn};
use super::{
    archives, cluster, disks, groups, holds, load, partitions, queues, restores, services, tables,
    tasks, transactions,
};
use crate::target::Target;
use crate::text::counted;

/// Brokers put up with clocks that are apart by this much (`max_clock_skew`).
const CLOCK_SKEW_MAX_MS: u64 = 5000;
/// Clocks that are kept are never so far apart.
const CLOCK_SKEW_DOUBTFUL_MS: u64 = 1000;

/// Every check, in the order in which they are read.
pub(super) fn all(findings: &Findings, target: &Target) -> Vec<Check> {
    let mut checks = bootstrap(findings, target);
    let Some(view) = findings.view() else {
        return checks;
    };
    checks.push(cluster::check(findings, view));
    checks.extend(
        view.brokers
            .iter()
            .map(|broker| one_broker(findings, broker)),
    );
    let answered = findings.brokers();
    checks.extend(versions(&answered));
    checks.extend(clocks(&answered));
    for status in &answered {
        checks.extend(disks::check(status, &findings.sizes));
        if let Some(told) = findings.load(status) {
            checks.extend(load::all(status, told));
        }
        checks.extend(replicas(status));
        checks.extend(certificate(findings, status));
    }
    if let Some(topics) = &findings.topics {
        checks.extend(partitions::all(findings, topics, view));
        checks.extend(
            topics
                .as_deref()
                .ok()
                .and_then(|topics| hidden_topics(topics, view)),
        );
    }
    let connected = findings.services();
    checks.extend(services::all(&connected, &findings.work.tasks));
    if let Some(Ok(topics)) = &findings.topics {
        let work = &findings.work;
        checks.extend(groups::all(&work.backlogs, &work.tasks));
        checks.extend(queues::all(work, topics));
        checks.extend(tasks::all(&work.tasks, work.has_agents));
        checks.extend(archives::all(work, &connected, view));
        checks.extend(holds::all(work, view.feature_level));
        checks.extend(tables::all(work, topics, view));
        checks.extend(restores::all(topics, &work.copying));
        checks.extend(transactions::all(&work.transactions));
    }
    checks.extend(placement(&answered));
    let is_stuck = !cluster::closed_replicas(findings).is_empty();
    let faults = answered.iter().flat_map(|status| {
        let faults = status.faults.iter();
        faults.map(move |text| fault(status, text, is_stuck))
    });
    checks.extend(faults);
    let unready = findings.unready.iter();
    checks.extend(unready.map(|it| readiness(it, &answered, is_stuck)));
    checks
}

/// What a broker reports about itself.
fn fault(status: &BrokerStatus, text: &str, is_stuck: bool) -> Check {
    let advice = match text.starts_with("it runs with --insecure") {
        true => {
            "whoever reaches its port can read and delete all records. That is fine for a trial whose ports are published on \
             127.0.0.1 only. Otherwise make certificates with `qute cert`, start brokers with them, and drop --insecure \
             (docs/ACCESS.md#certificates)"
        }
        false if is_stuck => cluster::CLUSTER_FIRST,
        false if text.contains(cluster::DIVERGED) => {
            "delete nothing, and follow docs/RECOVERY.md#diverged-replicas"
        }
        false => "the log of that broker says more; docs/OPERATIONS.md says what can be done",
    };
    fail("fault", &named(status), text, advice)
}

fn readiness(broker: &UnreadyBroker, answered: &[&BrokerStatus], is_stuck: bool) -> Check {
    let status = answered.iter().find(|status| status.id == broker.id);
    // Faults are checks of their own.
    let is_fault = |reason: &String| status.is_some_and(|it| it.faults.contains(reason));
    let reasons = broker.reasons.iter().filter(|reason| !is_fault(reason));
    let reasons: Vec<&str> = reasons.map(String::as_str).collect();
    let message = match reasons.is_empty() {
        true => "not ready, because of its faults".to_owned(),
        false => format!("not ready: {}", reasons.join("; ")),
    };
    let advice = match is_stuck {
        true => cluster::CLUSTER_FIRST,
        false => "stop no other broker until it is ready",
    };
    fail(
        "readiness",
        &label(&broker.name, broker.id),
        message,
        advice,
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
            format!("{} damaged and not served; {told}", counts.damaged),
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
                "it stores {} that this cluster does not know; {told}",
                counted(counts.unknown, "replica")
            ),
            "they are kept; look at them before you remove them by hand",
        )
    } else {
        ok("replicas", &name, told)
    })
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
            format!("other replicas are being filled for {partitions}"),
        )
    });
    waits.chain(moving).collect()
}

#[cfg(test)]
#[path = "checks_tests.rs"]
mod tests;
