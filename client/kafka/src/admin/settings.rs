//! Kafka's configs of topics and brokers, as Qute's settings. Pure.

use std::collections::{BTreeMap, BTreeSet};

use qute_client::TopicChanges;
use qute_proto::batch::RECORD_BYTES_MAX;
use qute_proto::topic::{CLEANUP, CLEANUP_COMPACT, RETENTION_MS_DEFAULT};

use super::outcome::{Outcome, refuse};
use crate::config::Config;
use crate::error::ResponseError;

const POLICY: &str = "cleanup.policy";
const DELETE: &str = "delete";
const TIMESTAMP_TYPE: &str = "message.timestamp.type";
const CREATE_TIME: &str = "CreateTime";

/// A config that is stored as a number.
struct Number {
    kafka: &'static str,
    /// Kafka's name of the brokers' default.
    of_broker: &'static str,
    qute: &'static str,
    kind: Kind,
    default: i64,
    /// Qute's bounds, both inclusive. Other values are brought within them.
    bounds: (i64, i64),
    /// It takes -1 for no limit.
    is_optional: bool,
}

const NUMBERS: [Number; 5] = [
    Number {
        kafka: "retention.ms",
        of_broker: "log.retention.ms",
        qute: "retention_ms",
        kind: Kind::Long,
        default: RETENTION_MS_DEFAULT.cast_signed(),
        bounds: (1, i64::MAX),
        is_optional: true,
    },
    Number {
        kafka: "retention.bytes",
        of_broker: "log.retention.bytes",
        qute: "retention_bytes",
        kind: Kind::Long,
        default: -1,
        bounds: (1, i64::MAX),
        is_optional: true,
    },
    Number {
        kafka: "segment.ms",
        of_broker: "log.roll.ms",
        qute: "segment_ms",
        kind: Kind::Long,
        default: 7 * 24 * 60 * 60 * 1000,
        bounds: (1000, i64::MAX),
        is_optional: false,
    },
    Number {
        kafka: "segment.bytes",
        of_broker: "log.segment.bytes",
        qute: "segment_bytes",
        kind: Kind::Int,
        // Each broker can have another one, which it shows only to those who may describe the cluster.
        default: 128 << 20,
        bounds: (64 << 10, 1 << 30),
        is_optional: false,
    },
    Number {
        kafka: "max.message.bytes",
        of_broker: "message.max.bytes",
        qute: "record_bytes_max",
        kind: Kind::Int,
        default: RECORD_BYTES_MAX as i64,
        bounds: (1, RECORD_BYTES_MAX as i64),
        is_optional: false,
    },
];

/// These tune Kafka's files and replication, for which Qute has no choices: each write waits for the fsync of a quorum.
const IGNORED: [&str; 15] = [
    "compression.type",
    "delete.retention.ms",
    "file.delete.delay.ms",
    "flush.messages",
    "flush.ms",
    "index.interval.bytes",
    "message.downconversion.enable",
    "message.format.version",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "min.insync.replicas",
    "preallocate",
    "segment.index.bytes",
    "segment.jitter.ms",
    "unclean.leader.election.enable",
];

/// The type of a config, with its number in the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Boolean = 1,
    String = 2,
    Int = 3,
    Long = 5,
    List = 7,
}

/// Where a value comes from, with its number in the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Topic = 1,
    Gateway = 4,
    Default = 5,
}

/// A config as clients read it.
pub(super) struct Entry {
    pub(super) name: &'static str,
    pub(super) value: String,
    pub(super) kind: Kind,
    pub(super) source: Source,
}

fn entry(name: &'static str, value: impl ToString, kind: Kind, source: Source) -> Entry {
    let value = value.to_string();
    Entry {
        name,
        value,
        kind,
        source,
    }
}

