"""Django under gunicorn sends good and bad jobs, while the database, the workers and a leader restart."""

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

import qute_client
from cluster import IS_FULL, until

BROKERS = 3
JOBS = 10_000 if IS_FULL else 600
BAD_EVERY = 500 if IS_FULL else 75
CAUSES = {
    "hang": "took longer than",
    "crash": "SIGKILL",
    "fail": "ValueError: no such street",
    "refuse": "GiveUp: no such item",
}
# The back-off of ten attempts outlasts an outage of the database.
WORKER = "django-admin qute_worker --processes 3 --dead-letters tasks-dead --attempts-max 10 --attempt-timeout 3"


def kind_of(number):
    if number % BAD_EVERY == 0:
        return list(CAUSES)[number // BAD_EVERY % len(CAUSES)]
    return "stumble" if number % 50 == 1 else "ship"


class Drill:
    def __init__(self, site, database, client):
        self.site, self.cluster, self.database, self.client = site, site.cluster, database, client
        self.workers = [site.start(WORKER) for _ in range(2)]

    def until(self, what, condition):
        """No job and no outage may end a worker."""
        until(what, lambda: any(it.assert_running() for it in self.workers) or condition(), 300)

    def order(self, number):
        """Repeats a failed request, as a customer would."""
        until(f"order {number} is accepted", lambda: self.site.post(f"/{kind_of(number)}/{number}") == 200)

    def shipped(self):
        return Counter(map(int, self.database.sql("select number from depot_shipment")))

    def under_load(self, numbers, fault):
        """Causes the fault while the workers have a backlog, and further orders arrive."""
        half = len(numbers) // 2
        with ThreadPoolExecutor(4) as customers:
            self.client.pause_queue("tasks")
            list(customers.map(self.order, numbers[:half]))
            self.client.resume_queue("tasks")
            orders = customers.map(self.order, numbers[half:])
            self.until("the workers have begun", lambda: max(self.shipped()) >= numbers[0])
            fault()
            list(orders)

    def restart_database(self):
        self.database.stop()
        self.database.start()

    def stop_worker(self):
        self.workers.pop(0).stop()
        self.workers.append(self.site.start(WORKER))

    def kill_worker(self):
        self.workers.pop(0).kill()
        self.workers.append(self.site.start(WORKER))

    def kill_leader(self):
        def leader():
            return self.client.describe_topic("tasks.default").partitions[0].leader

        self.until("the partition has a leader", lambda: leader() is not None)
        first = leader()
        replicas = self.cluster.partitions("tasks.default")[0]["replicas"]
        (address,) = (it["address"] for it in replicas if int(it["broker"]) == first)
        number = self.cluster.seeds.index(address)
        self.cluster.brokers[number].kill()
        self.until("another broker leads", lambda: leader() not in (first, None))
        self.cluster.start_broker(number)

    def is_finished(self):
        status = self.client.queue_status("tasks")
        assert not status.parked
        return not (status.ready or status.running or status.retrying or status.scheduled or status.offline)


@pytest.mark.timeout(1200)
def test_good_jobs_have_their_rows_and_only_bad_ones_are_dead_letters(depot, database, cluster):
    began = time.monotonic()
    depot.serve("gunicorn --preload --workers 2 --bind {host}:{port} django.core.wsgi:get_wsgi_application()")
    with qute_client.Client(cluster.seeds) as client:
        drill = Drill(depot, database, client)
        drill.order(1)
        drill.until("the first job is done", drill.shipped)
        faults = [drill.restart_database, drill.kill_worker, drill.kill_leader, drill.stop_worker]
        numbers, size = range(2, JOBS + 1), JOBS // len(faults)
        for index, fault in enumerate(faults):
            drill.under_load(numbers[index * size : (index + 1) * size], fault)
        drill.until("the queue is empty", drill.is_finished)
        for worker in drill.workers:
            worker.stop()
        letters = [(it.json()["args"][0], it.dead_letter.error) for it in client.consumer("tasks-dead", until="end")]

    everything, shipped = set(range(1, JOBS + 1)), drill.shipped()
    bad = {it for it in everything if kind_of(it) in CAUSES}
    assert [(number, cause) for number, cause in letters if number not in bad] == []
    assert set(shipped) == everything - bad
    assert {number for number, _ in letters} == bad
    assert [(number, cause) for number, cause in letters if CAUSES[kind_of(number)] not in cause] == []
    print(f"{JOBS} jobs in {time.monotonic() - began:.0f} s: {len(shipped)} with their rows,")
    print(f"{shipped.total() - len(shipped)} repeats, dead letters: {dict(Counter(kind_of(it) for it, _ in letters))}")
