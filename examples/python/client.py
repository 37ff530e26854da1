"""A small client that follows leaders and writes idempotently: see docs/PROTOCOL.md."""

import random
import secrets
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TypeVar

import grpc
import mmh3
from qute.v1 import cluster_pb2, cluster_pb2_grpc, common_pb2, log_pb2, log_pb2_grpc

import record_batch
from record_batch import Record

T = TypeVar("T")

CALL_SECONDS = 5
CREDIT_BYTES = 4 << 20
# A batch is closed once its records have so many bytes.
BATCH_BYTES = 256 << 10
RETRIABLE_STATUSES = {
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.CANCELLED,
    grpc.StatusCode.INTERNAL,
    grpc.StatusCode.UNKNOWN,
}
RETRIABLE_CODES = {
    common_pb2.ERROR_CODE_NOT_LEADER,
    common_pb2.ERROR_CODE_NOT_READY,
    common_pb2.ERROR_CODE_OUTCOME_UNKNOWN,
    common_pb2.ERROR_CODE_INTERNAL,
    common_pb2.ERROR_CODE_OVERLOADED,
    common_pb2.ERROR_CODE_STORAGE_FULL,
    common_pb2.ERROR_CODE_REPLICA_DAMAGED,
    common_pb2.ERROR_CODE_UNKNOWN_PARTITION,
}


class QuteError(Exception):
    """A final refusal, or no success before the deadline."""


class _Retriable(Exception):
    pass


