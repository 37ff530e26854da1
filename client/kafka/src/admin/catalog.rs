//! The topic configs of Kafka 4.4: their types, defaults and valid values. Pure.

use std::collections::BTreeSet;

use Rule::{Boolean, GzipLevel, Int, Long, OneOf, Policies, Ratio, Replicas, Text};

/// The type of a config, with its number in the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Boolean = 1,
    String = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

/// The valid values of a config. Bounds are inclusive.
#[derive(Clone, Copy)]
enum Rule {
    Boolean,
    Int(i32, i32),
    /// From this number on.
    Long(i64),
    GzipLevel,
    Ratio,
    OneOf(&'static [&'static str]),
    Text,
    Policies,
    Replicas,
}

pub(super) struct Definition {
    pub(super) name: &'static str,
    rule: Rule,
    /// Without one, the config is listed only where it is set.
    pub(super) default: Option<&'static str>,
    /// The name of the default among a broker's configs.
    pub(super) of_broker: Option<&'static str>,
}

const fn config(
    name: &'static str,
    rule: Rule,
    default: &'static str,
    of_broker: &'static str,
) -> Definition {
    let of_broker = if of_broker.is_empty() {
        None
    } else {
        Some(of_broker)
    };
    Definition {
        name,
        rule,
        default: Some(default),
        of_broker,
    }
}

const fn unlisted(name: &'static str, rule: Rule) -> Definition {
    Definition {
        name,
        rule,
        default: None,
        of_broker: None,
    }
}

pub(super) const LONG_MAX: &str = "9223372036854775807";
const CODECS: &[&str] = &["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"];

/// The defaults of `max.message.bytes` and `segment.bytes` are Qute's. Topics that are copied from Kafka 3 can have segments below
/// 1 MiB and the last two configs, which Kafka 4 refuses.
#[rustfmt::skip]
pub(super) static CONFIGS: &[Definition] = &[
    config("cleanup.policy", Policies, "delete", "log.cleanup.policy"),
    config("compression.gzip.level", GzipLevel, "-1", "compression.gzip.level"),
    config("compression.lz4.level", Int(1, 17), "9", "compression.lz4.level"),
    config("compression.type", OneOf(CODECS), "producer", "compression.type"),
    config("compression.zstd.level", Int(-131_072, 22), "3", "compression.zstd.level"),
    config("delete.retention.ms", Long(0), "86400000", "log.cleaner.delete.retention.ms"),
    config("errors.deadletterqueue.group.enable", Boolean, "false", ""),
    config("file.delete.delay.ms", Long(0), "60000", "log.segment.delete.delay.ms"),
    config("flush.messages", Long(1), LONG_MAX, "log.flush.interval.messages"),
    config("flush.ms", Long(0), LONG_MAX, "log.flush.interval.ms"),
    config("follower.replication.throttled.replicas", Replicas, "", ""),
    config("index.interval.bytes", Int(0, i32::MAX), "4096", "log.index.interval.bytes"),
    config("leader.replication.throttled.replicas", Replicas, "", ""),
    config("local.retention.bytes", Long(-2), "-2", "log.local.retention.bytes"),
    config("local.retention.ms", Long(-2), "-2", "log.local.retention.ms"),
    config("max.compaction.lag.ms", Long(1), LONG_MAX, "log.cleaner.max.compaction.lag.ms"),
    config("max.decompressed.message.bytes", Int(1, i32::MAX - 8), "2147483639", "max.decompressed.message.bytes"),
    config("max.message.bytes", Int(0, i32::MAX), "1048576", "message.max.bytes"),
    config("message.timestamp.after.max.ms", Long(0), "3600000", "log.message.timestamp.after.max.ms"),
    config("message.timestamp.before.max.ms", Long(0), LONG_MAX, "log.message.timestamp.before.max.ms"),
    config("message.timestamp.type", OneOf(&["CreateTime", "LogAppendTime"]), "CreateTime", "log.message.timestamp.type"),
    config("min.cleanable.dirty.ratio", Ratio, "0.5", "log.cleaner.min.cleanable.ratio"),
    config("min.compaction.lag.ms", Long(0), "0", "log.cleaner.min.compaction.lag.ms"),
    config("min.insync.replicas", Int(1, i32::MAX), "1", "min.insync.replicas"),
    config("preallocate", Boolean, "false", "log.preallocate"),
    config("remote.copy.lag.bytes", Long(-1), "-1", "log.remote.copy.lag.bytes"),
    config("remote.copy.lag.ms", Long(-1), "0", "log.remote.copy.lag.ms"),
    config("remote.log.copy.disable", Boolean, "false", ""),
    config("remote.log.delete.on.disable", Boolean, "false", ""),
    config("remote.storage.enable", Boolean, "false", ""),
    config("retention.bytes", Long(i64::MIN), "-1", "log.retention.bytes"),
    config("retention.ms", Long(-1), "604800000", "log.retention.ms"),
    config("segment.bytes", Int(14, i32::MAX), "134217728", "log.segment.bytes"),
    config("segment.index.bytes", Int(4, i32::MAX), "10485760", "log.index.size.max.bytes"),
    config("segment.jitter.ms", Long(0), "0", "log.roll.jitter.ms"),
    config("segment.ms", Long(1), "604800000", "log.roll.ms"),
    config("unclean.leader.election.enable", Boolean, "false", "unclean.leader.election.enable"),
    unlisted("internal.segment.bytes", Int(i32::MIN, i32::MAX)),
    unlisted("message.downconversion.enable", Boolean),
    unlisted("message.format.version", Text),
];

