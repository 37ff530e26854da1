"""Java's client, librdkafka and franz-go in one group with group.protocol=consumer."""

from confluent_kafka import ConsumerGroupType

from clients import Client, assignment, read_by, rebalances, until_read
from cluster import until
from flights import assert_same

from .endpoint import Endpoint, call

SHAPE = {"gateways": 2}
CLIENTS = "java", "confluent-kafka", "franz-go"
PARTITIONS = 6


class Group:
    """It has the name of its topic, and remembers what all its members have read."""

    def __init__(self, cluster, name):
        self.cluster = cluster
        self.name = name
        self.endpoint = Endpoint(cluster.bootstrap)
        self.endpoint.create(name, PARTITIONS)
        self.members = []
        self.end = 0

    def join(self, protocol):
        # The cooperative assignor is the only default of franz-go.
        options = {"protocol": protocol} if protocol == "consumer" else {"cooperative": True}
        joined = [Client(it, self.cluster).start("consume", self.name, **options) for it in CLIENTS]
        self.members += joined
        return joined

    def share(self, members, kind):
        """Expects equal shares, that only its owner reads a new record, and that none was ever read twice."""

        def are_equal():
            shares = [assignment(it) for it in members]
            owned = sorted(it for share in shares for it in share)
            return owned == list(range(PARTITIONS)) and len(set(map(len, shares))) == 1

        def records(partitions, start):
            return [f"{it}\t{offset}\tkey\t{offset}" for it in partitions for offset in range(start, self.end)]

        until("the members have equal shares", are_equal)
        start, self.end = self.end, self.end + 10
        counts = [len(it.lines()) for it in members]
        fields = map(str.split, records(range(PARTITIONS), start))
        self.endpoint.write(
            self.name, [{"partition": int(it), "key": key, "value": value} for it, _, key, value in fields]
        )
        until_read(members, sum(counts) + 10 * PARTITIONS)
        for member, count in zip(members, counts, strict=True):
            assert_same(member.lines()[count:], records(assignment(member), start))
        assert sorted(read_by(self.members)) == sorted(records(range(PARTITIONS), 0))
        # An admin client of librdkafka can wait in vain for a coordinator that has died, also with Kafka.
        self.endpoint = Endpoint(self.cluster.bootstrap)
        until("all is committed", lambda: list(self.endpoint.offsets(self.name).values()) == [self.end] * PARTITIONS)
        described = self.endpoint.group(self.name)
        assert (described.type, len(described.members)) == (kind, len(members))


def stop(members):
    for member in members:
        member.stop()


def test_members_keep_their_partitions_when_gateways_die_and_take_over_those_of_killed_members(cluster):
    group = Group(cluster, "kills")
    staying = group.join("consumer")
    killed = group.join("consumer")
    group.share(staying + killed, ConsumerGroupType.CONSUMER)

    # franz-go can fall back to the classic protocol without a word.
    victim = group.endpoint.group("kills").coordinator.id - 1
    request = {"group_ids": ["kills"], "include_authorized_operations": False}
    [described] = call(cluster.listeners[victim], "ConsumerGroupDescribe", 1, **request)["groups"]
    assert [it["member_type"] for it in described["members"]] == [1] * 6

    def moves():
        return [[it for it in rebalances(member) if it[1]] for member in group.members]

    before = moves()
    cluster.gateways[victim].kill()
    survivor = cluster.listeners[1 - victim]
    until("one gateway is left", lambda: len(call(survivor, "Metadata", 1, topics=[])["brokers"]) == 1)
    group.share(staying + killed, ConsumerGroupType.CONSUMER)
    assert moves() == before

    # The next coordinator loads members that never return.
    for member in killed:
        member.kill()
    cluster.gateways[1 - victim].kill()
    cluster.start_gateway(victim)
    until("a session timeout has passed", lambda: moves() != before, deadline_s=120)
    group.share(staying, ConsumerGroupType.CONSUMER)
    assert all(kind == "assign" for now, then in zip(moves(), before, strict=True) for kind, _ in now[len(then) :])


def test_a_group_changes_from_classic_and_back_with_its_offsets(cluster):
    group = Group(cluster, "changes")
    classic = group.join("classic")
    group.share(classic, ConsumerGroupType.CLASSIC)
    modern = group.join("consumer")
    group.share(classic + modern, ConsumerGroupType.CONSUMER)
    stop(modern)
    group.share(classic, ConsumerGroupType.CLASSIC)
    stop(classic)

    # This time the group is empty at each change.
    for kind in ConsumerGroupType.CONSUMER, ConsumerGroupType.CLASSIC:
        members = group.join(kind.name.lower())
        group.share(members, kind)
        stop(members)
