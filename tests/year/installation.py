"""A cluster with its agents, gateways and programs, set up as the manual says."""

import os
import secrets
import shutil
import sys
import time
import urllib.request
from pathlib import Path

from cluster import HTTP_PORT, ROOT, Cluster, Process, program, until
from gateways import REGION, Gateway, Keys, while_running
from postgres import POSTGRES_PORT, Postgres
from samples import WEEK_S

AGENT_PORT, KAFKA_HTTP_PORT, SQS_HTTP_PORT, SERVICE_PORT = 27793, 27792, 27794, 27080
APPLICATION = ROOT / "tests/year/application.py"
MIRROR_GROUP = "qute-mirror-standby"
# For filling a new disk, and for the commands that read the archive of a whole year.
LONG_DEADLINE_S = 1200

# The cache and the busy logs of `__groups` reach their limits in the first weeks, as they would in a real year.
BROKER_SETTINGS = (
    "QUTE_TAIL_CACHE_BYTES=4MiB",
    "QUTE_SEGMENT_BYTES=1MiB",
    f"QUTE_GROUP_OFFSETS_RETENTION_MS={WEEK_S}s",
)
AGENT_SETTINGS = """
compact.every = "10s"
lag.every = "5s"
"""
ARCHIVE = """
[archive.default]
to = "{url}"
# On cores that everything shares, a round of 300 partitions can take over 15 s.
every = "30s"
with_access = true
"""
MIRROR = """
[mirror.standby]
to = "qutes://{seed}"
tls_ca = "{directory}/ca.pem"
token_file = "{directory}/mirror.token"
# Deletions of topics are not mirrored.
exclude = ['^scratch-']
"""

AGEING = f"--config retention_ms={2 * WEEK_S}s --config segment_ms={WEEK_S}s"
# With what each has beside AGEING. The topic `events` gets the partitions that these leave.
TOPICS = {
    "prices": "cleanup=compact",
    "tasks": "retention_groups=tasks",
    "tasks.outcomes": "",
    "tasks-dead": "retention_groups=qute-redrive",
    "debits": "retention_groups=receipts",
    "credits": f"retention_ms={6 * WEEK_S}s",
    "receipts": "",
    "clicks": "retention_groups=clicks",
    "pictures": "retention_groups=pictures",
    "visits": "",
    "empty": "retention_groups=empty",
    "orders": "retention_groups=totals",
    "jobs": "retention_groups=mailer",
    "mails": "",
    "failed": "",
}


def archive_url() -> str:
    return f"{os.environ['TEST_QUTE_S3']}/year"


def get(url: str) -> bytes:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=20) as answer:
        return bytes(answer.read())


def is_ready(host: str) -> bool:
    try:
        get(f"http://{host}:{HTTP_PORT}/readyz")
    except OSError:
        return False
    return True


