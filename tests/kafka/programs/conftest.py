"""Each test has a cluster of its own, with the module's SHAPE."""

import pytest

from clients import COMMANDS
from cluster import Cluster
from conftest import borrowed

from .commands import BUILT, java

COMMANDS["java"] = [*java("streams"), "WithJava"]
COMMANDS["franz-go"] = [BUILT / "franz"]


@pytest.fixture
def cluster(request, tmp_path):
    with Cluster(tmp_path, **getattr(request.module, "SHAPE", {})) as cluster, borrowed(cluster):
        yield cluster
