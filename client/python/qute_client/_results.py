"""The plain values that calls return."""

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Written:
    """Where a record is stored. `offset` is None if the leader has forgotten it after a retry."""

    partition: int
    offset: int | None


@dataclass(frozen=True)
class Partition:
    """One partition of a topic.

    `leader` and `replicas` are ids of brokers. Records are readable from `log_start_offset` up to, not including,
    `high_watermark`; both are None if the leader did not answer or was not asked.
    """

    partition: int
    leader: int | None
    leader_epoch: int
    log_start_offset: int | None
    high_watermark: int | None
    replicas: tuple[int, ...]


@dataclass(frozen=True)
class Topic:
    """A topic and its settings. `id` changes if it is deleted and created again."""

    name: str
    id: str
    partitions: tuple[Partition, ...]
    config: dict[str, str]


def topic_of(fields: dict[str, Any]) -> Topic:
    partitions = (Partition(**it | {"replicas": tuple(it["replicas"])}) for it in fields["partitions"])
    return Topic(fields["name"], fields["id"], tuple(partitions), fields["config"])


@dataclass(frozen=True)
class RunReport:
    """The totals of a run.

    Attributes:
        handled: Records whose handler has returned.
        failed_attempts: Attempts that raised or took too long.
        dead_lettered: Records that became dead letters.
        parked: Jobs that wait for an operator; see `keep_going`.
        interrupted: Attempts that a stop has cut off. Their records come again.
        skipped: Offsets that were passed over, because their records were deleted.
        end_reached: Everything up to the consumer's `until` is handled.
    """

    handled: int
    failed_attempts: int
    dead_lettered: int
    parked: int
    interrupted: int
    skipped: int
    end_reached: bool
