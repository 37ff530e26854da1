"""Record batches, as docs/FORMATS.md lays them out."""

import io
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import cramjam
from google_crc32c import value as crc32c

MAGIC = b"QRB\x01"
# The header behind the magic and the checksum.
HEADER = struct.Struct("<B3xIIIqqQIIQ")
BODY_START = 8 + HEADER.size
BODY_BYTES_MAX = 64 << 20


@dataclass(frozen=True)
class Record:
    key: bytes | None
    value: bytes | None
    timestamp_ms: int
    headers: tuple[tuple[str, bytes | None], ...] = ()

    def size(self) -> int:
        headers = sum(len(name.encode()) + len(value or b"") for name, value in self.headers)
        return len(self.key or b"") + len(self.value or b"") + headers


def encode(records: Sequence[Record], producer_id: int, sequence: int) -> bytes:
    """An uncompressed batch of at least one record, in epoch 0 of its producer."""
    base_ms = records[0].timestamp_ms
    body = b"".join(_encode_record(it, base_ms) for it in records)
    max_ms = max(it.timestamp_ms for it in records)
    largest = max(it.size() for it in records)
    header = HEADER.pack(0, len(records), len(body), len(body), base_ms, max_ms, producer_id, 0, largest, sequence)
    return MAGIC + struct.pack("<I", crc32c(header + body)) + header + body


def decode(batch: bytes) -> Iterator[Record]:
    if batch[:8] != MAGIC + struct.pack("<I", crc32c(batch[8:])):
        raise ValueError("the batch is corrupt, or has an unknown version")
    codec, count, _, length, base_ms, *_ = HEADER.unpack_from(batch, 8)
    body = io.BytesIO(_decompress(codec, batch[BODY_START:], length))
    for _ in range(count):
        record = io.BytesIO(body.read(_read_varint(body)))
        zigzag = _read_varint(record)
        key, value = _read_optional(record), _read_optional(record)
        headers = tuple(
            (record.read(_read_varint(record)).decode(), _read_optional(record)) for _ in range(_read_varint(record))
        )
        yield Record(key, value, base_ms + ((zigzag >> 1) ^ -(zigzag & 1)), headers)


def _decompress(codec: int, body: bytes, length: int) -> bytes:
    if codec == 0:
        return body
    if codec > 2 or length > BODY_BYTES_MAX:
        raise ValueError(f"a batch of codec {codec} with {length} bytes cannot be read")
    decompress = cramjam.lz4.decompress_block if codec == 1 else cramjam.zstd.decompress
    return bytes(decompress(body, output_len=length))


def _encode_record(record: Record, base_ms: int) -> bytes:
    delta = record.timestamp_ms - base_ms
    fields = [_varint((delta << 1) ^ (delta >> 63)), _optional(record.key), _optional(record.value)]
    fields.append(_varint(len(record.headers)))
    for name, value in record.headers:
        fields += [_varint(len(name.encode())), name.encode(), _optional(value)]
    joined = b"".join(fields)
    return _varint(len(joined)) + joined


def _optional(data: bytes | None) -> bytes:
    return b"\0" if data is None else _varint(len(data) + 1) + data


def _read_optional(source: io.BytesIO) -> bytes | None:
    length = _read_varint(source)
    return source.read(length - 1) if length else None


def _varint(number: int) -> bytes:
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*encoded, number])


def _read_varint(source: io.BytesIO) -> int:
    number = 0
    for shift in range(0, 64, 7):
        [byte] = source.read(1)
        number |= (byte & 0x7F) << shift
        if byte < 0x80:
            return number
    raise ValueError("a varint has more than 64 bits")
