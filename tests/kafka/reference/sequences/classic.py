"""Groups of the classic protocol."""

from ..calls.classic import Member, join_all, stable, sync_all
from ..calls.groups import commit, committed, delete_groups, delete_offset, describe_groups, list_groups, until_state
from ..calls.topics import borrow, delete, prepare
from ..catalog import each, each_version, sequence
from ..session import Session


@each_version("JoinGroup")
def joins(s: Session) -> None:
    a, b = Member(s, "a"), Member(s, "b")
    a.join_once(group_id="")
    a.join_once(member_id="nobody")
    a.join_once(session_timeout=1)
    a.join()
    sync_all(a)
    b.join_once(member_id="nobody")
    b.join_once(protocol_type="connect")
    Member(s, "c", assignors=["other"]).join_once()
    join_all(b, a)


@sequence
def unusual_joins(s: Session) -> None:
    for timeout in (-1, 5999, 6000, 1_800_000, 1_800_001):
        Member(s, "a").join_once(session_timeout=timeout)
    Member(s, "b").join_once(group_id="$h", protocols=[])
    Member(s, "c").join_once(group_id="$i", protocol_type="")
    Member(s, "d").join(group_id="$j", protocols=[{"name": "range", "metadata": b"no subscription"}])
    Member(s, "e").join_once(group_id="$" + "g" * 300)


@sequence
def large_subscription(s: Session) -> None:
    a = Member(s, "a", [f"${it:0220}" for it in range(150)], ["range", "roundrobin"])
    a.join()
    a.sync({a: bytes(100_000)})


@each_version("SyncGroup")
def syncs(s: Session) -> None:
    [a], b = stable(s, "a"), Member(s, "b")
    join_all(b, a)
    a.sync(generation_id=9)
    a.sync(member_id="nobody")
    a.sync(group_id="$unknown")
    a.sync(group_id="")
    b.begin_sync()
    a.sync({b: b"all"})
    b.end_sync()
    a.sync({a: b"too late"})
    b.sync(protocol_name="other")
    b.sync(protocol_type="connect")
    b.sync(protocol_type=None, protocol_name=None)
    b.leave()
    a.sync()


@each_version("Heartbeat")
def heartbeats(s: Session) -> None:
    a, b = stable(s, "ab")
    a.heartbeat()
    a.heartbeat(generation_id=1)
    a.heartbeat(member_id="nobody")
    a.heartbeat(group_id="$unknown")
    a.heartbeat(group_id="")
    b.leave()
    a.heartbeat()
    b.heartbeat()
    a.join()
    a.heartbeat()


@each_version("LeaveGroup")
def leaves(s: Session) -> None:
    [a] = stable(s, "a")
    a.leave(member_id="nobody")
    a.leave(group_id="$unknown")
    a.leave(group_id="")
    a.leave()
    a.leave()


@each_version("DescribeGroups")
def descriptions(s: Session) -> None:
    describe_groups(s, "$g")
    a, b = stable(s, "ab", static=True)
    describe_groups(s, "$g", "$unknown", include_authorized_operations=True)
    b.leave()
    describe_groups(s, "$g")
    a.join()
    describe_groups(s, "$g")
    a.leave()
    describe_groups(s, "$g")


@each_version("ListGroups")
def listings(s: Session) -> None:
    borrow(s)
    stable(s, "a")
    commit(s, 1, group_id="$plain")
    list_groups(s)
    if s.versions["ListGroups"] == 4:
        list_groups(s, states_filter=["stable", "unknown"])
        list_groups(s, states_filter=["Empty"])
    if s.versions["ListGroups"] == 5:
        list_groups(s, types_filter=["Classic"])
        list_groups(s, types_filter=["consumer"])


@each_version("DeleteGroups")
def deletion(s: Session) -> None:
    borrow(s)
    [a] = stable(s, "a")
    a.commit(5)
    delete_groups(s, "$g", "$unknown")
    a.leave()
    delete_groups(s, "$g", "$g")
    delete_groups(s, "$g")
    committed(s)
    describe_groups(s, "$g")
    Member(s, "b").join()


