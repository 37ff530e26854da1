"""Stands in for `test.service`, which kafka-python's fixtures import and its source package lacks."""


class ExternalService:
    """The gateway, which the fixtures neither start nor stop."""

    def __init__(self, host, port):
        self.address = host, port


class SpawnedService:
    def __init__(self, *_arguments):
        raise RuntimeError("this test starts Kafka's own servers")
