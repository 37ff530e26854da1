"""The commands and files of "Moving from Kafka" in docs/KAFKA.md, with the addresses of a test."""

import re
import shlex
import shutil
import textwrap

from cluster import ROOT, TARGET

from .commands import JVM

SECTION = (ROOT / "docs/KAFKA.md").read_text().split("\n## Moving from Kafka\n")[1].split("\n## ")[0]
BLOCKS = [textwrap.dedent(it).strip() for it in re.findall(r"```\w+\n(.*?)```", SECTION, re.DOTALL)]
ADD_USER, MIRROR, CHECK, OUTPUT, REVERSE = BLOCKS


class Guide:
    def __init__(self, cluster, kafka):
        self.cluster = cluster
        shutil.copytree(ROOT / "examples/from-kafka", cluster.directory, dirs_exist_ok=True)
        file = cluster.directory / "mirror.properties"
        settings = file.read_text()
        for sample, real in [
            ("kafka.example:9092", kafka),
            ("k1.example:9092,k2.example:9092", cluster.bootstrap),
            ("kafka-certs/ca.pem", "ca.pem"),
            ("replication.factor = 3", "replication.factor = 1"),
        ]:
            assert sample in settings
            settings = settings.replace(sample, real)
        file.write_text(settings)

        # Maven Central has the jars of Kafka's distribution, but not its scripts.
        self.home = cluster.directory / "distribution"
        script = self.home / "bin/connect-mirror-maker.sh"
        script.parent.mkdir(parents=True)
        main = "org.apache.kafka.connect.mirror.MirrorMaker"
        script.write_text(f'#!/bin/sh\nexec java -cp "$KAFKA_HOME/libs/*" {main} "$@"\n')
        script.chmod(0o755)
        (self.home / "libs").symlink_to(TARGET / "kafka/mirror")

    def add_user(self):
        """Returns the token."""
        for line in ADD_USER.splitlines():
            self.cluster.qute(" ".join(shlex.split(line.removeprefix("qute "))))
        return (self.cluster.directory / "mirror.token").read_text().strip()

    def start(self, name, command):
        variables = f"KAFKA_HOME={self.home}", f"JDK_JAVA_OPTIONS={' '.join(JVM)}"
        return self.cluster.start(name, ["env", *variables, "sh", "-c", f"exec env {command}"])

    def check(self):
        """Expects a complete copy, and returns the output."""
        check = self.start("check", CHECK)
        assert check.wait() == 0, "\n".join([*check.lines(), check.log()])
        return check.lines()

    def problems(self):
        check = self.start("check", CHECK)
        assert (check.wait(), check.lines()[-1:]) == (1, ["The copy is NOT complete."]), check.log()
        return {it.removeprefix("problem: ") for it in check.lines() if it.startswith("problem: ")}
