"""A new broker and gateway for each job, so that no job sees the topics or the load of another."""

import itertools
import os
import re
import subprocess
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

# The release of Kafka that both suites are told. kafka-python infers the same one from the gateway's API versions.
KAFKA_VERSION = "3.1.0"

# A broker also listens 80 above its port. The run has its own network namespace, so all ports are free.
PORTS = itertools.count(10_000, 100)


class ServerError(Exception):
    pass


@contextmanager
def gateway(logs: Path, creates_topics: bool = True):
    """Yields the address of a gateway with the settings that both suites assume of Kafka."""
    port = next(PORTS)
    address = f"127.0.0.1:{port + 1}"
    flags = ["--id", "0", "--listen", address, "--partitions", "4"]
    if not creates_topics:
        flags.append("--no-auto-create")
    with (
        tempfile.TemporaryDirectory() as data,
        serve(["dev", "--port", str(port), "--data-dir", data], "ready", logs / "broker.log"),
        serve(["kafka", "--bootstrap", f"127.0.0.1:{port}", *flags], "kafka", logs / "gateway.log"),
    ):
        yield address


@contextmanager
def serve(arguments: list[str], ready: str, log: Path):
    """Runs `qute`, and yields once it has printed a line whose first word is `ready`."""
    # With this home, `qute` finds no saved context.
    environment = os.environ | {"HOME": str(log.parent)}
    with log.open("w") as output:
        process = subprocess.Popen(["qute", *arguments], env=environment, stdout=output, stderr=output)
    try:
        deadline = time.monotonic() + 60
        while not re.search(f"^{ready} ", log.read_text(), re.MULTILINE):
            if process.poll() is not None or time.monotonic() > deadline:
                raise ServerError(f"the server did not start; see {log}")
            time.sleep(0.1)
        yield
        if process.poll() is not None or "panicked" in log.read_text():
            raise ServerError(f"the server ended or panicked; see {log}")
    finally:
        process.kill()
        process.wait()
