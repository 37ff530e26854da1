"""The fixture `qute_cluster`. pytest finds this module by the package's entry point."""

from collections.abc import Iterator

import pytest

from .testing import Cluster


@pytest.fixture
def qute_cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """An empty Qute cluster in memory. Every client without an explicit bootstrap uses it, whenever it was made."""
    with Cluster() as cluster:
        # Neither a subprocess nor a program that reads the variable itself may reach the real cluster.
        monkeypatch.setenv("QUTE_BOOTSTRAP", cluster.bootstrap)
        monkeypatch.delenv("QUTE_CLIENT_TOKEN_FILE", raising=False)
        cluster._native.set_default(True)
        try:
            yield cluster
        finally:
            cluster._native.set_default(False)