/// What a request does with one config.
#[derive(Debug, Clone, Copy)]
pub(super) enum Change<'a> {
    Set(&'a str),
    Reset,
    Append(&'a str),
    Subtract(&'a str),
}

/// All configs of a topic that has set these settings.
pub(super) fn of_topic(settings: &BTreeMap<String, String>) -> Vec<Entry> {
    let mut entries = vec![match settings.get(CLEANUP) {
        Some(policy) => entry(POLICY, policy, Kind::List, Source::Topic),
        None => entry(POLICY, DELETE, Kind::List, Source::Default),
    }];
    entries.extend(NUMBERS.iter().map(|it| match settings.get(it.qute) {
        // Qute's numbers are unsigned, and can be too large for Kafka's clients.
        Some(value) => entry(
            it.kafka,
            value.parse().unwrap_or(i64::MAX),
            it.kind,
            Source::Topic,
        ),
        None => entry(it.kafka, it.default, it.kind, Source::Default),
    }));
    entries.push(entry(
        TIMESTAMP_TYPE,
        CREATE_TIME,
        Kind::String,
        Source::Default,
    ));
    entries.extend(constants());
    entries
}

/// The configs of a gateway, or `None` if there is none with this id.
pub(super) fn of_broker(config: &Config, id: i32) -> Option<Vec<Entry>> {
    let protocol = match (config.has_logins(), config.certificate.is_some()) {
        (true, true) => "SASL_SSL",
        (true, false) => "SASL_PLAINTEXT",
        (false, true) => "SSL",
        (false, false) => "PLAINTEXT",
    };
    let listener = format!("{protocol}://{}", config.gateways.get(&id)?);
    let mut entries = vec![
        entry("broker.id", id, Kind::Int, Source::Gateway),
        entry(
            "advertised.listeners",
            listener,
            Kind::String,
            Source::Gateway,
        ),
        entry(
            "auto.create.topics.enable",
            config.auto_create_topics,
            Kind::Boolean,
            Source::Gateway,
        ),
        entry(
            "num.partitions",
            config.default_partitions,
            Kind::Int,
            Source::Gateway,
        ),
        entry("default.replication.factor", 1, Kind::Int, Source::Default),
        entry("delete.topic.enable", true, Kind::Boolean, Source::Default),
        entry("log.cleanup.policy", DELETE, Kind::List, Source::Default),
        entry(
            "log.message.timestamp.type",
            CREATE_TIME,
            Kind::String,
            Source::Default,
        ),
    ];
    entries.extend(
        NUMBERS
            .iter()
            .map(|it| entry(it.of_broker, it.default, it.kind, Source::Default)),
    );
    entries.extend(constants());
    Some(entries)
}

fn constants() -> [Entry; 3] {
    [
        entry(
            "compression.type",
            "producer",
            Kind::String,
            Source::Default,
        ),
        // Tools compare it with the one replica that Metadata shows.
        entry("min.insync.replicas", 1, Kind::Int, Source::Default),
        entry(
            "unclean.leader.election.enable",
            false,
            Kind::Boolean,
            Source::Default,
        ),
    ]
}

/// Qute's changes for those of a request, to a topic that is or is not compacted.
pub(super) fn translate(
    changes: &[(&str, Change<'_>)],
    is_compacted: bool,
) -> Outcome<TopicChanges> {
    let (mut translated, mut seen) = (TopicChanges::new(), BTreeSet::new());
    for &(name, change) in changes {
        if !seen.insert(name) {
            return refuse(
                ResponseError::InvalidRequest,
                format!("{name} is named twice"),
            );
        }
        translated = match (NUMBERS.iter().find(|it| it.kafka == name), change) {
            (_, Change::Reset) if name == POLICY => translated.unset(CLEANUP),
            _ if name == POLICY => translated.set(CLEANUP, policy(change, is_compacted)?),
            (_, Change::Append(_) | Change::Subtract(_)) => return invalid(name, "is no list"),
            (Some(number), Change::Set(value)) => translated.set(number.qute, number.read(value)?),
            (Some(number), Change::Reset) => translated.unset(number.qute),
            (None, Change::Set(value)) => {
                check_unstored(name, Some(value.trim())).map(|()| translated)?
            }
            (None, Change::Reset) => check_unstored(name, None).map(|()| translated)?,
        };
    }
    Ok(translated)
}

/// AlterConfigs resets what it does not name. Settings that Kafka's clients cannot see stay.
pub(super) fn reset_others(mut changes: TopicChanges, is_compacted: bool) -> Outcome<TopicChanges> {
    if is_compacted && !changes.set.contains_key(CLEANUP) {
        return invalid(
            POLICY,
            "must be named: AlterConfigs would reset it, and retention would delete live keys",
        );
    }
    let names = NUMBERS.iter().map(|it| it.qute).chain([CLEANUP]);
    let others = names.filter(|it| !changes.set.contains_key(*it));
    changes.unset.extend(others.map(str::to_owned));
    Ok(changes)
}

/// Qute's replicas for a replication factor; `None` is automatic. Programs copy the 1 of Metadata, so it must not mean one disk.
pub(super) fn replicas(factor: i16) -> Outcome<Option<u32>> {
    match factor {
        -1 | 1..=3 => Ok(None),
        4 | 5 => Ok(Some(5)),
        6 | 7 => Ok(Some(7)),
        _ => refuse(
            ResponseError::InvalidReplicationFactor,
            "the replication factor is 1 to 7, or -1",
        ),
    }
}

impl Number {
    fn read(&self, value: &str) -> Outcome<String> {
        match value.trim().parse::<i64>() {
            Ok(-1) if self.is_optional => Ok("-1".to_owned()),
            Ok(number @ 0..) => Ok(number.clamp(self.bounds.0, self.bounds.1).to_string()),
            _ if self.is_optional => invalid(self.kafka, "takes a number from -1"),
            _ => invalid(self.kafka, "takes a number from 0"),
        }
    }
}

/// With both policies, Kafka promises no more than `delete` does.
fn policy(change: Change<'_>, is_compacted: bool) -> Outcome<&'static str> {
    let (Change::Set(list) | Change::Append(list) | Change::Subtract(list)) = change else {
        return Ok(DELETE);
    };
    let named = || list.split(',').map(str::trim);
    if named().any(|it| it != DELETE && it != CLEANUP_COMPACT) {
        return invalid(POLICY, "takes delete, compact, or both");
    }
    let present = if is_compacted {
        CLEANUP_COMPACT
    } else {
        DELETE
    };
    let remains = |policy: &&str| {
        let (has, is_named) = (*policy == present, named().any(|it| it == *policy));
        match change {
            Change::Append(_) => has || is_named,
            Change::Subtract(_) => has && !is_named,
            _ => is_named,
        }
    };
    let policy = [DELETE, CLEANUP_COMPACT].into_iter().find(remains);
    policy.map_or_else(
        || invalid(POLICY, "would be empty: set it to delete or compact"),
        Ok,
    )
}

fn check_unstored(name: &str, value: Option<&str>) -> Outcome<()> {
    let only = |accepted: &str, why| match value {
        Some(value) if value != accepted => invalid(name, why),
        _ => Ok(()),
    };
    match name {
        TIMESTAMP_TYPE => only(
            CREATE_TIME,
            "can only be CreateTime: records keep their producer's time",
        ),
        "max.compaction.lag.ms" => only(
            &i64::MAX.to_string(),
            "is not offered: Qute does not erase old values by a deadline",
        ),
        _ if IGNORED.contains(&name) => Ok(()),
        _ => invalid(name, "is no topic config that Qute offers"),
    }
}

fn invalid<T>(name: &str, why: &str) -> Outcome<T> {
    refuse(ResponseError::InvalidConfig, format!("{name} {why}"))
}

#[cfg(test)]
mod tests {
    use super::Change::{Append, Reset, Set, Subtract};
    use super::*;

    #[test]
    fn configs_read_back_within_qutes_bounds() {
        for (name, value, read) in [
            ("retention.ms", "-1", "-1"),
            ("retention.ms", "0", "1"),
            ("retention.bytes", " 4096", "4096"),
            ("segment.ms", "100", "1000"),
            ("segment.bytes", "10000", "65536"),
            ("max.message.bytes", "10485760", "1048576"),
            (POLICY, "compact", "compact"),
            (POLICY, "compact, delete", "delete"),
            ("min.insync.replicas", "2", "1"),
        ] {
            let entries = of_topic(&translate(&[(name, Set(value))], false).unwrap().set);
            assert_eq!(
                entries.iter().find(|it| it.name == name).unwrap().value,
                read
            );
        }
    }

    #[test]
    fn promises_that_qute_does_not_keep_are_refused_by_name() {
        for (name, change) in [
            ("max.compaction.lag.ms", Set("1000")),
            (TIMESTAMP_TYPE, Set("LogAppendTime")),
            ("retention_ms", Set("1")),
            ("nonsense", Reset),
            ("retention.ms", Set("7d")),
            ("retention.ms", Set("-2")),
            ("retention.ms", Append("1")),
            ("segment.ms", Set("-1")),
            (POLICY, Set("")),
            (POLICY, Subtract("delete")),
        ] {
            let refusal = translate(&[(name, change)], false).unwrap_err();
            assert_eq!(refusal.error, ResponseError::InvalidConfig);
            assert!(refusal.text.starts_with(name), "{refusal:?}");
        }
    }

    #[test]
    fn policy_is_compact_only_without_delete() {
        assert_eq!(policy(Append("compact"), false), Ok("delete"));
        assert_eq!(policy(Append("compact"), true), Ok("compact"));
        assert_eq!(policy(Append("delete"), true), Ok("delete"));
        assert_eq!(policy(Subtract("delete"), true), Ok("compact"));
        assert_eq!(policy(Subtract("compact"), false), Ok("delete"));
    }

    #[test]
    fn described_configs_can_be_copied_to_a_new_topic() {
        let entries = of_topic(&BTreeMap::from([(
            "retention_ms".to_owned(),
            u64::MAX.to_string(),
        )]));
        let copies = Vec::from_iter(entries.iter().map(|it| (it.name, Set(&it.value))));
        assert_eq!(
            translate(&copies, false).unwrap().set["retention_ms"],
            i64::MAX.to_string()
        );
    }

    #[test]
    fn replication_factor_never_lowers_durability() {
        let given = [-1, 1, 3, 4, 6, 7].map(|it| replicas(it).unwrap());
        assert_eq!(given, [None, None, None, Some(5), Some(7), Some(7)]);
        assert!([-2, 0, 8].into_iter().all(|it| replicas(it).is_err()));
    }
}
