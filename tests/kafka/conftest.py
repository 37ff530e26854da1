"""Clusters, topics and clients. A test that takes `client` runs with each; pyproject.toml lists the marks."""

import itertools
from contextlib import contextmanager

import pytest

from clients import NAMES, Client
from cluster import Cluster

NUMBERS = itertools.count()


def pytest_generate_tests(metafunc):
    if "client" not in metafunc.fixturenames:
        return
    without, short = map(metafunc.definition.get_closest_marker, ["without", "short"])
    cases = [
        pytest.param(name, marks=[pytest.mark.release] if short and name not in short.args else [])
        for name in NAMES
        if not (without and name in without.args)
    ]
    metafunc.parametrize("client", cases, indirect=True)


@contextmanager
def borrowed(cluster):
    """Ends the clients of one test, and prints the logs, which pytest shows after a failure."""
    first = len(cluster.processes)
    yield cluster
    servers = [*cluster.brokers.values(), *cluster.gateways.values()]
    others = [it for it in cluster.processes[first:] if it not in servers]
    for process in others:
        process.kill()
    for process in [*cluster.gateways.values(), *others]:
        log = process.log()
        if log and not process.name.endswith("qute"):
            print(f"== {process.name}\n{log[-1500:]}")
        assert "panicked" not in log


@pytest.fixture(scope="session")
def plain_cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("plain")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def tls_cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("tls"), tls=True) as cluster:
        yield cluster


@pytest.fixture
def replicated_cluster(tmp_path):
    with Cluster(tmp_path, brokers=3, gateways=3) as cluster:
        yield cluster


@pytest.fixture
def cluster(request):
    """The cluster that the module names in CLUSTER, or one broker with one gateway."""
    with borrowed(request.getfixturevalue(getattr(request.module, "CLUSTER", "plain_cluster"))) as cluster:
        yield cluster


@pytest.fixture
def client(request, cluster):
    return Client(request.param, cluster)


@pytest.fixture
def name():
    return f"flights{next(NUMBERS)}"


@pytest.fixture
def topic(cluster, name):
    cluster.qute(f"topic create {name} --partitions 6")
    return name
