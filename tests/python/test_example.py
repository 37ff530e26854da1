"""The example in examples/python against real brokers, and against what the Rust client reads and writes."""

import contextlib
import itertools
import json
import lzma
import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import grpc
import mmh3
import pytest

from client import Client
from record_batch import Record

ROOT = Path(__file__).parents[2]
PROGRAMS = Path(os.environ["TEST_QUTE_PROGRAMS"])
EXAMPLE = [sys.executable, ROOT / "examples/python/main.py"]


def run(*words, stdin=b""):
    return subprocess.run(words, input=stdin, stdout=subprocess.PIPE, check=True, timeout=300).stdout


def qute(*words, stdin=b""):
    return run(PROGRAMS / "qute", *words, stdin=stdin)


def free_addresses(count):
    """Below the ports that the system and the Rust tests give out."""
    for port in range(8200, 9000):
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp, contextlib.suppress(OSError):
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
            count -= 1
            yield f"127.0.0.1:{port}"
        if count == 0:
            return


@pytest.fixture
def start(tmp_path):
    brokers = {}

    def start(count, *flags):
        addresses = list(free_addresses(count))
        for address in addresses:
            words = ["--listen", address, "--http", "", "--data-dir", tmp_path / address, *flags]
            words += ["--seeds", ",".join(addresses), "--expect", str(count)]
            brokers[address] = subprocess.Popen([PROGRAMS / "qute-broker-under-test", *words])
        return brokers

    yield start
    for broker in brokers.values():
        broker.kill()
        broker.wait()


def flights(count):
    with lzma.open(ROOT / "tests/data/flights.tsv.xz") as lines:
        return list(itertools.islice(lines, count))


def test_flights_survive_a_dead_leader_and_land_where_the_rust_client_puts_them(start):
    brokers = start(3)
    cluster = ["-b", ",".join(brokers)]
    qute(*cluster, "cluster", "brokers", "--timeout", "60s")
    for topic in ["python", "rust"]:
        qute(*cluster, "topic", "create", topic, "--partitions", "3", "--replicas", "3")
        qute(*cluster, "topic", "add-partitions", topic, "5")
    lines = flights(20_000)
    with subprocess.Popen([*EXAMPLE, *cluster, "produce", "python"], stdin=subprocess.PIPE) as producer:
        producer.stdin.writelines(lines[:10_000])
        next(iter(brokers.values())).kill()
        producer.stdin.writelines(lines[10_000:])
    assert producer.returncode == 0
    for codec, part in [("lz4", lines[:10_000]), ("zstd", lines[10_000:])]:
        qute(*cluster, "produce", "rust", "-K", "\t", "--compression", codec, stdin=b"".join(part))

    read_by_rust = qute(*cluster, "consume", "python", "-e", "-f", "%p %k\t%v\n").splitlines(keepends=True)
    by_partition = [line[2:] for line in sorted(read_by_rust, key=lambda line: line[0])]
    assert sorted(by_partition) == sorted(lines)
    assert run(*EXAMPLE, *cluster, "consume", "rust").splitlines(keepends=True) == by_partition


def test_token_and_whole_records_over_tls(start, tmp_path):
    qute("cert", "ca", "--dir", tmp_path)
    qute("cert", "broker", "127.0.0.1", "--dir", tmp_path)
    ca, token = tmp_path / "ca.pem", tmp_path / "token"
    files = ["--tls-ca", ca, "--tls-certificate", tmp_path / "127.0.0.1.pem"]
    files += ["--tls-key", tmp_path / "127.0.0.1-key.pem"]
    [address] = start(1, *files)
    admin = ["-b", f"qutes://{address}", "--timeout", "60s", *files]
    qute(*admin, "topic", "create", "t", "--partitions", "1")
    qute(*admin, "user", "add", "shop", "--save", token)
    words = [*EXAMPLE, "-b", address, "--tls-ca", ca, "--token-file", token, "consume", "t"]
    refused = subprocess.run(words, capture_output=True, text=True, timeout=60, check=False)
    assert refused.returncode == 1 and "shop may not" in refused.stderr

    qute(*admin, "acl", "add", "shop", "all", "topic:t")
    client = Client([address], ca.read_bytes(), token.read_text().strip())
    records = [Record(None, b"", 1000), Record(b"\xff", None, 7, (("a", None), ("é", b"\0" * 200)))]
    client.produce("t", records)
    assert list(client.read("t", 0)) == list(enumerate(records))
    read = json.loads(qute(*admin, "consume", "t", "-e", "--output", "json"))[1]
    assert (read["timestamp_ms"], read["key"], read["value"]) == (7, {"base64": "/w=="}, None)
    assert read["headers"] == [{"name": "a", "value": None}, {"name": "é", "value": "\0" * 200}]


@pytest.mark.parametrize("version", ["v1", "v1alpha"])
def test_reflection_lists_the_services(start, version):
    [address] = start(1)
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
