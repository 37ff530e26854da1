"""Each topic config of Kafka, in each way of setting and resetting it."""

from ..calls.topics import BROKER, COMPACT, amend, create, declared, describe, grow, prepare, replace, resource
from ..catalog import each, each_version, sequence
from ..session import Session

LONG_MAX = str(2**63 - 1)
INT = ["-1", "0", str(2**31)]
LONG = ["-2", "-1", "0", "1"]
# The default, a value to set, and values around the bounds.
VALUES = {
    "cleanup.policy": ["delete", "compact", "compact,delete", "delete, compact", "compact,compact", "Compact", ""],
    "compression.gzip.level": ["-1", "5", "0", "1", "9", "10"],
    "compression.lz4.level": ["9", "5", "0", "1", "17", "18"],
    "compression.type": ["producer", "lz4", "uncompressed", "gzip", "snappy", "zstd", "none", "LZ4"],
    "compression.zstd.level": ["3", "5", "-131073", "-131072", "22", "23"],
    "delete.retention.ms": ["86400000", "60000", *LONG, LONG_MAX],
    "errors.deadletterqueue.group.enable": ["false", "true"],
    "file.delete.delay.ms": ["60000", "1000", *LONG],
    "flush.messages": [LONG_MAX, "10", *LONG],
    "flush.ms": [LONG_MAX, "1000", *LONG],
    "follower.replication.throttled.replicas": ["", "0:1", "*", "0:1,1:1", "0", "*,0:1"],
    "index.interval.bytes": ["4096", "8192", *INT],
    "leader.replication.throttled.replicas": ["", "0:1", "*", "0:1, 1:1", "0:"],
    "local.retention.bytes": ["-2", "1000000", "-3", "-1", "0"],
    "local.retention.ms": ["-2", "60000", "-3", "-1", "0"],
    "max.compaction.lag.ms": [LONG_MAX, "86400000", *LONG],
    "max.decompressed.message.bytes": ["2147483639", "100000000", "1", "2147483640", *INT],
    "max.message.bytes": ["1048588", "100000", "10485760", *INT],
    "message.timestamp.after.max.ms": ["3600000", "60000", *LONG, LONG_MAX],
    "message.timestamp.before.max.ms": [LONG_MAX, "86400000", *LONG],
    "message.timestamp.type": ["CreateTime", "LogAppendTime", "createtime"],
    "min.cleanable.dirty.ratio": ["0.5", "0.01", "-0.1", "0", "1", "1.1", ".50", "1e-4"],
    "min.compaction.lag.ms": ["0", "60000", "-1", LONG_MAX],
    "min.insync.replicas": ["1", "2", "3", *INT],
    "preallocate": ["false", "true", "TRUE", " true ", "1"],
    "remote.copy.lag.bytes": ["-1", "1000", "-2", "0"],
    "remote.copy.lag.ms": ["0", "1000", "-2", "-1"],
    "remote.log.copy.disable": ["false", "true"],
    "remote.log.delete.on.disable": ["false", "true"],
    "remote.storage.enable": ["false", "false", "true"],
    "retention.bytes": ["-1", "1000000000", "-2", "0", "1", LONG_MAX],
    "retention.ms": ["604800000", "3600000", *LONG, LONG_MAX, str(2**63), " 5000 ", "+5000", "05000", "1.5", "1h", ""],
    "segment.bytes": ["1073741824", "52428800", "1048575", "1048576", "2147483647", *INT],
    "segment.index.bytes": ["10485760", "1048576", "3", "4", "1024"],
    "segment.jitter.ms": ["0", "1000", "-1"],
    "segment.ms": ["604800000", "600000", *LONG, LONG_MAX],
    "unclean.leader.election.enable": ["false", "false", "true"],
}
OF_BROKERS = [
    "auto.create.topics.enable",
    "default.replication.factor",
    "delete.topic.enable",
    "log.cleanup.policy",
    "log.message.timestamp.type",
    "log.retention.bytes",
    "log.retention.ms",
    "message.max.bytes",
    "num.partitions",
]


@sequence
def defaults(s: Session) -> None:
    [created] = s.change(
        "CreateTopics",
        {"topics": [{"name": "$t", "num_partitions": 1, "replication_factor": 1, "assignments": [], "configs": []}]},
    )["topics"]
    [described] = s.ask("DescribeConfigs", {"resources": [resource("$t", {})], "include_synonyms": True})["results"]
    for api, result in (("CreateTopics", created), ("DescribeConfigs", described)):
        rows = {it["name"]: it for it in result["configs"]}
        s.note(api, "configs without a sequence", {"names": sorted(rows.keys() - VALUES.keys())})
        for name in VALUES:
            s.note(api, ("default of", name), {"configs": [rows[name]] if name in rows else []})


@each(VALUES)
def bounds(s: Session, name: str) -> None:
    for value in dict.fromkeys([*VALUES[name], "x"]):
        create(s, "$t", configs={name: value}, validate_only=True)


