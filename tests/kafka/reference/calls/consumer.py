"""Members of the consumer protocol (KIP-848).

Which partitions a member gets is the assignor's choice, so steps note how many. `settle` checks that none has two owners.
"""

from typing import Any

from ..session import Session, succeeds
from ..wire import Message
from .classic import NEVER_MS
from .groups import commit


def count(assignment: Message) -> int:
    return sum(len(it["partitions"]) for it in assignment["topic_partitions"])


class Consumer:
    def __init__(self, s: Session, name: str, **fields: Any) -> None:
        self.s, self.name, self.fields = s, name, fields
        self.id = name
        self.epoch = 0
        self.assignment: list[Message] = []

    def owned(self) -> list[tuple[str, int]]:
        names = {id: name for name, id in self.s.topic_ids.items()}
        return sorted((names.get(row["topic_id"], "gone"), it) for row in self.assignment for it in row["partitions"])

    def _send(self, label: object, fields: Message) -> Message:
        request = {"group_id": self.fields.get("group_id", "$g"), "member_id": self.id, "member_epoch": self.epoch}
        request |= {"subscribed_topic_names": None, "topic_partitions": None}
        response = self.s.ask("ConsumerGroupHeartbeat", request | fields)
        if succeeds(response):
            self.id, self.epoch = response["member_id"] or self.id, response["member_epoch"]
            self.s.names.aliases[self.id] = self.name
            if response["assignment"]:
                self.assignment = response["assignment"]["topic_partitions"]
                response["assignment"] = count(response["assignment"])
        return self.s.note("ConsumerGroupHeartbeat", (self.name, label), response)

    def join(self, **fields: Any) -> None:
        request = {"member_epoch": 0, "rebalance_timeout": NEVER_MS, "subscribed_topic_names": ["$t"]}
        self._send(("joins", self.fields | fields), {**request, "topic_partitions": [], **self.fields, **fields})

    def heartbeat(self, **fields: Any) -> Message:
        return self._send(fields, fields)

    def acknowledge(self, **fields: Any) -> Message:
        return self._send(("acknowledges", fields), {"topic_partitions": self.assignment, **fields})

    def leave(self, epoch: int = -1) -> None:
        self._send(("leaves with", epoch), {"member_epoch": epoch, "instance_id": self.fields.get("instance_id")})

    def commit(self, offset: int, **fields: Any) -> None:
        commit(self.s, offset, "$t", self.id, self.epoch, **fields)


def describe_consumers(s: Session, *names: str, **fields: Any) -> Message:
    response = s.ask("ConsumerGroupDescribe", {"group_ids": names, "include_authorized_operations": False, **fields})
    for group in response.get("groups", []):
        for member in group["members"]:
            member["subscribed_topic_names"].sort()
            member.update({it: count(member[it]) for it in ("assignment", "target_assignment")})
    return s.note("ConsumerGroupDescribe", (*names, fields), response)


def settle(partitions: int, *members: Consumer) -> None:
    """Sends heartbeats until the members own so many partitions together, and nothing changes any more."""
    s = members[0].s
    with s.quiet():
        for _ in s.attempts():
            before = [(it.epoch, it.owned()) for it in members]
            for member in members:
                response = member.acknowledge()
                assert succeeds(response), f"ConsumerGroupHeartbeat has answered {response['error_code']}"
                owned = [partition for it in members for partition in it.owned()]
                assert len(owned) == len(set(owned)), "a partition has two owners"
            is_current = len(owned) == partitions and all(topic != "gone" for topic, _ in owned)
            if is_current and before == [(it.epoch, it.owned()) for it in members]:
                break
    shares = sorted(len(it.owned()) for it in members)
    result = {"shares": shares, "names": sorted({topic for topic, _ in owned})}
    s.note("ConsumerGroupHeartbeat", ([it.name for it in members], "settle"), result)
