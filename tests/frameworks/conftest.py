import os
from contextlib import closing

import django
import pytest
from django.core.management import call_command
from django.db import connections

from cluster import Cluster
from deployment import DEPOT, Deployment
from postgres import POSTGRES_PORT, postgres


def pytest_configure():
    """Sets Django up before tasks are imported. No variable of the caller may lead to a real cluster or database."""
    for name in [it for it in os.environ if it.startswith(("QUTE_", "PG", "DEPOT_"))]:
        del os.environ[name]
    os.environ.update(
        DJANGO_SETTINGS_MODULE=DEPOT["DJANGO_SETTINGS_MODULE"], PGHOST="/nonexistent", PGPORT=str(POSTGRES_PORT)
    )
    django.setup()


@pytest.fixture(scope="session")
def server(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("database"), gateways=0) as cluster, postgres(cluster) as server:
        connections.settings["default"]["HOST"] = server.host
        yield server


@pytest.fixture
def database(server):
    """The shared PostgreSQL with empty tables for `depot`. The ORM of this process uses it too."""
    server.sql("drop schema public cascade; create schema public")
    call_command("migrate", run_syncdb=True, verbosity=0)
    connections.close_all()
    yield server
    connections.close_all()


@pytest.fixture
def cluster(request, tmp_path):
    with Cluster(tmp_path, brokers=getattr(request.module, "BROKERS", 1), gateways=0) as cluster:
        yield cluster


@pytest.fixture
def site(cluster, database):
    with closing(Deployment(cluster, database)) as site:
        yield site


@pytest.fixture
def depot(site, cluster):
    """A deployment of the project `depot`, whose settings alone name the brokers."""
    site.variables |= DEPOT | {"DEPOT_BROKERS": site.variables["QUTE_BOOTSTRAP"], "QUTE_BOOTSTRAP": f"{site.host}:1"}
    cluster.qute("topic create tasks.default --partitions 3 --config retention_groups=tasks")
    cluster.qute("topic create tasks.urgent --partitions 1 --config retention_groups=tasks")
    cluster.qute("topic create tasks-dead --partitions 1")
    return site
