"""The gateway gives Kafka's recorded answers. See reference/README.md."""

import subprocess
import sys
from pathlib import Path

from cluster import IS_FULL


def test_answers_differ_from_kafka_only_as_accepted(capsys):
    command = [sys.executable, "-m", "reference", "compare", *([] if IS_FULL else ["--short"])]
    result = subprocess.run(command, cwd=Path(__file__).parent, stdout=subprocess.PIPE, text=True, check=False)
    with capsys.disabled():
        print(f"\n{result.stdout}", end="")
    assert result.returncode == 0
