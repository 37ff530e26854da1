//! What a Kafka client has declared about a topic, and only the gateway acts on: timestamps and the replication factor.

use std::collections::BTreeMap;

use qute_client::{Client, raw};
use qute_proto::features;

/// The topic setting with the replication factor that CreateTopics has asked for.
pub(crate) const REPLICATION_FACTOR: &str = "kafka.replication.factor";
const AFTER_MAX_MS_DEFAULT: i64 = 3_600_000;

/// The declared factor while the setting `replicas` still stands for it, and otherwise the number of `voters`.
pub(crate) fn replication_factor(settings: &BTreeMap<String, String>, voters: usize) -> usize {
    let number = |name: &str| settings.get(name)?.parse::<usize>().ok();
    match (number(REPLICATION_FACTOR), number("replicas")) {
        (Some(factor @ 1..=3), None)
        | (Some(factor @ 4), Some(5))
        | (Some(factor @ 6), Some(7)) => factor,
        _ => voters.max(1),
    }
}

pub(crate) fn has_log_append_time(topic: &raw::Topic) -> bool {
    topic.setting("kafka.message.timestamp.type") == Some("LogAppendTime")
}

/// How far a search expects timestamps to lie after their time of storing, in milliseconds, also while no bound is enforced.
pub(crate) fn expected_ahead_ms(client: &Client, topic: &raw::Topic) -> i64 {
    match raw::feature_level(client) >= features::KAFKA_CONFIGS {
        true => timestamp_bounds_ms(client, topic).1,
        false => AFTER_MAX_MS_DEFAULT,
    }
}

/// How far a timestamp may lie before and after the present, in milliseconds. There is no default bound while it could not be raised.
pub(crate) fn timestamp_bounds_ms(client: &Client, topic: &raw::Topic) -> (i64, i64) {
    let number = |name| topic.setting(name)?.trim().parse::<i64>().ok();
    let default =
        || (raw::feature_level(client) >= features::KAFKA_CONFIGS).then_some(AFTER_MAX_MS_DEFAULT);
    let before = number("kafka.message.timestamp.before.max.ms");
    let after = number("kafka.message.timestamp.after.max.ms").or_else(default);
    (before.unwrap_or(i64::MAX), after.unwrap_or(i64::MAX))
}
