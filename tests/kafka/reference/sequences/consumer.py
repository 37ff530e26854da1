"""Groups of the consumer protocol (KIP-848), and changes between the protocols."""

from ..calls.classic import Member, assigned, assignment, stable
from ..calls.consumer import Consumer, describe_consumers, settle
from ..calls.groups import commit, committed, delete_groups, delete_offset, describe_groups, list_groups
from ..calls.topics import borrow, delete, grow, prepare
from ..catalog import each, each_version, sequence
from ..session import Session, errors
from ..wire import Message

INVALID_JOINS: list[Message] = [
    {"group_id": ""},
    {"group_id": " "},
    {"member_id": ""},
    {"member_epoch": -3},
    {"member_epoch": -2},
    {"member_epoch": -1},
    {"member_epoch": 1},
    {"instance_id": ""},
    {"rack_id": ""},
    {"rebalance_timeout": -1},
    {"subscribed_topic_names": None},
    {"topic_partitions": None},
    {"server_assignor": "unknown"},
    {"subscribed_topic_regex": "("},
    {"subscribed_topic_regex": "(?=a)"},
]


def owner_and_newcomer(s: Session) -> tuple[Consumer, Consumer]:
    borrow(s, partitions=2)
    a, b = Consumer(s, "a"), Consumer(s, "b")
    a.join()
    a.acknowledge()
    b.join()
    return a, b


def rejoin(member: Member) -> None:
    """A classic member takes the partitions that the server has assigned."""
    member.join()
    with member.s.quiet():
        response = member.sync()
    response["assignment"] = len(assigned(response["assignment"])) if response["assignment"] else None
    member.s.note("SyncGroup", member.name, response)


@each_version("ConsumerGroupHeartbeat")
def handover(s: Session) -> None:
    a, b = owner_and_newcomer(s)
    a.heartbeat()
    a.heartbeat()
    b.heartbeat()
    a.acknowledge()
    b.heartbeat()
    b.acknowledge()
    a.leave()
    a.leave()
    b.heartbeat()
    b.heartbeat(member_id="nobody")
    b.leave()
    Consumer(s, "c").join()


@sequence
def invalid_joins(s: Session) -> None:
    for fields in INVALID_JOINS:
        Consumer(s, "a").join(**fields)


@sequence
def unusual_joins(s: Session) -> None:
    Consumer(s, "a").join(subscribed_topic_names=[])
    Consumer(s, "b").join(subscribed_topic_names=["$missing", "$bad name"], rack_id="rack")
    s.versions["ConsumerGroupHeartbeat"] = 0
    Consumer(s, "c").join(member_id="")
    describe_consumers(s, "$g")


@each_version("ConsumerGroupDescribe")
def descriptions(s: Session) -> None:
    describe_consumers(s, "$g")
    a, b = owner_and_newcomer(s)
    describe_consumers(s, "$g", include_authorized_operations=True)
    a.heartbeat()
    describe_consumers(s, "$g")
    settle(2, a, b)
    describe_consumers(s, "$g")
    for member in (a, b):
        member.leave()
        describe_consumers(s, "$g")
    commit(s, 1, group_id="$plain")
    describe_consumers(s, "$plain", "")


@sequence
def administration(s: Session) -> None:
    a, b = owner_and_newcomer(s)
    a.commit(1)
    list_groups(s, types_filter=["consumer"])
    describe_groups(s, "$g")
    delete_offset(s)
    delete_groups(s, "$g")
    a.leave()
    b.leave()
    list_groups(s)
    commit(s, 2)
    delete_offset(s)
    delete_groups(s, "$g")
    describe_consumers(s, "$g")


@sequence
def epochs_of_heartbeats(s: Session) -> None:
    a, b = owner_and_newcomer(s)
    previous = a.epoch
    settle(2, a, b)
    a.acknowledge(member_epoch=previous)
    a.heartbeat(member_epoch=previous)
    a.acknowledge(member_epoch=99)
    a.heartbeat()


@sequence
def epochs_of_commits(s: Session) -> None:
    borrow(s)
    a, b = Consumer(s, "a"), Consumer(s, "b")
    a.join()
    b.join(subscribed_topic_names=["$other"])
    settle(1, a, b)
    for epoch in range(-1, 5):
        a.commit(10 + epoch, generation_id_or_member_epoch=epoch)
        committed(s, member_id="a", member_epoch=epoch)
    b.commit(1)
    b.commit(2, generation_id_or_member_epoch=2)
    a.commit(3, member_id="nobody")
    committed(s, member_id="nobody", member_epoch=1)
    commit(s, 4)
    s.versions["OffsetCommit"] = 8
    a.commit(5)
    committed(s)


