"""Whether one user's load stops another user, and how much memory it takes. Each load gets a new cluster."""

import argparse
import asyncio
import gzip
import math
import ssl
import struct
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from cluster import KAFKA_PORT, Cluster
from connections import Connection, call, fetch

PRODUCE, METADATA, JOIN, SYNC, DESCRIBE, HANDSHAKE, AUTHENTICATE = 0, 3, 11, 14, 15, 17, 36
MEMBER_ID_REQUIRED, INVALID_RECORD = 79, 87
MIB = 1 << 20
PEAK_MAX = 1.25
# Beyond this multiple of --memory the gateway is killed, to spare the machine.
PEAK_KILL = 3
PATIENCE_S = 5


def text(value: str) -> bytes:
    return struct.pack(">h", len(value)) + value.encode()


def blob(value: bytes) -> bytes:
    return struct.pack(">i", len(value)) + value


def array(*items: bytes) -> bytes:
    return struct.pack(">i", len(items)) + b"".join(items)


def frame(key: int, version: int, body: bytes) -> bytes:
    return blob(struct.pack(">hhih", key, version, 0, 0) + body)


def varint(number: int) -> bytes:
    groups = [(2 * number >> it) & 0x7F for it in range(0, number.bit_length() + 1, 7)]
    return bytes([it | 0x80 for it in groups[:-1]] + groups[-1:])


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 * (crc & 1))
    return crc ^ 0xFFFFFFFF


def batch(count: int, value_bytes: int) -> bytes:
    """Equal records without keys, in gzip. The gateway numbers them itself."""
    record = b"\0\0\0\x01" + varint(value_bytes) + bytes(value_bytes + 1)
    now = int(time.time() * 1000)
    checked = struct.pack(">hiqqqhii", 1, count - 1, now, now, -1, -1, -1, count)
    checked += gzip.compress((varint(len(record)) + record) * count)
    return bytes(8) + blob(struct.pack(">ibI", -1, 2, crc32c(checked)) + checked)


async def produce(connection: Connection, topic: str, records: bytes, times: int = 1) -> tuple[int, int]:
    """Returns the error code and the offset of the first batch."""
    partitions = array(*[bytes(4) + blob(records)] * times)
    response = await call(connection, PRODUCE, 8, struct.pack(">hhi", -1, -1, 30_000) + array(text(topic) + partitions))
    return struct.unpack_from(">hq", response, 18 + len(topic))


async def join(connection: Connection, version: int, group: str, metadata_bytes: int) -> tuple[int, int, str, str]:
    """Returns the error code, the generation, the member id and the leader. From version 4 on, the id is only promised."""
    request = text(group) + struct.pack(">ii", 1_800_000, 60_000) + text("") + text("load")
    response = await call(connection, JOIN, version, request + array(text("any") + blob(bytes(metadata_bytes))))
    error, generation = struct.unpack_from(">hi", response, 8)
    end, texts = 14, []
    for _ in range(3):
        start, end = end + 2, end + 2 + struct.unpack_from(">h", response, end)[0]
        texts.append(response[start:end].decode())
    _protocol, leader, member = texts
    return error, generation, member, leader


@dataclass
class Run:
    cluster: Cluster
    scale: float
    tls: ssl.SSLContext
    connections: list[Connection] = field(default_factory=list)
    tasks: list[asyncio.Task[None]] = field(default_factory=list)
    peak: float = 0

    def scaled(self, number: int) -> int:
        return math.ceil(number * self.scale)

    async def connect(self, user: str) -> Connection:
        connection = await asyncio.open_connection(self.cluster.hosts[0], KAFKA_PORT, ssl=self.tls)
        self.connections.append(connection)
        token = (self.cluster.directory / f"{user}.token").read_bytes()
        await call(connection, HANDSHAKE, 1, text("PLAIN"))
        assert (await call(connection, AUTHENTICATE, 0, blob(b"\0\0" + token)))[4:6] == bytes(2), "the login has failed"
        return connection

    def start(self, work: Coroutine[None, None, None]) -> None:
        self.tasks.append(asyncio.create_task(work))

    async def repeat(self, work: Callable[[Connection], Awaitable[None]]) -> None:
        """The gateway may close a connection of the load, which then opens another."""
        while True:
            with suppress(OSError, EOFError):
                await work(await self.connect("greedy"))
            await asyncio.sleep(1)

    async def watch_memory(self) -> None:
        gateway = self.cluster.gateways[0]
        while self.peak < PEAK_KILL:
            gateway.assert_running()
            status = Path(f"/proc/{gateway.child.pid}/status").read_text()
            self.peak = int(status.split("VmHWM:")[1].split()[0]) / 1024 / self.scaled(512)
            await asyncio.sleep(0.02)
        gateway.kill()


async def joins(run: Run) -> None:
    """700 first joins, most of 60 KB, with session timeouts of 30 minutes."""
    connection = await run.connect("greedy")
    for size in [60_000] * run.scaled(600) + [0] * 100:
        await join(connection, 4, "large", size)
    connection[1].close()


async def uploads(run: Run) -> None:
    """Seven requests of 15 MiB, at 128 KiB a second."""
    request = frame(PRODUCE, 8, bytes(run.scaled(15 * MIB)))

    async def upload(connection: Connection) -> None:
        for at in range(0, len(request), 32 << 10):
            connection[1].write(request[at : at + (32 << 10)])
            await connection[1].drain()
            await asyncio.sleep(0.25)

    for _ in range(7):
        run.start(run.repeat(upload))


