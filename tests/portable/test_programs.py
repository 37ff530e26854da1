"""What a developer does on a laptop, with `qute` and `qute-worker` from the PATH. It uses nothing that only Linux has."""

import os
import select
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

import qute_client

DEADLINE_S = 60
# A handler whose child keeps standard output open for as long as it lives.
HANDLER = """
import subprocess

def handle(job):
    subprocess.run(["sh", "-c", "echo $0; exec sleep 300", job.value.decode()])
"""


class Laptop(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)
        self.variables = {"PATH": os.environ["PATH"], "HOME": directory.name}
        (self.directory / "data").mkdir()
        (self.directory / "data/.DS_Store").write_bytes(bytes(6148))
        self.start_cluster()
        self.qute("topic create jobs --partitions 1")
        self.qute("produce jobs", "first\n")

    def start(self, *command):
        process = subprocess.Popen(command, cwd=self.directory, env=self.variables, stdout=subprocess.PIPE, bufsize=0)
        self.addCleanup(process.stdout.close)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def next_line(self, process):
        """Returns an empty text once no process has the output open."""
        self.assertTrue(select.select([process.stdout], [], [], DEADLINE_S)[0], f"{process.args} is silent")
        return process.stdout.readline().decode()

    def start_cluster(self):
        # 256 is the default of macOS.
        self.cluster = self.start("sh", "-c", "ulimit -Sn 256; exec qute dev --brokers 3 --port 28700 --data-dir data")
        self.variables["QUTE_BOOTSTRAP"] = self.next_line(self.cluster).split()[1]

    def qute(self, words, text=""):
        command = ["qute", *words.split()]
        return subprocess.check_output(command, env=self.variables, input=text, text=True, timeout=DEADLINE_S)

    def test_records_of_both_clients_survive_a_kill(self):
        with qute_client.Client(self.variables["QUTE_BOOTSTRAP"]) as client:
            client.send("jobs", "second")
        self.cluster.kill()
        self.cluster.wait()
        self.start_cluster()
        self.assertEqual(self.qute("consume jobs -e"), "first\nsecond\n")

    def test_idle_consumer_ends_when_its_reader_leaves(self):
        consumer = self.start("qute", "consume", "jobs")
        self.assertEqual(self.next_line(consumer), "first\n")
        consumer.stdout.close()
        self.assertEqual(consumer.wait(DEADLINE_S), 0)

    def test_killed_workers_leave_no_process(self):
        (self.directory / "shop.py").write_text(HANDLER)
        for command in (
            ["qute", "work", "jobs", "--queue", "shell", "--", "sh", "-c", 'sleep 300 & echo "$(cat)"; wait'],
            ["qute-worker", "shop:handle", "--topic", "jobs", "--queue", "python"],
        ):
            with self.subTest(command[0]):
                worker = self.start(*command)
                self.assertEqual(self.next_line(worker), "first\n")
                worker.send_signal(signal.SIGKILL)
                self.assertEqual(self.next_line(worker), "")

    def test_bench_keeps_its_rate(self):
        self.qute("bench produce jobs --rate 500 --records 200")
        self.assertEqual(len(self.qute("consume jobs -e -f %o\\n").split()), 201)


if __name__ == "__main__":
    unittest.main(verbosity=2)
