"""Debian's PostgreSQL on a cluster's first address, with an empty database."""

import os
import shutil
import signal
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster import Cluster, Process, until

POSTGRES_PORT = 27432


class Postgres:
    def __init__(self, cluster: Cluster, data: str) -> None:
        self.host = cluster.hosts[0]
        self._cluster = cluster
        self._data = data
        self._programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
        self._address = ["-h", self.host, "-p", str(POSTGRES_PORT)]
        self._server: Process | None = None
        self._owner = []
        if os.geteuid() == 0:
            shutil.chown(data, "postgres")
            self._owner = ["setpriv", "--reuid", "postgres", "--regid", "postgres", "--clear-groups", "env", "-C", "/"]
        self._run("initdb", "--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", data).finish()

    def _run(self, program: str, *arguments: str) -> Process:
        return self._cluster.start(program, [*self._owner, self._programs / program, *arguments])

    def start(self) -> None:
        flags = ["-D", self._data, "-k", self._data, "-F", "--wal_level=logical", *self._address]
        server = self._server = self._run("postgres", *flags)

        def is_ready() -> bool:
            server.assert_running()
            return self._run("pg_isready", *self._address).wait() == 0

        until("PostgreSQL is ready", is_ready)

    def stop(self) -> None:
        """Cuts all connections, as a crash does."""
        if server := self._server:
            self._server = None
            server.child.send_signal(signal.SIGQUIT)
            server.wait()

    def sql(self, statement: str) -> list[str]:
        return self._run("psql", *self._address, "-U", "postgres", "-XAtc", statement).finish()


@contextmanager
def postgres(cluster: Cluster) -> Iterator[Postgres]:
    # PostgreSQL refuses to run as root, and other users cannot enter pytest's directories.
    with tempfile.TemporaryDirectory() as data:
        database = Postgres(cluster, data)
        try:
            database.start()
            yield database
        finally:
            database.stop()
