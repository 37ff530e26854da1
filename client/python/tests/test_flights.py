"""The flights through three brokers, which are killed, restarted and relieved of partitions."""

from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import pytest

from cluster import DEADLINE_S, until
from flights import FLIGHTS, assert_same, contents


def leader(cluster, topic):
    """The number of the broker that leads the first partition."""
    partition = cluster.partitions(topic)[0]
    [address] = [it["address"] for it in partition["replicas"] if it["broker"] == partition["leader"]]
    return cluster.seeds.index(address)


def line(record):
    return f"{record.partition}\t{record.offset}\t{record.key.decode()}\t{record.text()}"


# With asyncio, each of the flights takes a run of the loop.
@pytest.mark.timeout(600)
@pytest.mark.short("blocking")
def test_flights_go_to_and_from_rust_through_the_kill_of_a_leader(api, replicated_cluster):
    cluster, half = replicated_cluster, len(FLIGHTS) // 2

    def enqueue(flights):
        for key, value in (it.split("\t", 1) for it in flights):
            client.enqueue("to-rust", value, key=key)

    with api.client(cluster.bootstrap) as client:
        for topic in "to-rust", "from-rust":
            client.create_topic(topic, partitions=3, replicas=3)
        victim = leader(cluster, "to-rust")
        cluster.qute(f"partition lead from-rust 0 --on b{victim}")
        cluster.write("from-rust", FLIGHTS[:half])
        with client.consumer("from-rust") as reader:
            read = list(map(line, islice(reader, half // 2)))
            enqueue(FLIGHTS[: half // 2])
            client.flush()
            enqueue(FLIGHTS[half // 2 : half])
            cluster.brokers[victim].kill()
            enqueue(FLIGHTS[half:])
            cluster.write("from-rust", FLIGHTS[half:])
            read += map(line, islice(reader, len(FLIGHTS) - len(read)))
    assert_same(contents(read), FLIGHTS)
    # Both languages give each flight the same partition and offset.
    assert_same(cluster.read("to-rust"), read)


@pytest.mark.release
def test_a_worker_does_each_job_once_through_a_move_a_restart_and_retention(api, replicated_cluster):
    cluster, sent, done = replicated_cluster, [], []
    cluster.qute("topic create jobs --partitions 1 --replicas 1 --config segment_bytes=64KiB")

    def write():
        flights = FLIGHTS[len(sent) :][: min(len(FLIGHTS) // 4, 5000)]
        sent.extend(it.ljust(500) for it in flights)
        cluster.write("jobs", sent[-len(flights) :])

    def until_done():
        until("all jobs are done", lambda: len(done) >= len(sent) or run.done())

    def handle(job):
        if job.offset % 100 == 0 and job.attempt == 1:
            raise OSError
        done.append(line(job))

    with api.client(cluster.bootstrap) as client, ThreadPoolExecutor() as pool:
        worker = client.consumer("jobs", queue="work", session_timeout=60)
        run = pool.submit(worker.run, api.handler(handle), concurrency=64)
        try:
            target = (leader(cluster, "jobs") + 1) % 3
            write()
            cluster.qute(f"partition move jobs 0 --to b{target}")
            write()
            for broker in cluster.brokers.values():
                broker.kill()
            for number in range(3):
                cluster.start_broker(number)
            cluster.until_ready()
            write()
            until_done()
            cluster.qute("topic alter jobs --set retention_bytes=64KiB")
            until("retention deletes", lambda: cluster.partitions("jobs")[0]["log_start_offset"])
            cluster.qute("topic alter jobs --set retention_bytes=-1")
            write()
            until_done()
        finally:
            worker.stop()
        assert run.result(DEADLINE_S).handled == len(sent)
    assert sorted(contents(done)) == sorted(sent)
    assert [it["committed"] for it in cluster.json("group lag work")] == [len(sent)]
