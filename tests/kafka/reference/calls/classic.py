"""Members of the classic protocol. Each has its own connection, because a join or a sync blocks it."""

from collections.abc import Sequence
from typing import Any

from kio.schema.consumer_protocol_assignment.v0.data import ConsumerProtocolAssignment
from kio.schema.consumer_protocol_subscription.v1.data import ConsumerProtocolSubscription

from ..session import Condition, Session, succeeds
from ..wire import Message, decode, encode
from .groups import commit, until_state

# No run is so slow that this timeout passes.
NEVER_MS = 300_000


def assignment(s: Session, partitions: Sequence[int]) -> bytes:
    message = {"assigned_partitions": [{"topic": "$t", "partitions": partitions}]}
    return b"\0\0" + encode(ConsumerProtocolAssignment, s.names.expand(message))


def assigned(data: bytes) -> list[int]:
    message, _ = decode(ConsumerProtocolAssignment, data, 2)
    return [it for topic in message["assigned_partitions"] for it in topic["partitions"]]


class Member:
    def __init__(
        self,
        s: Session,
        name: str,
        topics: Sequence[str] = ("$t",),
        assignors: Sequence[str] = ("range",),
        **fields: Any,
    ) -> None:
        self.s, self.name, self.topics, self.assignors, self.fields = s, name, topics, assignors, fields
        self.id = ""
        self.generation = -1
        self.is_leader = False

    def _request(self, fields: Message) -> Message:
        return {"group_id": "$g", "member_id": self.id, "generation_id": self.generation, **self.fields, **fields}

    def _join_request(self, fields: Message) -> Message:
        subscription = self.s.names.expand({"topics": self.topics, "owned_partitions": []})
        metadata = b"\0\1" + encode(ConsumerProtocolSubscription, subscription)
        return {
            "session_timeout": NEVER_MS,
            "rebalance_timeout": NEVER_MS,
            "protocol_type": "consumer",
            "protocols": [{"name": it, "metadata": metadata} for it in self.assignors],
            **self._request(fields),
        }

    def _accept(self, response: Message) -> Message:
        if response["error_code"] in ("NONE", "MEMBER_ID_REQUIRED"):
            self.id = response["member_id"]
            self.s.names.aliases[self.id] = self.name
            self.generation = response["generation_id"]
            self.is_leader = response["leader"] == self.id
        return response

    def join_once(self, **fields: Any) -> Message:
        """A join whose answer waits for no other member."""
        response = self._accept(self.s.ask("JoinGroup", self._join_request(fields)))
        return self.s.note("JoinGroup", (self.name, self.fields | fields), response)

    def join(self, **fields: Any) -> None:
        if self.join_once(**fields)["error_code"] == "MEMBER_ID_REQUIRED":
            self.join_once(**fields)

    def begin_join(self) -> None:
        if not self.id and self.s.versions["JoinGroup"] >= 4 and "group_instance_id" not in self.fields:
            with self.s.quiet():
                self.join_once()
        self.s.send("JoinGroup", self._join_request({}), self.name)

    def end_join(self) -> Message:
        return self._accept(self.s.receive(self.name))

    def _sync_request(self, shares: dict["Member", bytes], fields: Message) -> Message:
        rows = [{"member_id": member.id, "assignment": it} for member, it in shares.items()]
        request = {"assignments": rows, "protocol_type": "consumer", "protocol_name": self.assignors[0]}
        return request | self._request(fields)

    def sync(self, shares: dict["Member", bytes] | None = None, **fields: Any) -> Message:
        return self.s.call("SyncGroup", (self.name, fields), self._sync_request(shares or {}, fields))

    def begin_sync(self) -> None:
        self.s.send("SyncGroup", self._sync_request({}, {}), self.name)

    def end_sync(self) -> None:
        self.s.note("SyncGroup", (self.name, "has waited"), self.s.receive(self.name))

    def heartbeat(self, until: Condition | None = None, **fields: Any) -> None:
        self.s.call("Heartbeat", (self.name, fields), self._request(fields), until)

    def leave(self, **fields: Any) -> None:
        request = self._request(fields)
        self.s.call("LeaveGroup", (self.name, fields), {"members": [request], **request})

    def commit(self, offset: int, **fields: Any) -> None:
        commit(self.s, offset, "$t", self.id, self.generation, **self.fields, **fields)


def join_all(*members: Member) -> None:
    """A rebalance of all members, which the first one starts. Who succeeds a leader is the server's choice."""
    first, *others = members
    s, leaders = first.s, [it for it in members if it.is_leader]
    first.begin_join()
    if others:
        until_state(s, "PreparingRebalance")
    for member in others:
        member.begin_join()
    responses = [it.end_join() for it in members]
    assert all(map(succeeds, responses)), f"JoinGroup has answered {[it['error_code'] for it in responses]}"
    [leader] = [it for it in members if it.is_leader]
    assert leaders in ([], [leader]), "the leader has changed although it has joined again"
    for member, response in zip(members, responses, strict=True):
        assert response["leader"] == leader.id, "the members disagree about the leader"
        assert bool(response["members"]) == member.is_leader, "the list of members is for the leader alone"
    summary = {field: [it[field] for it in responses] for field in ("generation_id", "protocol_name")}
    s.note(
        "JoinGroup", [it.name for it in members], {**summary, "members": responses[members.index(leader)]["members"]}
    )


def sync_all(*members: Member) -> None:
    """The leader assigns each member its name."""
    s = members[0].s
    shares = {it: it.name.encode() for it in members}
    with s.quiet():
        responses = {
            it: it.sync(shares if it.is_leader else {}) for it in sorted(members, key=lambda it: not it.is_leader)
        }
    results = {it.name: responses[it]["assignment"] or responses[it]["error_code"] for it in members}
    s.note("SyncGroup", list(results), results)


def stable(s: Session, names: str, static: bool = False) -> list[Member]:
    """Prepares a group with a member for each letter. The first one leads."""
    members: list[Member] = []
    with s.quiet():
        for name in names:
            member = Member(s, name, group_instance_id=f"i{name}") if static else Member(s, name)
            join_all(member, *members)
            members.append(member)
            sync_all(*members)
    return members
