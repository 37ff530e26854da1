"""Brokers, gateways and other processes, on loopback addresses of their own.

All suites and benchmarks in Python start their servers with this module, except tests/deploy, which tests the service.
"""

import json
import os
import random
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, final

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
IS_FULL = os.environ.get("TEST_QUTE_FULL") == "1"
DEADLINE_S = 300 if IS_FULL else 60
BROKER_PORT, HTTP_PORT, KAFKA_PORT = 27700, 27780, 27092
RECORD_FORMAT = r"%p\t%o\t%k\t%v\n"


def program(name: str) -> Path:
    directory = os.environ.get("TEST_QUTE_PROGRAMS")
    return Path(directory, name) if directory else TARGET / "debug" / f"{name}-under-test"


def until(what: str, condition: Callable[[], object], deadline_s: float = DEADLINE_S) -> None:
    began = time.monotonic()
    while not condition():
        waited = time.monotonic() - began
        assert waited < deadline_s, f"timed out waiting until {what}"
        time.sleep(min(0.05 + waited / 4, 1))


class Process:
    """A program whose output goes to files, so that it never waits for a reader."""

    def __init__(self, stem: Path, command: Sequence[str | Path]) -> None:
        self.name = stem.name
        self._out, self._log = stem.with_suffix(".out"), stem.with_suffix(".log")
        # No variable of the caller may lead to a real cluster.
        variables = {
            "PATH": os.environ["PATH"],
            "HOME": str(stem.parent),
            "NODE_PATH": str(TARGET / "kafka/node/node_modules"),
            "KAFKAJS_NO_PARTITIONER_WARNING": "1",
            "PYTHONPYCACHEPREFIX": str(TARGET / "kafka/bytecode"),
        }
        with self._out.open("w") as out, self._log.open("w") as log:
            self.child = subprocess.Popen(
                command, cwd=stem.parent, env=variables, stdin=subprocess.PIPE, stdout=out, stderr=log, text=True
            )

    def lines(self) -> list[str]:
        """The complete lines of standard output so far."""
        return self._out.read_text().split("\n")[:-1]

    def log(self) -> str:
        return self._log.read_text()

    def assert_running(self) -> None:
        assert self.child.poll() is None, f"{self.name} has ended: {self.log()[-3000:]}"

    def write(self, lines: Sequence[str]) -> None:
        """Passes on a few lines, which must fit into the pipe."""
        print(*lines, sep="\n", file=self.child.stdin, flush=True)

    def wait(self, lines: Sequence[str] = ()) -> int:
        self.child.communicate("".join(f"{it}\n" for it in lines), timeout=DEADLINE_S)
        return self.child.returncode

    def finish(self, lines: Sequence[str] = ()) -> list[str]:
        """Passes on the rest of the input, expects success, and returns the output."""
        assert self.wait(lines) == 0, f"{self.name} has failed: {self.log()[-3000:]}"
        return self.lines()

    def stop(self) -> list[str]:
        self.child.terminate()
        return self.finish()

    def kill(self) -> None:
        self.child.kill()
        self.child.wait(DEADLINE_S)
        if self.child.stdin:
            self.child.stdin.close()


