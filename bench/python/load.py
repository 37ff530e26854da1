"""What the programs with_*.py share. Each runs one load: `VERB ADDRESS TOPIC RECORDS VALUE_BYTES PROPERTY=VALUE..`."""

import itertools
import json
import os
import sys
import time
from collections.abc import Iterator
from pathlib import Path

PARTITIONS = 6
BATCH_RECORDS = 500
# Short, since the last batch may not be full.
BATCH_WAIT_S = 0.005


class Load:
    """Before `start`, a writer stores one record in each partition, and a reader waits for as many records."""

    def __init__(self) -> None:
        self.verb, self.address, self.topic, records, value_bytes, *properties = sys.argv[1:]
        self.value = os.urandom(int(value_bytes))
        self.records = int(records)
        self.bytes = self.records * len(self.value)
        self.properties = dict(it.split("=", 1) for it in properties)

    def values(self) -> Iterator[bytes]:
        return itertools.repeat(self.value, self.records)

    def start(self) -> None:
        self._began = time.perf_counter()

    def finish(self, bytes_left: int = 0) -> None:
        """Prints the figures."""
        seconds = time.perf_counter() - self._began
        assert bytes_left == 0, f"{bytes_left} bytes were not read"
        # The peak of getrusage includes that of the parent.
        peak_kib = int(Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0])
        print(json.dumps({"records_per_s": self.records / seconds, "peak_mb": peak_kib * 1024 / 1e6}))
