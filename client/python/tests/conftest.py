"""Real brokers, topics and clients. A test that takes `api` runs twice: blocking, and with asyncio."""

import itertools
import os
import socket
from contextlib import closing

import pytest

import qute_client
from apis import Asyncio, Blocking
from cluster import IS_FULL, Cluster

NUMBERS = itertools.count()


def pytest_collection_modifyitems(config, items):
    def is_long(test):
        short = test.get_closest_marker("short")
        return test.get_closest_marker("release") or (short and short.args[0] not in test.callspec.id)

    if not IS_FULL:
        config.hook.pytest_deselected(items=[it for it in items if is_long(it)])
        items[:] = [it for it in items if not is_long(it)]


def brokers(directory, count=1, tls=False):
    """A cluster without gateways, whose `bootstrap` names the brokers."""
    with Cluster(directory, brokers=count, gateways=0, tls=tls) as cluster:
        cluster.bootstrap = ("qutes://" if tls else "") + ",".join(cluster.seeds)
        yield cluster
    for process in cluster.processes:
        assert "panicked" not in process.log()


@pytest.fixture(scope="session")
def nowhere():
    """An address that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


@pytest.fixture(scope="session", autouse=True)
def environment(nowhere):
    """Neither the caller's variables nor the default address may lead to somebody's cluster."""
    with pytest.MonkeyPatch.context() as patch:
        for name in [it for it in os.environ if it.startswith("QUTE_")]:
            patch.delenv(name)
        patch.setenv("QUTE_BOOTSTRAP", nowhere)
        yield


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    """One broker, which all tests share."""
    yield from brokers(tmp_path_factory.mktemp("shared"))


@pytest.fixture
def own_cluster(tmp_path_factory):
    """One broker, which the test may freeze or kill."""
    yield from brokers(tmp_path_factory.mktemp("own"))


@pytest.fixture
def replicated_cluster(tmp_path_factory):
    yield from brokers(tmp_path_factory.mktemp("replicated"), count=3)


@pytest.fixture(scope="module")
def tls_cluster(tmp_path_factory):
    yield from brokers(tmp_path_factory.mktemp("tls"), tls=True)


@pytest.fixture
def client(cluster):
    """A blocking client of the shared broker."""
    with qute_client.Client(cluster.bootstrap) as client:
        yield client


@pytest.fixture(params=[Blocking, Asyncio], ids=["blocking", "asyncio"])
def api(request):
    with closing(request.param()) as api:
        yield api


@pytest.fixture
def qute(api, cluster):
    """A client of the shared broker, of each API in turn."""
    with api.client(cluster.bootstrap) as client:
        yield client


@pytest.fixture
def name():
    """An unused name for a topic, a group or a queue."""
    return f"jobs{next(NUMBERS)}"


@pytest.fixture
def topic(client, name):
    """An empty topic with one partition."""
    return client.create_topic(name, partitions=1).name


@pytest.fixture
def dead_letters(client, name):
    """Another such topic."""
    return client.create_topic(f"{name}-dead", partitions=1).name
