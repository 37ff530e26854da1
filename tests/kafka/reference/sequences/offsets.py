"""Committed offsets of groups without members."""

from ..calls.groups import commit, committed, delete_groups, delete_offset, describe_groups
from ..calls.topics import borrow, delete, prepare
from ..catalog import each, each_version, sequence
from ..session import Session

GROUP_IDS = {"empty": "", "long": "$" + "g" * 300, "punctuated": "$a b/c:é*", "underscores": "__$g"}


@each_version("OffsetCommit")
def commits(s: Session) -> None:
    borrow(s)
    commit(s, 1, member="nobody", generation=1)
    commit(s, 5, committed_metadata="note", committed_leader_epoch=0)
    commit(s, 6, member="nobody", generation=1)
    commit(s, 7, committed_metadata="m" * 4097)
    commit(s, 8, partition_index=1)
    commit(s, 9, "$missing")
    committed(s)


@each_version("OffsetFetch")
def fetches(s: Session) -> None:
    borrow(s)
    committed(s, {"$t": [0]})
    commit(s, 5, committed_metadata="note")
    committed(s, {"$t": [0, 1, -1], "$missing": [0], "$bad name": [0]})
    committed(s, {})
    if s.versions["OffsetFetch"] >= 2:
        committed(s, require_stable=True)
        committed(s, group_id="$unknown")
    if s.versions["OffsetFetch"] >= 8:
        s.call("OffsetFetch", "two groups", {"groups": [{"group_id": it, "topics": None} for it in ("$g", "$h")]})


@sequence
def unusual_offsets(s: Session) -> None:
    borrow(s)
    for offset in (100, 0, 2**63 - 1, -1, -2):
        commit(s, offset)
        committed(s, {"$t": [0]})
    commit(s, -5)


@sequence
def unusual_commits(s: Session) -> None:
    borrow(s)
    for metadata in (None, "é", "m" * 4096):
        commit(s, 1, committed_metadata=metadata)
        committed(s)
    rows = [{"partition_index": 0, "committed_offset": it, "committed_metadata": ""} for it in (3, 2)]
    commit(s, 0, topics=[{"name": "$t", "partitions": rows}])
    committed(s)
    commit(s, 0, topics=[])
    commit(s, 4, member="nobody")
    commit(s, 5, generation_id_or_member_epoch=0)


@each(GROUP_IDS)
def group_ids(s: Session, case: str) -> None:
    borrow(s)
    group = GROUP_IDS[case]
    commit(s, 5, group_id=group)
    committed(s, {"$t": [0]}, group_id=group)
    describe_groups(s, group)
    delete_offset(s, group_id=group)
    delete_groups(s, group)


@each_version("OffsetDelete")
def deletion(s: Session) -> None:
    borrow(s, partitions=2)
    delete_offset(s)
    commit(s, 5)
    commit(s, 6, partition_index=1)
    delete_offset(s)
    delete_offset(s)
    delete_offset(s, partition_index=2)
    delete_offset(s, "$missing")
    committed(s)
    delete_offset(s, partition_index=1)
    describe_groups(s, "$g")


@sequence
def recreated_topic(s: Session) -> None:
    prepare(s)
    commit(s, 5)
    delete(s, "$t")
    committed(s)
    prepare(s)
    committed(s, {"$t": [0]})
    commit(s, 1)
    committed(s)
