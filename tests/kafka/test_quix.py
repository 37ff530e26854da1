"""Quix Streams, which keeps its state in a compacted changelog."""

from collections import Counter

import pytest

from clients import DRIVERS
from cluster import IS_FULL, TARGET, until
from flights import FLIGHTS


@pytest.mark.release
def test_counts_outlast_the_local_state_a_snapshot_and_retention(cluster, topic, tmp_path_factory):
    def run_without_state(verb, carriers):
        # A carrier's last answer has then come after the flights of all partitions.
        for partition in range(6):
            cluster.qute(f"produce {topic} -p {partition} -k any", [f"{verb},{it}" for it in carriers])
        arguments = [cluster.bootstrap, topic, tmp_path_factory.mktemp("state"), str(6 * len(carriers))]
        counter = cluster.start("quix", [TARGET / "kafka/quix/bin/python", DRIVERS / "count_with_quix.py", *arguments])
        return Counter({carrier: int(count) for carrier, count in map(str.split, counter.finish())})

    def expire_changelog():
        [changelog] = [
            name
            for it in cluster.json("topic list")
            if (name := it["name"]).startswith(f"changelog__{topic}-") and not name.endswith(".snapshot")
        ]
        cluster.qute(f"topic compact {changelog} --yes --force")
        cluster.qute(f"topic alter {changelog} --set retention_ms=1s --set segment_ms=1s")
        until(
            "the changelog has expired",
            lambda: all(it["log_start_offset"] == it["high_watermark"] for it in cluster.partitions(changelog)),
        )

    expected = Counter(it.split(",")[9] for it in FLIGHTS)
    assert expected["UA"] == (58_665 if IS_FULL else 201)
    cluster.write(topic, FLIGHTS)
    assert run_without_state("ask", expected) == expected
    assert run_without_state("ask", expected) == expected
    expire_changelog()
    assert run_without_state("ask", expected) == expected

    # Now partitions of the changelog end with tombstones, and most have no key left.
    run_without_state("forget", expected.keys() - {"UA"})
    expire_changelog()
    assert run_without_state("ask", expected) == Counter(UA=expected["UA"])