class Installation:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.directory = cluster.directory
        self.agents: dict[int, Process] = {}
        # By role and copy, as in `workers weekly`.
        self.programs: dict[str, Process] = {}
        self._agent_settings = AGENT_SETTINGS
        self._gateway: Gateway | None = None
        cluster.qute("cert client agent")

    def servers(self) -> dict[str, Process]:
        servers = {f"broker {number}": it for number, it in self.cluster.brokers.items()}
        servers |= {f"agent {number}": it for number, it in self.agents.items()}
        if self._gateway:
            servers |= {"Kafka gateway": self.cluster.gateways[0], "SQS gateway": self._gateway.process}
        return servers

    @property
    def gateway(self) -> Gateway:
        assert self._gateway
        return self._gateway

    def _connection(self) -> list[str]:
        return [f"QUTE_BOOTSTRAP=qutes://{','.join(self.cluster.seeds)}", "QUTE_CLIENT_CA=ca.pem"]

    def start_with_store(self, name: str, command: str, identity: str | None = None) -> Process:
        """Runs `qute` with the keys of MinIO, and by default with a broker's certificate."""
        identity = identity or self.cluster.hosts[0]
        variables = [*os.environ["TEST_QUTE_S3_VARIABLES"].split(), f"AWS_REGION={REGION}", *self._connection()]
        variables += [f"QUTE_CLIENT_CERTIFICATE={identity}.pem", f"QUTE_CLIENT_KEY={identity}-key.pem"]
        words = ["env", "AWS_EC2_METADATA_DISABLED=true", *variables, str(program("qute")), *command.split()]
        return self.cluster.start(name, words)

    def create_topics(self, partitions: int) -> None:
        each = max(1, partitions // 100)
        rest = max(1, partitions - each * len(TOPICS))
        self.cluster.qute(f"topic create events --partitions {rest} {AGEING} --timeout 2m")
        self.cluster.qute("topic alter events --set retention_groups=audit")
        for name, setting in TOPICS.items():
            self.cluster.qute(f"topic create {name} --partitions {each} {AGEING}")
            if setting:
                self.cluster.qute(f"topic alter {name} --set {setting}")
        # A queue that has never had a job would expire.
        self.cluster.qute("produce empty", ["the only job"])
        self.cluster.qute("work empty --queue empty --end -- true")

    def add_users(self) -> None:
        self.cluster.add_user("gateway", "read group:kafka-gateways")
        self.cluster.add_user("shop", "all topic:*", "all group:*")
        (self.directory / "sqs.key").write_text(secrets.token_hex(32))

    def take_secrets(self, lost: "Installation") -> None:
        for name in "gateway.token", "shop.token", "sqs.key":
            shutil.copy(lost.directory / name, self.directory)

    def add_archive(self) -> None:
        self._agent_settings += ARCHIVE.format(url=archive_url())

    def add_mirror(self, standby: "Installation") -> None:
        standby.cluster.add_user("mirror")
        standby.cluster.qute("acl grant-agent mirror --mirror-destination")
        self._agent_settings += MIRROR.format(seed=standby.cluster.seeds[0], directory=standby.directory)

    def start_agent(self, number: int) -> None:
        (self.directory / "agent.toml").write_text(self._agent_settings)
        command = f"agent --config agent.toml --listen {self.cluster.hosts[number]}:{AGENT_PORT}"
        self.agents[number] = self.start_with_store("agent", command, "agent")

    def start_gateways(self) -> None:
        host = self.cluster.hosts[0]
        # The cluster's own has a broker's rights, and no metrics.
        self.cluster.gateways[0].stop()
        self.cluster.start_gateway(0, f"--http {host}:{KAFKA_HTTP_PORT} --no-auto-create", "gateway")
        self._gateway = Gateway(self.cluster, 0, f"--key-file sqs.key --http {host}:{SQS_HTTP_PORT}")
        self._keys = Keys(**self.cluster.json("sqs --key-file sqs.key --print-keys shop.token"))

    def create_sqs_queue(self) -> None:
        self.gateway.client(self._keys).create_queue(QueueName="pictures", Attributes={"VisibilityTimeout": "8"})

    def _start_as_shop(self, name: str, *command: str | Path) -> Process:
        variables = [*self._connection(), "QUTE_CLIENT_TOKEN_FILE=shop.token", "NO_COLOR=1"]
        return self.gateway.start_program(name, ["env", *variables, *command], self._keys)

    def start_application(self, role: str, deployment: str) -> Process:
        addresses = f"KAFKA={self.cluster.bootstrap}", f"SERVICE={self.cluster.hosts[0]}:{SERVICE_PORT}"
        load = f"TEST_QUTE_LOAD={os.environ.get('TEST_QUTE_LOAD', '1')}"
        return self._start_as_shop(role, *addresses, load, sys.executable, APPLICATION, role, deployment)

    def start_service(self, database: Postgres, takes_orders: bool) -> Process:
        url = f"DATABASE_URL=postgres://postgres@{database.host}:{POSTGRES_PORT}/postgres"
        listen = f"LISTEN={self.cluster.hosts[0]}:{SERVICE_PORT if takes_orders else 0}"
        service = self._start_as_shop("service", url, listen, os.environ["TEST_QUTE_SERVICE"])
        while_running(service, "the service listens", lambda: any("listening" in it for it in service.lines()))
        return service

    def start_workers(self, deployment: str) -> Process:
        workers = self.start_application("workers", deployment)
        while_running(workers, "the workers have handled a record", workers.lines)
        return workers

    def start_steady_programs(self, database: Postgres, deployment: str) -> None:
        self.programs["service steady"] = self.start_service(database, takes_orders=True)
        self.programs["writers steady"] = self.start_application("writers", deployment)
        self.programs["workers steady"] = self.start_workers(deployment)

    def start_broker(self, number: int) -> None:
        self.cluster.start_broker(number)
        broker, host = self.cluster.brokers[number], self.cluster.hosts[number]
        # This is timed, and the pauses of `until` grow to a second.
        deadline = time.monotonic() + LONG_DEADLINE_S
        while not is_ready(host):
            broker.assert_running()
            assert time.monotonic() < deadline, f"broker {number} does not get ready"
            time.sleep(0.1)

    def stop_programs(self, *roles: str) -> None:
        stopping = [self.programs.pop(it) for it in list(self.programs) if it.split()[0] in roles]
        for process in stopping:
            process.child.terminate()
        for process in stopping:
            process.finish()

    def until_tasks_have_caught_up(self, unix_s: float) -> None:
        """Waits until the archive, the backup and a mirror have everything from before that time."""

        def have_caught_up() -> bool:
            tasks = self.cluster.json("task list --timeout 2m")
            tasks = [it for it in tasks if it["kind"] in ("archive", "backup", "mirror")]
            return all(it["behind_ms"] is not None and it["now_ms"] - it["behind_ms"] > unix_s * 1000 for it in tasks)

        until("the archive and the mirror have caught up", have_caught_up)