@final
class Cluster:
    """Owns all processes that it starts. With TLS, `qute` runs with a broker's rights."""

    def __init__(
        self, directory: Path, brokers: int = 1, gateways: int = 1, tls: bool = False, broker_prefix: Sequence[str] = ()
    ) -> None:
        self.directory = directory
        self._broker_prefix = broker_prefix
        self.tls = tls
        net = f"127.{random.randrange(2, 255)}.{random.randrange(256)}"
        self.hosts = [f"{net}.{it + 1}" for it in range(max(brokers, gateways))]
        self.seeds = [f"{it}:{BROKER_PORT}" for it in self.hosts[:brokers]]
        self.listeners = [f"{it}:{KAFKA_PORT}" for it in self.hosts[:gateways]]
        self.bootstrap = ",".join(self.listeners)
        self.processes: list[Process] = []
        self._starting = threading.Lock()
        self._reserved = ExitStack()
        self.brokers: dict[int, Process] = {}
        self.gateways: dict[int, Process] = {}
        first = self.hosts[0]
        self._identity = f"--tls-ca ca.pem --tls-certificate {first}.pem --tls-key {first}-key.pem" if tls else ""

    def __enter__(self) -> "Cluster":
        try:
            if self.tls:
                self.qute("cert ca")
                self.qute(f"cert broker {' '.join(self.hosts)}")
            for number in range(len(self.seeds)):
                self.start_broker(number)
            self.until_ready()
            for number in range(len(self.listeners)):
                self.start_gateway(number)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for process in self.processes:
            process.kill()
        self._reserved.close()

    def reserve_dev_port(self) -> int:
        """A port of 127.0.0.1 for `qute dev`, which cannot choose one, and also listens 80 above it."""
        for _ in range(100):
            with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as gossip:
                port = self._reserve(0)
                self._reserve(port + 80)
                gossip.bind(("127.0.0.1", port))
                return port
        raise AssertionError("no ports are free for `qute dev`")

    def _reserve(self, port: int) -> int:
        # The kernel gives a bound port to nobody else. A server that names it can still listen on it, by SO_REUSEADDR.
        held = self._reserved.enter_context(socket.socket())
        held.bind(("127.0.0.1", port))
        held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        return int(held.getsockname()[1])

    def start(self, name: str, command: Sequence[str | Path]) -> Process:
        with self._starting:
            self.processes.append(Process(self.directory / f"{len(self.processes)}-{name}", command))
            return self.processes[-1]

    def start_broker(self, number: int) -> None:
        flags = f"--name b{number} --data-dir b{number} --listen {self.seeds[number]} {self._identity}"
        flags += f" --http {self.hosts[number]}:{HTTP_PORT}"
        if len(self.seeds) > 1:
            flags += f" --seeds {','.join(self.seeds)} --expect {len(self.seeds)}"
        self.brokers[number] = self.start("broker", [*self._broker_prefix, program("qute-broker"), *flags.split()])

    def start_gateway(self, number: int, more_flags: str = "", user: str | None = None) -> None:
        flags = f"--listen {self.listeners[number]} {more_flags}"
        if len(self.listeners) > 1:
            gateways = ",".join(f"{id}={address}" for id, address in enumerate(self.listeners, 1))
            flags += f" --id {number + 1} --gateways {gateways}"
        if self.tls:
            flags += f" --listen-certificate {self.hosts[0]}.pem --listen-key {self.hosts[0]}-key.pem"
        gateway = self.gateways[number] = self.start_qute(f"kafka {flags}", "gateway", user)
        until("the gateway is ready", lambda: gateway.lines() or gateway.child.poll() is not None)
        gateway.assert_running()

    def until_ready(self) -> None:
        until("the cluster is ready", lambda: self.start_qute("cluster info").wait() == 0)

    def start_qute(self, command: str, name: str = "qute", user: str | None = None) -> Process:
        identity = f"--tls-ca ca.pem --token-file {user}.token" if user else self._identity
        seeds = ("qutes://" if self.tls else "") + ",".join(self.seeds)
        return self.start(name, [program("qute"), *f"-b {seeds} {identity} {command}".split()])

    def qute(self, command: str, lines: Sequence[str] = ()) -> list[str]:
        return self.start_qute(command).finish(lines)

    def add_user(self, name: str, *rules: str) -> str:
        """Returns the token."""
        self.qute(f"user add {name} --save {name}.token")
        for rule in rules:
            self.qute(f"acl add {name} {rule}")
        return (self.directory / f"{name}.token").read_text().strip()

    def json(self, command: str) -> Any:
        return json.loads("".join(self.qute(f"{command} --output json")))

    def write(self, topic: str, lines: Sequence[str], flags: str = "") -> None:
        """Writes lines of a key, a tab and a value with the Rust client."""
        self.qute(rf"produce {topic} -K \t {flags}", lines)

    def read(self, topic: str, flags: str = "") -> list[str]:
        """Reads a topic to its end with the Rust client."""
        return self.qute(f"consume {topic} -e -f {RECORD_FORMAT} {flags}")

    def partitions(self, topic: str) -> Any:
        return self.json(f"topic describe {topic}")["partitions"]
