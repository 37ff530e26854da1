"""Topics and their configs."""

from collections.abc import Mapping
from typing import Any

from ..session import Condition, Session, succeeds
from ..wire import Message

Configs = Mapping[str, str | None]
TOPIC, BROKER = 2, 4
DYNAMIC_TOPIC_CONFIG = 1
OPERATIONS = {"set": 0, "delete": 1, "append": 2, "subtract": 3}
COMPACT = {"cleanup.policy": "compact"}


def config_rows(configs: Configs | None) -> list[Message]:
    return [{"name": name, "value": value} for name, value in (configs or {}).items()]


def keep_declared(rows: list[Message]) -> None:
    """Leaves the defaults out, since one sequence compares them all."""
    for row in rows:
        configs = sorted(row.pop("configs", None) or [], key=lambda it: it["name"])
        row.update({it["name"]: it["value"] for it in configs if it["config_source"] == DYNAMIC_TOPIC_CONFIG})


def create(s: Session, *names: str, configs: Configs | None = None, **fields: Any) -> Message:
    row = {"num_partitions": 1, "replication_factor": 1, "assignments": [], "configs": config_rows(configs), **fields}
    response = s.change("CreateTopics", {"topics": [{"name": it, **row} for it in names], **fields})
    keep_declared(response["topics"])
    if fields.get("validate_only"):
        for it in response["topics"]:
            it.pop("topic_id", None)  # No topic ever has the id of a trial.
    else:
        s.created.update(it["name"] for it in response["topics"] if succeeds(it))
    return s.note("CreateTopics", (*names, configs or {}, fields), response)


def prepare(s: Session, name: str = "$t", partitions: int = 1, configs: Configs | None = None) -> None:
    """Creates a topic that the sequence needs, and waits for its leaders."""
    with s.quiet():
        [created] = create(s, name, configs=configs, num_partitions=partitions)["topics"]
    assert succeeds(created), f"CreateTopics has answered {created['error_code']}"
    s.topic_ids[name] = created["topic_id"]
    rows = [{"partition_index": it, "timestamp": -1} for it in range(partitions)]
    request = {"replica_id": -1, "isolation_level": 0, "topics": [{"name": name, "partitions": rows}]}
    s.ask("ListOffsets", request, succeeds)


def prepare_shared(s: Session) -> None:
    for partitions in range(1, 5):
        prepare(s, f"shared{partitions}", partitions)
    s.server.shared.update(s.topic_ids)


def borrow(s: Session, partitions: int = 1) -> None:
    """Lets `$t` stand for an empty topic that no sequence changes, since a creation costs as much as many requests."""
    name = s.names.borrowed["$t"] = f"shared{partitions}"
    s.names.aliases[name] = "$t"
    s.topic_ids["$t"] = s.server.shared[name]


def delete_created(s: Session) -> None:
    if s.created:
        with s.quiet():
            delete(s, *s.created)


def delete(s: Session, *names: str) -> None:
    request = {"topic_names": names, "topics": [{"name": it, "topic_id": None} for it in names]}
    s.note("DeleteTopics", names, s.change("DeleteTopics", request))


def grow(s: Session, count: int, *names: str, **fields: Any) -> None:
    rows = [{"name": it, "count": count, "assignments": None, **fields} for it in names]
    s.note("CreatePartitions", (*names, "to", count, fields), s.change("CreatePartitions", {"topics": rows, **fields}))


def ask_metadata(s: Session, names: list[str] | None, until: Condition | None = None, **fields: Any) -> Message:
    request = {
        "topics": None if names is None else [{"name": it, "topic_id": None} for it in names],
        "allow_auto_topic_creation": False,
        "include_cluster_authorized_operations": False,
        "include_topic_authorized_operations": False,
    }
    return s.ask("Metadata", request | fields, until)


def metadata(s: Session, *names: str, until: Condition | None = None, **fields: Any) -> None:
    s.note("Metadata", (*names, fields), {"topics": ask_metadata(s, list(names), until, **fields)["topics"]})


def list_topics(s: Session) -> None:
    """Notes the sequence's own among all topics."""
    rows = ask_metadata(s, None if s.versions["Metadata"] else [])["topics"]
    s.note("Metadata", "of all topics", {"names": sorted(it["name"] for it in rows if s.names.prefix in it["name"])})


def resource(name: str, fields: Message) -> Message:
    return {"resource_type": TOPIC, "resource_name": name, "configuration_keys": None, **fields}


def describe(s: Session, name: str, keys: list[str], **fields: Any) -> None:
    request = {"resources": [resource(name, {"configuration_keys": keys, **fields})], **fields}
    s.call("DescribeConfigs", (name, keys, fields), request)


def declared(s: Session, name: str = "$t") -> None:
    response = s.ask("DescribeConfigs", {"resources": [resource(name, {})]})
    keep_declared(response["results"])
    s.note("DescribeConfigs", (name, "declared"), response)


def replace(s: Session, configs: Configs, name: str = "$t", **fields: Any) -> None:
    request = {"resources": [resource(name, {"configs": config_rows(configs), **fields})], **fields}
    s.note("AlterConfigs", (name, configs, fields), s.change("AlterConfigs", request))


def amend(s: Session, operation: str, configs: Configs, name: str = "$t", **fields: Any) -> None:
    rows = [{**it, "config_operation": OPERATIONS[operation]} for it in config_rows(configs)]
    response = s.change(
        "IncrementalAlterConfigs", {"resources": [resource(name, {"configs": rows, **fields})], **fields}
    )
    s.note("IncrementalAlterConfigs", (name, operation, configs, fields), response)
