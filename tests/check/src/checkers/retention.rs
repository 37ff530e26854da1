//! Which records the cluster may have deleted (S29). What is unknown counts in favour of the cluster.

use std::time::Duration;

use qute_client::TopicPartition;

use super::facts::{Facts, NEVER, Write};
use crate::history::{Change, SendResult};

const DEFAULT_RETENTION_MS: u64 = 7 * 24 * 3_600_000;
/// S19: the clock that stamps and the one that deletes are each up to 5 s from the median.
const CLOCK_SKEW: Duration = Duration::from_secs(10);
/// More than a record takes in a segment besides its filler, also in a batch of its own.
const RECORD_OVERHEAD_BYTES: u64 = 256;
/// For the headers of segments, and for entries without records.
const LOG_OVERHEAD_BYTES: u64 = 16 << 10;

/// The highest log start that trims and settings allowed up to that time.
pub(super) fn allowed_start(facts: &Facts<'_>, place: &TopicPartition, at: Duration) -> u64 {
    let (mut start, mut skew) = (0, CLOCK_SKEW);
    let mut agings = Vec::new();
    for attempt in facts.changes.iter().take_while(|it| it.began < at) {
        match attempt.change {
            Change::Trim {
                topic,
                partition,
                before,
            } if **topic == *place.topic && *partition == place.partition => {
                start = start.max(*before);
            }
            Change::ClockStep { by_ms, .. } => skew += Duration::from_millis(by_ms.unsigned_abs()),
            Change::Age { by } => agings.push((attempt, *by)),
            _ => {}
        }
    }
    for (limit_ms, until) in limits(
        facts,
        &place.topic,
        "retention_ms",
        Some(DEFAULT_RETENTION_MS),
        at,
    ) {
        let is_old = |sent: Duration| {
            let aged = agings
                .iter()
                .filter(|(it, _)| sent < it.done && it.began < until);
            let aged: Duration = aged.map(|(_, by)| *by).sum();
            sent < until && until - sent + skew + aged >= Duration::from_millis(limit_ms)
        };
        if is_old(facts.created(place)) {
            let young = facts.log(place, u64::MAX).find(|(offset, write)| {
                !is_old(write.began) && !may_reuse(facts, place, write, *offset, until)
            });
            start = start.max(young.map_or(u64::MAX, |(offset, _)| offset));
        }
    }
    for (limit, until) in limits(facts, &place.topic, "retention_bytes", None, at) {
        start = start.max(start_by_size(facts, place, limit, until));
    }
    start
}

/// As [`allowed_start`], but no higher than the log start has turned out to be in the end.
pub(super) fn possible_start(facts: &Facts<'_>, place: &TopicPartition, at: Duration) -> u64 {
    let last = facts.state.topics.get(place);
    let last = last.filter(|_| facts.is_kept(&place.topic, facts.end));
    // A forced recovery can take the log start back.
    let last = last.filter(|_| facts.recoveries.is_empty());
    allowed_start(facts, place, at).min(last.map_or(u64::MAX, |it| it.log_start))
}

/// The lowest `retention_ms` that a topic has ever had. The view of a client can be of any age.
pub(super) fn shortest_retention(facts: &Facts<'_>, topic: &str) -> Option<Duration> {
    let limits = limits(
        facts,
        topic,
        "retention_ms",
        Some(DEFAULT_RETENTION_MS),
        facts.end,
    );
    limits.iter().map(|it| Duration::from_millis(it.0)).min()
}

/// Each limit that a setting may have had before `at`, and until when.
fn limits(
    facts: &Facts<'_>,
    name: &str,
    setting: &str,
    default: Option<u64>,
    at: Duration,
) -> Vec<(u64, Duration)> {
    let begun = facts.changes.iter().take_while(|it| it.began < at);
    let values = begun.filter_map(|attempt| {
        let (limit, is_creation) = match attempt.change {
            Change::CreateTopic {
                topic, settings, ..
            } if topic == name => (
                settings.get(setting).map_or(default, |it| it.parse().ok()),
                true,
            ),
            Change::AlterTopic { topic, settings } if topic == name => {
                (settings.get(setting)?.parse().ok(), false)
            }
            _ => return None,
        };
        Some((attempt, limit, is_creation))
    });
    let values: Vec<_> = values.collect();
    let limits = values.iter().filter_map(|&(attempt, limit, is_creation)| {
        // A creation precedes every alteration, whatever its outcome. A forced recovery can undo one.
        let later = values.iter().filter(|(next, _, creates)| {
            let may_be_undone = facts
                .recoveries
                .iter()
                .any(|it| next.began < *it && *it < at);
            !creates && !may_be_undone && (is_creation || attempt.done < next.began)
        });
        let replaced = later.map(|(next, ..)| next.done).min().unwrap_or(NEVER);
        Some((limit?, replaced.min(at)))
    });
    limits.collect()
}

/// The highest offset from which on the log may have had `limit` bytes before `until`.
fn start_by_size(facts: &Facts<'_>, place: &TopicPartition, limit: u64, until: Duration) -> u64 {
    let (mut bytes, mut located, mut first_later) = (LOG_OVERHEAD_BYTES, Vec::new(), u64::MAX);
    for write in facts
        .writes
        .values()
        .filter(|it| it.sent.topic == place.topic)
    {
        let size = u64::from(write.sent.filler_bytes) + RECORD_OVERHEAD_BYTES;
        let (partition, offset) = match write.result {
            Some((_, SendResult::NotWritten(_))) => continue,
            Some((_, SendResult::Written { partition, offset })) => (Some(partition), offset),
            _ => (write.sent.partition, None),
        };
        let offset = offset.filter(|it| !may_reuse(facts, place, write, *it, until));
        match (offset, write.began < until) {
            _ if partition.is_some_and(|it| it != place.partition) => {}
            (Some(offset), true) => located.push((offset, size)),
            (Some(offset), false) => first_later = first_later.min(offset),
            (None, true) => bytes += size,
            (None, false) => {}
        }
    }
    located.sort_unstable();
    let mut start = first_later;
    while bytes < limit {
        let Some((offset, size)) = located.pop() else {
            return 0;
        };
        (start, bytes) = (offset, bytes + size);
    }
    start
}

/// Whether a forced recovery after `until` may have freed the offset for this write. It then says nothing about the earlier log.
fn may_reuse(
    facts: &Facts<'_>,
    place: &TopicPartition,
    write: &Write<'_>,
    offset: u64,
    until: Duration,
) -> bool {
    let answered = write.result.as_ref().map_or(NEVER, |it| it.0);
    let is_between = |recovery| (until..answered).contains(recovery);
    facts.recoveries.iter().any(is_between) && facts.losses.contains(place, offset)
}