async def readers(run: Run) -> None:
    """Two readers at 1 MiB a second fetch 60 MB that came as one gzip batch."""
    records = run.scaled(600)
    assert await produce(await run.connect("other"), "large", batch(records, 100_000)) == (0, 0)

    async def read(connection: Connection) -> None:
        slow = asyncio.StreamReader()

        async def pass_on() -> None:
            with suppress(OSError):
                while data := await connection[0].read(64 << 10):
                    await asyncio.sleep(len(data) / MIB)
                    slow.feed_data(data)
            slow.feed_eof()

        run.start(pass_on())
        offset = 0
        while offset < records:
            offset = await fetch((slow, connection[1]), "large", 0, offset)

    for _ in range(2):
        run.start(run.repeat(read))


async def descriptions(run: Run) -> None:
    """300 connections describe a group with 8 MiB of assignments, and do not read."""
    members = [await run.connect("greedy") for _ in range(run.scaled(140))]
    joined = await asyncio.gather(*(join(it, 3, "large", 0) for it in members))
    assignments = array(*(text(member) + blob(bytes(60_000)) for _, _, member, _ in joined))

    async def sync(connection: Connection, error: int, generation: int, member: str, leader: str) -> None:
        request = text("large") + struct.pack(">i", generation) + text(member)
        response = await call(connection, SYNC, 0, request + (assignments if member == leader else array()))
        assert error == 0 and response[4:6] == bytes(2), "the group has not formed"

    await asyncio.gather(*(sync(it, *answer) for it, answer in zip(members, joined, strict=True)))
    for _, writer in [await run.connect("greedy") for _ in range(300)]:
        # Small answers would all fit into the socket's buffers.
        writer.write(frame(DESCRIBE, 0, array(text("large"))) * math.ceil(1 / run.scale))


async def errors(run: Run) -> None:
    """Requests with 99,000 batches of 100 keyless records for a compacted topic."""

    async def write(connection: Connection) -> None:
        error, _ = await produce(connection, "table", batch(100, 0), run.scaled(99_000))
        assert error == INVALID_RECORD, f"the batches have got the code {error}"

    run.start(run.repeat(write))


LOADS = {it.__name__: it for it in (joins, uploads, readers, descriptions, errors)}


async def use(run: Run) -> None:
    """The other user logs in, asks for metadata, writes a record, reads it, and begins to join a group."""
    connection = await run.connect("other")
    await call(connection, METADATA, 1, array(text("small")))
    error, offset = await produce(connection, "small", batch(1, 1000))
    assert error == 0, f"a write has failed with code {error}"
    while await fetch(connection, "small", 0, offset) == offset:
        pass
    error, *_ = await join(connection, 4, "small", 1000)
    assert error == MEMBER_ID_REQUIRED, f"a join has failed with code {error}"
    connection[1].close()


async def measure(run: Run, name: str, seconds: float) -> bool:
    run.start(run.watch_memory())
    await use(run)
    await LOADS[name](run)
    served, slowest, end = "yes", 0.0, time.monotonic() + seconds
    while time.monotonic() < end:
        await asyncio.sleep(0.5)
        began = time.monotonic()
        try:
            await asyncio.wait_for(use(run), PATIENCE_S)
        except (TimeoutError, AssertionError, OSError, EOFError) as error:
            served = f"no: {str(error) or 'timeout'}"
        slowest = max(slowest, time.monotonic() - began)
    for task in run.tasks:
        # A load that has failed proves nothing.
        if not task.cancel():
            task.result()
    for _, writer in run.connections:
        writer.transport.abort()
    print(f"| {name} | {served} | {slowest * 1000:,.0f} ms | {run.peak:.2f} |", flush=True)
    return served == "yes" and run.peak <= PEAK_MAX


def passes(name: str, scale: float, seconds: float) -> bool:
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), tls=True) as cluster:
        for user in ("greedy", "other"):
            cluster.qute(f"user add {user} --save {user}.token")
            for resource in ("topic", "group"):
                cluster.qute(f"acl add {user} all {resource}:*")
        for topic in ("small", "large", "table --config cleanup=compact"):
            cluster.qute(f"topic create {topic} --partitions 1")
        run = Run(cluster, scale, ssl.create_default_context(cafile=cluster.directory / "ca.pem"))
        cluster.gateways[0].stop()
        cluster.start_gateway(0, f"--memory {run.scaled(512)}MiB")
        return asyncio.run(asyncio.wait_for(measure(run, name, seconds), seconds + 120))


def main() -> None:
    loads = " ".join(f"{name}: {load.__doc__}" for name, load in LOADS.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=loads)
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=list(LOADS))
    parser.add_argument("--scale", type=float, default=1, help="of the loads, and of --memory 512MiB")
    parser.add_argument("--seconds", type=float, default=40, help="of each load")
    options = parser.parse_args()
    if not 0 < options.scale <= 1 or options.seconds <= 0:
        parser.error("--scale and --seconds must be positive, and --scale at most 1")
    print("| load | another user is served | its slowest round | peak over `--memory` |\n| --- | --- | --- | --- |")
    failed = [it for it in options.loads if not passes(it, options.scale, options.seconds)]
    if failed:
        sys.exit(f"another user was not served, or the peak was above {PEAK_MAX}: {', '.join(failed)}")


if __name__ == "__main__":
    main()
