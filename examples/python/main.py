"""Writes lines of `KEY<tab>VALUE` from standard input to a topic, or prints a topic in that form."""

import argparse
import itertools
import sys
import time
from pathlib import Path

from client import Client, QuteError
from record_batch import Record

LINES_AT_ONCE = 5000


def produce(client: Client, topic: str) -> None:
    while lines := list(itertools.islice(sys.stdin.buffer, LINES_AT_ONCE)):
        now_ms = time.time_ns() // 1_000_000
        fields = (line.rstrip(b"\r\n").partition(b"\t") for line in lines)
        records = [Record(key, value, now_ms) if tab else Record(None, key, now_ms) for key, tab, value in fields]
        client.produce(topic, records)


def consume(client: Client, topic: str) -> None:
    for partition in range(client.partitions(topic)):
        for _, record in client.read(topic, partition):
            sys.stdout.buffer.write(b"%s\t%s\n" % (record.key or b"", record.value or b""))


def main() -> None:
    commands = {"produce": produce, "consume": consume}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("command", choices=commands)
    parser.add_argument("topic")
    parser.add_argument("-b", "--bootstrap", default="127.0.0.1:7700", metavar="HOST:PORT,..")
    parser.add_argument("--tls-ca", type=Path, metavar="FILE")
    parser.add_argument("--token-file", type=Path, metavar="FILE")
    args = parser.parse_args()
    try:
        ca = args.tls_ca and args.tls_ca.read_bytes()
        token = args.token_file and args.token_file.read_text("utf-8-sig").strip()
        commands[args.command](Client(args.bootstrap.split(","), ca, token), args.topic)
    except (QuteError, OSError, ValueError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