@sequence
def commits_in_each_state(s: Session) -> None:
    borrow(s)
    a, b = stable(s, "ab")
    a.commit(1)
    for generation in (-1, 1, 3):
        a.commit(2, generation_id_or_member_epoch=generation)
    commit(s, 3)
    b.leave()
    a.commit(4)
    b.commit(5)
    a.join()
    a.commit(6)
    a.leave()
    a.commit(7)
    committed(s)
    commit(s, 8)


@sequence
def repeated_joins(s: Session) -> None:
    a, b = stable(s, "ab")
    b.join()
    a.heartbeat()
    join_all(a, b)
    a.join()
    b.join()
    sync_all(a, b)
    b.topics = ["$u"]
    join_all(b, a)


@sequence
def choice_of_the_assignor(s: Session) -> None:
    a = Member(s, "a", assignors=["x", "y", "z"])
    b, c = (Member(s, it, assignors=["z", "y"]) for it in "bc")
    d = Member(s, "d", assignors=["y"])
    join_all(a)
    join_all(d, a)
    join_all(b, a, d)
    join_all(c, a, b, d)
    d.leave()
    join_all(a, b, c)


@sequence
def promised_member_id(s: Session) -> None:
    [a], b = stable(s, "a"), Member(s, "b")
    b.join_once()
    a.heartbeat()
    b.heartbeat()
    describe_groups(s, "$g")
    b.leave()
    b.join_once()


@sequence
def leader_leaves_before_its_sync(s: Session) -> None:
    [a], b = stable(s, "a"), Member(s, "b")
    join_all(b, a)
    b.begin_sync()
    a.leave()
    b.end_sync()
    b.join()


@each(["leader", "follower"])
def static_member_restarts(s: Session, role: str) -> None:
    borrow(s)
    a, b = stable(s, "ab", static=True)
    old, other = (a, b) if role == "leader" else (b, a)
    new = Member(s, "new", **old.fields)
    new.join()
    new.sync()
    other.heartbeat()
    old.heartbeat()
    old.sync()
    old.commit(1)
    old.join()
    old.leave()
    new.heartbeat(group_instance_id="unknown")
    new.leave(member_id="", group_instance_id="unknown")
    new.leave(member_id="")
    other.heartbeat()


@sequence
def session_expires(s: Session) -> None:
    a = Member(s, "a", group_instance_id="ia", session_timeout=6000)
    a.join()
    until_state(s, "Empty")
    a.heartbeat()


@sequence
def member_never_syncs(s: Session) -> None:
    [a], b = stable(s, "a"), Member(s, "b", rebalance_timeout=1000)
    # The longest timeout of all members counts, so the short one applies only once both have joined.
    a.fields["rebalance_timeout"] = 1000
    join_all(b, a)
    with s.quiet():
        a.sync({a: b"a", b: b"b"})
    b.heartbeat(until=lambda it: it["error_code"] == "UNKNOWN_MEMBER_ID")


@each(["consumer", "connect"])
def emptied_group(s: Session, protocol_type: str) -> None:
    for name in "ab":
        member = Member(s, name, protocol_type=protocol_type)
        member.join()
        member.sync()
        member.leave()
        describe_groups(s, "$g")
    list_groups(s)
    Member(s, "c", protocol_type="other").join()


@each(["existing", "created", "recreated"])
def offsets_of_a_subscribed_topic(s: Session, case: str) -> None:
    if case != "created":
        prepare(s)
    [a] = stable(s, "a")
    if case == "recreated":
        delete(s, "$t")
    if case != "existing":
        prepare(s)
    a.commit(5)
    delete_offset(s)
    committed(s)
    a.topics = ["$u"]
    join_all(a)
    sync_all(a)
    delete_offset(s)
    committed(s)
    a.heartbeat()


@sequence
def offsets_of_another_protocol_type(s: Session) -> None:
    borrow(s)
    Member(s, "a", protocol_type="connect").join()
    delete_offset(s)