@each(VALUES, short=["cleanup.policy", "delete.retention.ms", "flush.ms", "max.message.bytes", "retention.ms"])
def set_and_reset(s: Session, name: str) -> None:
    default, value, *_ = VALUES[name]
    create(s, "$t", configs={name: value})
    describe(s, "$t", [name])
    amend(s, "delete", {name: None})
    declared(s)
    amend(s, "set", {name: value})
    declared(s)
    replace(s, {})
    declared(s)
    replace(s, {name: value})
    declared(s)
    amend(s, "set", {name: default})
    declared(s)
    for operation in ("append", "subtract"):
        amend(s, operation, {name: value}, validate_only=True)


@sequence
def all_defaults_declared(s: Session) -> None:
    create(s, "$t", configs={name: values[0] for name, values in VALUES.items()})
    declared(s)


@sequence
def declared_configs_outlast_other_changes(s: Session) -> None:
    create(s, "$t", configs={"min.insync.replicas": "2", "compression.type": "lz4", "segment.ms": "1"})
    grow(s, 2, "$t")
    amend(s, "set", {"retention.ms": " +5000 ", "preallocate": "TRUE", "min.cleanable.dirty.ratio": ".10"})
    declared(s)


@sequence
def lists(s: Session) -> None:
    prepare(s)
    for name, first, second in (
        ("cleanup.policy", "compact", "delete"),
        ("leader.replication.throttled.replicas", "0:1", "1:1"),
    ):
        for operation, value in (
            ("append", first),
            ("append", first),
            ("subtract", second),
            ("append", f"{second},{first}"),
            ("append", "x"),
            ("subtract", "x"),
            ("subtract", f"{first},{second}"),
            ("delete", None),
        ):
            amend(s, operation, {name: value})
            declared(s)


@sequence
def contradictions_and_former_names(s: Session) -> None:
    for configs in (
        {**COMPACT, "min.compaction.lag.ms": "172800000", "max.compaction.lag.ms": "86400000"},
        {"retention.ms": "60000", "local.retention.ms": "120000"},
        {"message.format.version": "3.0"},
        {"message.downconversion.enable": "true"},
        {"message.timestamp.difference.max.ms": "1000"},
        {"retention_ms": "60000"},
        {**COMPACT, "max.compaction.lag.ms": "60000"},
    ):
        create(s, "$t", configs=configs, validate_only=True)
    create(s, "$t", configs={"retention.ms": None})


@each_version("DescribeConfigs")
def description(s: Session) -> None:
    prepare(s, configs={"retention.bytes": "1000000000"})
    describe(s, "$t", ["retention.bytes", "cleanup.policy", "unknown"])
    describe(s, "$t", ["retention.bytes"], include_synonyms=True)
    for name in ("$missing", "$bad name", ""):
        describe(s, name, [])
    s.call("DescribeConfigs", "$t twice", {"resources": [resource("$t", {"configuration_keys": ["flush.ms"]})] * 2})


@sequence
def other_resources(s: Session) -> None:
    for key in OF_BROKERS:
        describe(s, "1", [key], resource_type=BROKER)
    for name in ("", "7", "x"):
        describe(s, name, ["num.partitions"], resource_type=BROKER)
    describe(s, "$g", ["consumer.session.timeout.ms"], resource_type=32)
    describe(s, "$t", [], resource_type=99)
    amend(s, "set", {"log.retention.ms": "3600000"}, "1", resource_type=BROKER, validate_only=True)


@each_version("AlterConfigs")
def replacement(s: Session) -> None:
    prepare(s, configs={"retention.ms": "3600000", "flush.ms": "1000"})
    replace(s, {"segment.ms": "600000"}, validate_only=True)
    replace(s, {"segment.ms": "600000", "unknown": "1"})
    replace(s, {"segment.ms": "x"})
    replace(s, {}, "$missing")
    replace(s, {}, "")
    declared(s)
    replace(s, {"segment.ms": "600000", "retention.ms": None})
    declared(s)


@each_version("IncrementalAlterConfigs")
def amendment(s: Session) -> None:
    prepare(s, configs={"retention.ms": "3600000"})
    amend(s, "set", {"segment.ms": "600000"}, validate_only=True)
    amend(s, "set", {"segment.ms": "600000", "unknown": "1"})
    amend(s, "set", {"retention.ms": None})
    amend(s, "set", {})
    amend(s, "set", {"segment.ms": "600000"}, "$missing")
    amend(s, "delete", {"unknown": None})
    amend(s, "delete", {"segment.ms": "ignored"})
    declared(s)


@each(["AlterConfigs", "IncrementalAlterConfigs"])
def repetitions(s: Session, api: str) -> None:
    prepare(s)
    row = {"name": "retention.ms", "value": "3600000", "config_operation": 0}
    s.note(api, "a config twice", s.change(api, {"resources": [resource("$t", {"configs": [row] * 2})]}))
    if api != "AlterConfigs":  # Kafka never answers that one.
        s.note(api, "a topic twice", s.change(api, {"resources": [resource("$t", {"configs": [row]})] * 2}))


@sequence
def all_set_and_reset(s: Session) -> None:
    values = {name: it[1] for name, it in VALUES.items()}
    create(s, "$t", configs=values)
    amend(s, "delete", dict.fromkeys(values))
    declared(s)
    amend(s, "set", values)
    declared(s)
    replace(s, {})
    declared(s)
    replace(s, values)
    declared(s)
