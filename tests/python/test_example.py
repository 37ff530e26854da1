"""The example in examples/python against real brokers, and against what the Rust client reads and writes."""

import itertools
import lzma
import re
import subprocess
import sys
from contextlib import ExitStack

import grpc
import mmh3
import pytest
from cluster import ROOT, Cluster, program

from client import Client
from record_batch import Record

EXAMPLE = [sys.executable, ROOT / "examples/python/main.py"]


def run(*words, stdin=b""):
    return subprocess.run(words, input=stdin, stdout=subprocess.PIPE, check=True, timeout=300).stdout


def qute(*words, stdin=b""):
    return run(program("qute"), *words, stdin=stdin)


@pytest.fixture
def start(tmp_path):
    with ExitStack() as cleanup:
        yield lambda brokers, tls=False: cleanup.enter_context(Cluster(tmp_path, brokers, gateways=0, tls=tls))


def flights(count):
    with lzma.open(ROOT / "tests/data/flights.tsv.xz") as lines:
        return list(itertools.islice(lines, count))


def test_flights_survive_a_dead_leader_and_land_where_the_rust_client_puts_them(start):
    servers = start(3)
    cluster = ["-b", ",".join(servers.seeds)]
    qute(*cluster, "cluster", "brokers", "--timeout", "60s")
    for topic in ["python", "rust"]:
        qute(*cluster, "topic", "create", topic, "--partitions", "3", "--replicas", "3")
        qute(*cluster, "topic", "add-partitions", topic, "5")
    lines = flights(20_000)
    with subprocess.Popen([*EXAMPLE, *cluster, "produce", "python"], stdin=subprocess.PIPE) as producer:
        producer.stdin.writelines(lines[:10_000])
        servers.brokers[0].kill()
        producer.stdin.writelines(lines[10_000:])
    assert producer.returncode == 0
    for codec, part in [("lz4", lines[:10_000]), ("zstd", lines[10_000:])]:
        qute(*cluster, "produce", "rust", "-K", "\t", "--compression", codec, stdin=b"".join(part))

    read_by_rust = qute(*cluster, "consume", "python", "-e", "-f", "%p %k\t%v\n").splitlines(keepends=True)
    by_partition = [line[2:] for line in sorted(read_by_rust, key=lambda line: line[0])]
    assert sorted(by_partition) == sorted(lines)
    assert run(*EXAMPLE, *cluster, "consume", "rust").splitlines(keepends=True) == by_partition


def test_token_and_whole_records_over_tls(start, tmp_path):
    cluster = start(1, tls=True)
    [address] = cluster.seeds
    ca, token = tmp_path / "ca.pem", tmp_path / "shop.token"
    cluster.qute("topic create t --partitions 1")
    cluster.add_user("shop")
    words = [*EXAMPLE, "-b", address, "--tls-ca", ca, "--token-file", token, "consume", "t"]
    refused = subprocess.run(words, capture_output=True, text=True, timeout=60, check=False)
    assert refused.returncode == 1 and "shop may not" in refused.stderr

    cluster.qute("acl add shop all topic:t")
    client = Client([address], ca.read_bytes(), token.read_text().strip())
    records = [Record(None, b"", 1000), Record(b"\xff", None, 7, (("a", None), ("é", b"\0" * 200)))]
    client.produce("t", records)
    assert list(client.read("t", 0)) == list(enumerate(records))
    read = cluster.json("consume t -e")[1]
    assert (read["timestamp_ms"], read["key"], read["value"]) == (7, {"base64": "/w=="}, None)
    assert read["headers"] == [{"name": "a", "value": None}, {"name": "é", "value": "\0" * 200}]


@pytest.mark.parametrize("version", ["v1", "v1alpha"])
def test_reflection_lists_the_services(start, version):
    [address] = start(1).seeds
    list_services = b"\x3a\x00"
    with grpc.insecure_channel(address) as channel:
        call = channel.stream_stream(f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo")
        assert b"qute.v1.Log" in next(call(iter([list_services]), timeout=60, wait_for_ready=True))


def test_vectors_of_the_protocol_page():
    vectors = re.findall(
        r"^\| `\"(.*)\"` \| `0x(\w+)` \| (\d+) \|$", (ROOT / "docs/PROTOCOL.md").read_text(), re.MULTILINE
    )
    assert len(vectors) == 4
    for key, key_hash, partition in vectors:
        assert mmh3.hash(key, signed=False) == int(key_hash, 16)
        assert int(qute("partition-of", key, "-n", "6")) == int(partition)
