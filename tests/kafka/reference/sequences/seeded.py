"""Random sequences. Their requests follow from the seed alone, never from an answer."""

from collections.abc import Sequence
from random import Random
from typing import TypeVar

from ..calls.batches import CODECS, Record
from ..calls.classic import Member, join_all, sync_all
from ..calls.consumer import Consumer, settle
from ..calls.groups import commit, committed, delete_groups, delete_offset, describe_groups
from ..calls.log import init_producer, list_offsets, produce, produce_once, read, trim
from ..calls.topics import amend, borrow, declared, delete, prepare, replace
from ..catalog import each
from ..session import VERSIONS, Session
from .configs import VALUES

Item = TypeVar("Item")
SEEDS = range(12)


class Dice:
    """Uses only `Random.random`, whose numbers are the same in each release of Python."""

    def __init__(self, seed: int) -> None:
        self._random = Random(seed)

    def below(self, limit: int) -> int:
        return int(self._random.random() * limit)

    def pick(self, items: Sequence[Item]) -> Item:
        return items[self.below(len(items))]

    def pick_versions(self, s: Session, *apis: str) -> None:
        for api in apis:
            first, last = VERSIONS[api]
            s.versions[api] = self.pick(range(first, last + 1))


@each(SEEDS, short=SEEDS[:2])
def log(s: Session, seed: int) -> None:
    dice = Dice(seed)
    prepare(s)
    dice.pick_versions(s, "Produce", "Fetch", "ListOffsets", "DeleteRecords")
    producer = init_producer(s)
    start = end = sent = 0
    for _ in range(20):
        match dice.pick(["write", "write", "write once", "read", "search", "search", "trim"]):
            case "write":
                keys, values = [None, b"", b"a"], [None, b"", b"v" * 30]
                records = [
                    Record(dice.pick(keys), dice.pick(values), dice.below(100)) for _ in range(1 + dice.below(3))
                ]
                produce(s, *records, codec=dice.pick(CODECS[:-1]))
                end += len(records)
            case "write once":
                for _ in range(1 + dice.below(2)):
                    produce_once(s, producer, sent)
                sent += 1
                end += 1
            case "read":
                read(s, dice.below(end + 2), partition_max_bytes=dice.pick([1, 200, 10_000]))
            case "search":
                list_offsets(s, dice.below(100) if dice.below(4) else dice.pick(["earliest", "latest"]))
            case "trim":
                offset = dice.below(end + 1)
                trim(s, offset)
                start = max(start, offset)
    read(s, start)


@each(SEEDS, short=SEEDS[:2])
def configs(s: Session, seed: int) -> None:
    dice = Dice(seed)
    prepare(s)
    dice.pick_versions(s, "AlterConfigs", "IncrementalAlterConfigs", "DescribeConfigs")
    names = ["cleanup.policy", "retention.ms", *(dice.pick(list(VALUES)) for _ in range(4))]
    for _ in range(8):
        chosen = [dice.pick(names) for _ in range(1 + dice.below(3))]
        values = {it: dice.pick(VALUES[it][:2]) if dice.below(10) else "x" for it in chosen}
        match dice.pick(["set", "set", "delete", "replace", "try", "append"]):
            case "replace":
                replace(s, values)
            case "try":
                amend(s, "set", values, validate_only=True)
            case "append":
                amend(s, "append", {"cleanup.policy": dice.pick(["compact", "delete"])})
            case operation:
                amend(s, operation, values)
        declared(s)


@each(SEEDS, short=SEEDS[:2])
def offsets(s: Session, seed: int) -> None:
    dice = Dice(seed)
    prepare(s, partitions=2)
    dice.pick_versions(s, "OffsetCommit", "OffsetFetch", "DeleteGroups")
    for _ in range(16):
        group, partition = dice.pick(["$g", "$g", "$h"]), dice.pick([0, 0, 1, 1, 2])
        match dice.pick(["commit"] * 8 + ["fetch"] * 6 + ["delete", "delete group"] * 2 + ["recreate"]):
            case "commit":
                metadata = dice.pick(["", "note", None])
                commit(s, dice.below(100), group_id=group, partition_index=partition, committed_metadata=metadata)
            case "fetch":
                committed(s, {"$t": [0, 1]}, group_id=group)
            case "delete":
                delete_offset(s, group_id=group, partition_index=partition)
            case "delete group":
                delete_groups(s, group)
            case "recreate":
                delete(s, "$t")
                prepare(s, partitions=2)


@each(SEEDS, short=SEEDS[:2])
def classic(s: Session, seed: int) -> None:
    dice = Dice(seed)
    borrow(s)
    dice.pick_versions(s, "JoinGroup", "SyncGroup", "Heartbeat", "LeaveGroup", "OffsetCommit", "DescribeGroups")
    members: list[Member] = []
    everyone: list[Member] = []

    def probe() -> None:
        match dice.pick(["heartbeat", "commit", "old generation", "describe"]):
            case "heartbeat":
                dice.pick(everyone).heartbeat()
            case "commit":
                dice.pick(everyone).commit(dice.below(100))
            case "old generation":
                dice.pick(everyone).commit(0, generation_id_or_member_epoch=dice.below(5))
            case "describe":
                describe_groups(s, "$g")

    for name in "abcde":
        if dice.below(3) < len(members):
            members.pop(dice.below(len(members))).leave()
            probe()
        else:
            members.insert(0, Member(s, name))
            everyone.append(members[0])
        if members:
            join_all(*members)
            probe()
            sync_all(*members)
            probe()
    committed(s)


@each(SEEDS, short=SEEDS[:2])
def consumer(s: Session, seed: int) -> None:
    dice = Dice(seed)
    partitions, assignor = 1 + dice.below(4), dice.pick(["uniform", "range"])
    borrow(s, partitions=partitions)
    dice.pick_versions(s, "ConsumerGroupHeartbeat")
    members: list[Consumer] = []
    for name in "abcdef":
        if dice.below(4) < len(members):
            gone = members.pop(dice.below(len(members)))
            gone.leave()
            gone.heartbeat(member_epoch=1)
        else:
            members.append(Consumer(s, name, server_assignor=assignor, instance_id=dice.pick([None, f"i{name}"])))
            members[-1].join()
        if members:
            settle(partitions, *members)
            dice.pick(members).heartbeat()
            dice.pick(members).commit(dice.below(100))
    committed(s)