class Client:
    """It encrypts if `ca` has the CAs' certificates in PEM. `timeout` bounds the retries of each batch, in seconds."""

    def __init__(
        self, bootstrap: Sequence[str], ca: bytes | None = None, token: str | None = None, timeout: float = 120
    ) -> None:
        if token and not ca:
            raise ValueError("a token is sent over encrypted connections only")
        self._bootstrap, self._ca, self._timeout = list(bootstrap), ca, timeout
        self._headers = (("authorization", f"Bearer {token}"),) if token else ()
        self._channels: dict[str, grpc.Channel] = {}
        self._addresses: dict[int, str] = {}
        self._topics: dict[str, cluster_pb2.TopicInfo] = {}
        # The producer id and the next sequence, by topic id and partition.
        self._producers: dict[tuple[bytes, int], tuple[int, int]] = {}

    def produce(self, topic: str, records: Sequence[Record]) -> None:
        """Returns once all records are stored. After a `QuteError`, some of them may be."""
        info = self._retry(topic, partial(self._topic, topic))
        by_partition: dict[int, list[Record]] = defaultdict(list)
        for record in records:
            by_partition[_partition_of(info, record.key)].append(record)
        for partition, waiting in by_partition.items():
            for chunk in _chunks(waiting):
                # It is put back only after a success, so that a batch with an unknown outcome shares no sequence.
                producer, sequence = self._producers.pop((info.topic_id, partition), _new_producer())
                batch = record_batch.encode(chunk, producer, sequence)
                request = log_pb2.ProduceRequest(topic_id=info.topic_id, partition=partition, batch=batch)
                self._retry(topic, partial(self._send, topic, request))
                self._producers[info.topic_id, partition] = (producer, sequence + len(chunk))

    def partitions(self, topic: str) -> int:
        return len(self._retry(topic, partial(self._topic, topic)).partitions)

    def read(self, topic: str, partition: int) -> Iterator[tuple[int, Record]]:
        """The offsets and records of a partition, from its start to its present end."""
        topic_id = self._retry(topic, partial(self._topic, topic)).topic_id
        query = log_pb2.OffsetQuery(topic_id=topic_id, partition=partition, start=True)
        bounds = self._retry(topic, partial(self._bounds, topic, query))
        wanted = log_pb2.Subscribe(topic_id=topic_id, partition=partition, offset=bounds.log_start_offset)
        while wanted.offset < bounds.high_watermark:
            for fetched in self._retry(topic, partial(self._fetch, topic, wanted)):
                for offset, record in enumerate(record_batch.decode(fetched.batch), fetched.base_offset):
                    # The first batch can begin below the offset.
                    if wanted.offset <= offset < bounds.high_watermark:
                        wanted.offset = offset + 1
                        yield offset, record

    def _send(self, topic: str, request: log_pb2.ProduceRequest) -> None:
        leader = self._leader(topic, request.partition)
        for answer in leader.Produce(iter([request]), timeout=CALL_SECONDS, metadata=self._headers):
            if answer.error.code != common_pb2.ERROR_CODE_DUPLICATE_SEQUENCE and answer.HasField("error"):
                raise _exception(answer.error)
            return
        raise _Retriable("the stream has ended without an answer")

    def _bounds(self, topic: str, query: log_pb2.OffsetQuery) -> common_pb2.OffsetBounds:
        leader, request = self._leader(topic, query.partition), log_pb2.ListOffsetsRequest(queries=[query])
        [answer] = leader.ListOffsets(request, timeout=CALL_SECONDS, metadata=self._headers).answers
        if answer.HasField("error"):
            raise _exception(answer.error)
        return answer.bounds

    def _fetch(self, topic: str, wanted: log_pb2.Subscribe) -> list[log_pb2.FetchedBatch]:
        leader = self._leader(topic, wanted.partition)
        credit = log_pb2.Credit(bytes=CREDIT_BYTES)
        requests = [log_pb2.FetchRequest(credit=credit), log_pb2.FetchRequest(subscribe=wanted)]
        batches: list[log_pb2.FetchedBatch] = []
        for answer in leader.Fetch(iter(requests), timeout=CALL_SECONDS, metadata=self._headers):
            if answer.HasField("error"):
                raise _exception(answer.error)
            batches += answer.batches.batches
        if not batches:
            raise _Retriable("the stream has ended without a batch")
        return batches

    def _retry(self, topic: str, attempt: Callable[[], T]) -> T:
        deadline, pause = time.monotonic() + self._timeout, 0.02
        while True:
            try:
                return attempt()
            except _Retriable as error:
                cause = str(error)
            except grpc.RpcError as error:
                cause = str(error.details())
                if error.code() not in RETRIABLE_STATUSES:
                    raise QuteError(cause) from error
            if time.monotonic() > deadline:
                raise QuteError(f"no success within {self._timeout} s; the last failure: {cause}")
            self._topics.pop(topic, None)
            time.sleep(random.uniform(0, pause))
            pause = min(2 * pause, 0.5)

    def _topic(self, name: str) -> cluster_pb2.TopicInfo:
        if name not in self._topics:
            # At random, because a broker that is cut off has old metadata.
            address = random.choice([*self._bootstrap, *self._addresses.values()])
            broker = cluster_pb2_grpc.ClusterStub(self._channel(address))
            request = cluster_pb2.MetadataRequest(topics=[name])
            answer = broker.Metadata(request, timeout=CALL_SECONDS, metadata=self._headers)
            self._addresses.update((it.broker_id, it.address) for it in answer.brokers)
            if not answer.topics and not answer.HasField("error"):
                # Only the controller knows that a topic does not exist.
                request.authoritative = True
                controller = cluster_pb2_grpc.ClusterStub(self._channel_of(answer.controller.broker_id))
                answer = controller.Metadata(request, timeout=CALL_SECONDS, metadata=self._headers)
            if answer.HasField("error"):
                raise _exception(answer.error)
            if not answer.topics:
                raise QuteError(next(iter(answer.denial_reasons), f"topic {name!r} does not exist"))
            self._topics[name] = answer.topics[0]
        return self._topics[name]

    def _leader(self, topic: str, partition: int) -> log_pb2_grpc.LogStub:
        partitions = self._topic(topic).partitions
        return log_pb2_grpc.LogStub(
            self._channel_of(partitions[partition].leader if partition < len(partitions) else 0)
        )

    def _channel_of(self, leader: int) -> grpc.Channel:
        if leader not in self._addresses:
            raise _Retriable("no leader is known")
        return self._channel(self._addresses[leader])

    def _channel(self, address: str) -> grpc.Channel:
        if address not in self._channels:
            options = [("grpc.max_receive_message_length", 8 << 20), ("grpc.max_reconnect_backoff_ms", 1000)]
            if self._ca:
                self._channels[address] = grpc.secure_channel(address, grpc.ssl_channel_credentials(self._ca), options)
            else:
                self._channels[address] = grpc.insecure_channel(address, options)
        return self._channels[address]


def _partition_of(topic: cluster_pb2.TopicInfo, key: bytes | None) -> int:
    if key is None:
        return random.randrange(len(topic.partitions))
    if topic.config.get("partitioner", "auto") not in ("auto", "ranges"):
        raise ValueError(f"this client lacks the partitioner {topic.config['partitioner']} of {topic.name}")
    key_hash = mmh3.hash(key, seed=0, signed=False)
    return max((it.first_key_hash, it.partition) for it in topic.partitions if it.first_key_hash <= key_hash)[1]


def _new_producer() -> tuple[int, int]:
    return 1 + secrets.randbelow((1 << 64) - 1), 0


def _chunks(records: Sequence[Record]) -> Iterator[Sequence[Record]]:
    start, size = 0, 0
    for end, record in enumerate(records, 1):
        # With room for the lengths in front of its fields.
        size += record.size() + 8 * (3 + len(record.headers))
        if size >= BATCH_BYTES or end == len(records):
            yield records[start:end]
            start, size = end, 0


def _exception(error: common_pb2.Error) -> Exception:
    may_appear = error.code == common_pb2.ERROR_CODE_UNKNOWN_TOPIC and not error.authoritative
    return (_Retriable if error.code in RETRIABLE_CODES or may_appear else QuteError)(error.message)