@each(["dynamic", "static"])
def repeated_joins(s: Session, kind: str) -> None:
    borrow(s, partitions=2)
    a, b = (Consumer(s, it, instance_id=f"i{it}" if kind == "static" else None) for it in "ab")
    for member in (a, a, b, b):
        member.join()
    a.heartbeat()
    a.join()
    settle(2, a, b)


@sequence
def newcomer_leaves_during_a_revocation(s: Session) -> None:
    a, b = owner_and_newcomer(s)
    a.heartbeat()
    b.leave()
    a.heartbeat()
    c = Consumer(s, "c")
    c.join()
    settle(2, a, c)


@sequence
def revocation_times_out(s: Session) -> None:
    a, b = owner_and_newcomer(s)
    with s.quiet():
        a.heartbeat(rebalance_timeout=100)
        for _ in s.attempts():
            if errors(a.heartbeat()):
                break
    a.heartbeat()
    settle(2, b)


@sequence
def static_member_restarts(s: Session) -> None:
    borrow(s, partitions=2)
    a, b, new = Consumer(s, "a", instance_id="i"), Consumer(s, "b"), Consumer(s, "new", instance_id="i")
    a.join()
    b.join()
    settle(2, a, b)
    new.join()
    b.heartbeat(instance_id="i")
    b.heartbeat(instance_id="unknown")
    a.leave(-2)
    b.heartbeat()
    describe_consumers(s, "$g")
    new.join()
    a.leave(-2)
    Member(s, "admin", group_instance_id="i").leave()
    new.heartbeat()
    b.heartbeat()


@each(["uniform", "range"])
def assignors(s: Session, assignor: str) -> None:
    borrow(s, 3)
    prepare(s, "$u", 3)
    members: list[Consumer] = []
    for name in "abcd":
        members.append(Consumer(s, name, server_assignor=assignor, subscribed_topic_names=["$t", "$u"]))
        members[-1].join()
        settle(6, *members)
        if assignor == "range":
            shares = [" ".join(f"{topic}{number}" for topic, number in it.owned()) for it in members]
            s.note("ConsumerGroupHeartbeat", "the ranges", {"shares": sorted(shares)})


@sequence
def topic_changes(s: Session) -> None:
    a = Consumer(s, "a")
    a.join()
    prepare(s)
    settle(1, a)
    grow(s, 2, "$t")
    settle(2, a)
    delete(s, "$t")
    prepare(s)
    settle(1, a)


@sequence
def subscription_changes(s: Session) -> None:
    borrow(s)
    prepare(s, "$u", 2)
    a = Consumer(s, "a")
    a.join()
    for names in (["$t", "$u"], ["$u", "$t"], ["$u"], []):
        a.heartbeat(subscribed_topic_names=names)
        a.acknowledge()


@sequence
def patterns(s: Session) -> None:
    for name in ("$t", "$t1", "x$t"):
        prepare(s, name)
    # Kafka resolves patterns in the background, so epochs depend on timing.
    for group, (pattern, names, partitions) in enumerate([("$t", [], 1), ("$t.*", [], 2), (r"$t\d", ["x$t"], 2)]):
        member = Consumer(s, "a", group_id=f"$g{group}")
        with s.quiet():
            member.join(subscribed_topic_regex=pattern, subscribed_topic_names=names)
        settle(partitions, member)
    delete_offset(s, "$t1", group_id="$g1")


@sequence
def change_of_protocol_while_stopped(s: Session) -> None:
    borrow(s)
    [a], b = stable(s, "a"), Consumer(s, "b")
    a.commit(1)
    a.leave()
    b.join()
    committed(s)
    b.commit(2)
    b.leave()
    Member(s, "c").join()
    committed(s)
    describe_consumers(s, "$g")


@sequence
def change_of_protocol_while_running(s: Session) -> None:
    borrow(s, partitions=2)
    a, b = Member(s, "a"), Consumer(s, "b")
    a.join()
    a.sync({a: assignment(s, [0, 1])})
    b.join()
    describe_consumers(s, "$g")
    a.heartbeat()
    a.commit(1)
    rejoin(a)
    a.heartbeat()
    a.heartbeat(generation_id=99)
    settle(1, b)
    b.leave()
    a.heartbeat()
    a.join()
    committed(s)
    describe_consumers(s, "$g")


@sequence
def classic_member_joins(s: Session) -> None:
    borrow(s, partitions=2)
    a, b = Consumer(s, "a"), Member(s, "b")
    a.join()
    Member(s, "c", protocol_type="connect").join_once()
    rejoin(b)
    settle(1, a)
    b.heartbeat()
    rejoin(b)
    b.commit(1)
    b.commit(2, generation_id_or_member_epoch=99)
    b.leave()
    settle(2, a)


@sequence
def group_of_another_protocol_type(s: Session) -> None:
    Member(s, "a", protocol_type="connect").join()
    Consumer(s, "b").join()