pub(super) fn find(name: &str) -> Option<&'static Definition> {
    CONFIGS.iter().find(|it| it.name == name)
}

/// The elements of a list.
pub(super) fn elements(list: &str) -> impl Iterator<Item = &str> {
    let is_empty = list.trim().is_empty();
    list.split(',').map(str::trim).filter(move |_| !is_empty)
}

impl Definition {
    pub(super) fn kind(&self) -> Kind {
        match self.rule {
            Boolean => Kind::Boolean,
            Int(..) | GzipLevel => Kind::Int,
            Long(_) => Kind::Long,
            Ratio => Kind::Double,
            OneOf(_) | Text => Kind::String,
            Policies | Replicas => Kind::List,
        }
    }

    /// The value as Kafka returns it, if it is valid.
    pub(super) fn normalize(&self, value: &str) -> Option<String> {
        let value = value.trim();
        let within = |min: i64, max: i64| {
            let number = value.parse::<i64>().ok()?;
            (min..=max).contains(&number).then(|| number.to_string())
        };
        match self.rule {
            Boolean => ["true", "false"]
                .into_iter()
                .find(|it| it.eq_ignore_ascii_case(value))
                .map(str::to_owned),
            Int(min, max) => within(min.into(), max.into()),
            Long(min) => within(min, i64::MAX),
            GzipLevel => within(-1, 9).filter(|it| it != "0"),
            Ratio => ratio(value),
            OneOf(words) => words.contains(&value).then(|| value.to_owned()),
            Text => Some(value.to_owned()),
            Policies => list(value, |it| it == "compact" || it == "delete"),
            Replicas if value == "*" => Some(value.to_owned()),
            Replicas => list(value, is_replica),
        }
    }

    /// The valid values, for an error.
    pub(super) fn takes(&self) -> String {
        match self.rule {
            Boolean => "true or false".to_owned(),
            Int(min, max) => format!("a whole number from {min} to {max}"),
            Long(i64::MIN) => "a whole number".to_owned(),
            Long(min) => format!("a whole number from {min}"),
            GzipLevel => "1 to 9, or -1".to_owned(),
            Ratio => "a number from 0 to 1".to_owned(),
            OneOf(words) => format!("one of {}", words.join(", ")),
            Text => "a text".to_owned(),
            Policies => "delete, compact, or both".to_owned(),
            Replicas => "a list of PARTITION:BROKER, or *".to_owned(),
        }
    }
}

/// In Java's notation.
fn ratio(value: &str) -> Option<String> {
    let number = value.parse::<f64>().ok()?;
    let scientific = format!("{number:E}");
    if !(0.0..=1.0).contains(&number) {
        None
    } else if number == 0.0 || number >= 0.001 {
        Some(format!("{number:?}"))
    } else if scientific.contains('.') {
        Some(scientific)
    } else {
        Some(scientific.replace('E', ".0E"))
    }
}

/// Each element once, in their order.
fn list(value: &str, is_valid: fn(&str) -> bool) -> Option<String> {
    let mut seen = BTreeSet::new();
    let distinct = Vec::from_iter(elements(value).filter(|it| seen.insert(*it)));
    distinct
        .iter()
        .copied()
        .all(is_valid)
        .then(|| distinct.join(","))
}

fn is_replica(text: &str) -> bool {
    let is_number = |it: &str| !it.is_empty() && it.bytes().all(|it| it.is_ascii_digit());
    text.is_empty()
        || text
            .split_once(':')
            .is_some_and(|(partition, broker)| is_number(partition) && is_number(broker))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_checked_and_get_kafkas_form() {
        for (name, value, normal) in [
            ("preallocate", " TRUE", Some("true")),
            ("preallocate", "1", None),
            ("flush.ms", "+05", Some("5")),
            ("retention.ms", "7d", None),
            ("retention.ms", "-2", None),
            ("retention.bytes", "-2", Some("-2")),
            ("segment.bytes", "2147483648", None),
            ("compression.gzip.level", "0", None),
            ("compression.type", "LZ4", None),
            ("min.cleanable.dirty.ratio", "1", Some("1.0")),
            ("min.cleanable.dirty.ratio", "0.0001", Some("1.0E-4")),
            ("min.cleanable.dirty.ratio", "NaN", None),
            (
                "cleanup.policy",
                "delete, compact,delete",
                Some("delete,compact"),
            ),
            ("cleanup.policy", "", Some("")),
            ("cleanup.policy", "delete,", None),
            ("leader.replication.throttled.replicas", "0:1,*", None),
        ] {
            let read = find(name).unwrap().normalize(value);
            assert_eq!(read.as_deref(), normal, "{name}={value}");
        }
    }
}
