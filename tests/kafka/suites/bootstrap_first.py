"""A pytest plugin: each consumer of kafka-python bootstraps before it subscribes, as docs/KAFKA-REFERENCE.md advises.

The client takes the answer to its bootstrap for the metadata of the topics that it has subscribed to meanwhile. It then
asks no broker for them, and its test reads nothing.
"""

from typing import Any

from kafka import KafkaConsumer

create = KafkaConsumer.__init__


def create_and_bootstrap(consumer: KafkaConsumer, *topics: str, **configs: Any) -> None:
    create(consumer, **configs)
    consumer.bootstrap(timeout_ms=30_000)
    if topics:
        consumer.subscribe(topics)


KafkaConsumer.__init__ = create_and_bootstrap
