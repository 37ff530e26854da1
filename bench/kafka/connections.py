"""A gateway's memory with many connections. They are plain sockets, since librdkafka takes threads for each."""

import asyncio
import struct
from pathlib import Path

from cluster import DEADLINE_S, KAFKA_PORT, Cluster

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]
FETCH, API_VERSIONS = 1, 18
BACKLOG_RECORDS = 2000


async def call(connection: Connection, key: int, version: int, body: bytes = b"") -> bytes:
    reader, writer = connection
    writer.write(struct.pack(">ihhih", 10 + len(body), key, version, 0, 0) + body)
    return await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))


async def fetch(connection: Connection, topic: str, partition: int, offset: int) -> int:
    """Fetches with the limits that librdkafka has by default, and returns the next offset."""
    limits = struct.pack(">iiiib", -1, 500, 1, 50 << 20, 0)
    topics = struct.pack(f">ih{len(topic)}siiqi", 1, len(topic), topic.encode(), 1, partition, offset, 1 << 20)
    response = await call(connection, FETCH, 4, limits + topics)
    error, _, _, _, size = struct.unpack_from(">hqqii", response, 22 + len(topic))
    assert error == 0, f"a fetch has failed with code {error}"
    at = len(response) - size
    while at < len(response):
        first, length, last_delta = struct.unpack_from(">qi11xi", response, at)
        offset, at = first + last_delta + 1, at + 12 + length
    return offset


async def fetch_backlog(connection: Connection, topic: str, partition: int, end: int) -> None:
    offset = 0
    while offset < min(end, BACKLOG_RECORDS):
        offset = await fetch(connection, topic, partition, offset)


async def peaks_mb(cluster: Cluster, topic: str, count: int) -> list[int]:
    """The peak resident memory once all are connected, have waited at a partition's end, and have read its start."""

    def peak_mb() -> int:
        status = Path(f"/proc/{cluster.gateways[0].child.pid}/status").read_text()
        return int(status.split("VmHWM:")[1].split()[0]) * 1024 // 1_000_000

    ends = [it["high_watermark"] for it in cluster.partitions(topic)]
    readers = []
    for number in range(count):
        connection = await asyncio.open_connection(cluster.hosts[0], KAFKA_PORT)
        await call(connection, API_VERSIONS, 0)
        readers.append((connection, number % len(ends)))
    idle = peak_mb()
    for _ in range(3):
        await asyncio.gather(*(fetch(it, topic, partition, ends[partition]) for it, partition in readers))
    waiting = peak_mb()
    await asyncio.gather(*(fetch_backlog(it, topic, partition, ends[partition]) for it, partition in readers))
    # The gateway still reads ahead.
    await asyncio.sleep(1)
    for (_, writer), _ in readers:
        writer.close()
    return [idle, waiting, peak_mb()]


def measure(cluster: Cluster, topic: str, count: int) -> list[int]:
    cluster.gateways[0].kill()
    cluster.start_gateway(0)
    return asyncio.run(asyncio.wait_for(peaks_mb(cluster, topic, count), DEADLINE_S))
