//! Kafka's record format 2. The codec of `kafka-protocol` cannot repeat header names, and hides the bounds of batches.

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf as _, BufMut as _, Bytes};

const MAGIC: u8 = 2;
/// The leader epoch, the magic byte and the checksum.
const UNCHECKED_BYTES: usize = 9;
const CODEC_MASK: i16 = 7;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    pub offset: i64,
    pub timestamp: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<(String, Option<Bytes>)>,
}

impl Record {
    /// A record without a key, with the present time.
    pub fn new(value: impl AsRef<[u8]>) -> Self {
        Self {
            timestamp: qute_env::time::unix_ms().cast_signed(),
            value: Some(Bytes::copy_from_slice(value.as_ref())),
            ..Self::default()
        }
    }

    pub fn tombstone(key: impl AsRef<[u8]>) -> Self {
        Self {
            value: None,
            ..Self::new("").key(key)
        }
    }

    #[must_use]
    pub fn key(mut self, key: impl AsRef<[u8]>) -> Self {
        self.key = Some(Bytes::copy_from_slice(key.as_ref()));
        self
    }

    /// The value as text; empty if there is none.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(self.value.as_deref().unwrap_or_default()).into_owned()
    }

    fn encode(&self, batch: &Batch) -> Vec<u8> {
        let mut out = vec![0];
        put_varint(&mut out, self.timestamp - batch.base_timestamp);
        put_varint(&mut out, self.offset - batch.base_offset);
        put_field(&mut out, self.key.as_deref());
        put_field(&mut out, self.value.as_deref());
        put_varint(&mut out, count(self.headers.len()).into());
        for (name, value) in &self.headers {
            put_field(&mut out, Some(name.as_bytes()));
            put_field(&mut out, value.as_deref());
        }
        out
    }

    fn decode(bytes: &mut Bytes, batch: &Batch) -> Result<Self> {
        ensure!(bytes.try_get_u8()? == 0, "a record has attributes");
        let mut record = Self {
            timestamp: batch.base_timestamp + varint(bytes)?,
            offset: batch.base_offset + varint(bytes)?,
            key: field(bytes)?,
            value: field(bytes)?,
            headers: Vec::new(),
        };
        for _ in 0..varint(bytes)? {
            let name = field(bytes)?.context("a header has no name")?;
            record
                .headers
                .push((String::from_utf8(name.into())?, field(bytes)?));
        }
        ensure!(bytes.is_empty(), "bytes follow a record");
        Ok(record)
    }
}

/// The fields are written as they are, so a test can make them wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    pub base_offset: i64,
    pub leader_epoch: i32,
    pub attributes: i16,
    pub last_offset_delta: i32,
    pub base_timestamp: i64,
    pub max_timestamp: i64,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub base_sequence: i32,
    pub records: Vec<Record>,
}

impl Batch {
    /// A batch of a producer that is not idempotent. It numbers the records from 0.
    pub fn new(records: impl IntoIterator<Item = Record>) -> Self {
        let records = Vec::from_iter(
            (0..)
                .zip(records)
                .map(|(offset, it)| Record { offset, ..it }),
        );
        Self {
            base_offset: 0,
            leader_epoch: -1,
            attributes: 0,
            last_offset_delta: count(records.len()) - 1,
            base_timestamp: records.first().map_or(-1, |it| it.timestamp),
            max_timestamp: records.iter().map(|it| it.timestamp).max().unwrap_or(-1),
            producer_id: -1,
            producer_epoch: -1,
            base_sequence: -1,
            records,
        }
    }

    /// A batch of these values, without keys.
    pub fn of(values: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        Self::new(values.into_iter().map(Record::new))
    }

    #[must_use]
    pub fn stamped(self, producer_id: i64, producer_epoch: i16, base_sequence: i32) -> Self {
        Self {
            producer_id,
            producer_epoch,
            base_sequence,
            ..self
        }
    }

    /// Where a reader goes on.
    #[must_use]
    pub fn next_offset(&self) -> i64 {
        self.base_offset + i64::from(self.last_offset_delta) + 1
    }

    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.encode_with(0, |records| records)
    }

    /// `compress` gets the bytes of the records. The codecs from 1 are gzip, snappy, lz4 and zstd.
    pub fn encode_with(&self, codec: i16, compress: impl FnOnce(Vec<u8>) -> Vec<u8>) -> Bytes {
        let mut records = Vec::new();
        for record in &self.records {
            put_field(&mut records, Some(&record.encode(self)));
        }
        let mut checked = Vec::new();
        checked.put_i16(self.attributes | codec);
        checked.put_i32(self.last_offset_delta);
        checked.put_i64(self.base_timestamp);
        checked.put_i64(self.max_timestamp);
        checked.put_i64(self.producer_id);
        checked.put_i16(self.producer_epoch);
        checked.put_i32(self.base_sequence);
        checked.put_i32(count(self.records.len()));
        checked.put_slice(&compress(records));
        let mut out = Vec::new();
        out.put_i64(self.base_offset);
        out.put_i32(count(UNCHECKED_BYTES + checked.len()));
        out.put_i32(self.leader_epoch);
        out.put_u8(MAGIC);
        out.put_u32(crc32c::crc32c(&checked));
        out.put_slice(&checked);
        out.into()
    }

    /// The `records` of a fetched partition. They must not be null, compressed or cut off.
    pub fn decode_all(records: &Option<Bytes>) -> Result<Vec<Self>> {
        let mut bytes = records.clone().context("the records are null")?;
        let mut batches = Vec::new();
        while !bytes.is_empty() {
            let (base_offset, length) = (bytes.try_get_i64()?, bytes.try_get_i32()?);
            batches.push(Self::decode(
                base_offset,
                &mut take(&mut bytes, length.into())?,
            )?);
        }
        Ok(batches)
    }

    fn decode(base_offset: i64, bytes: &mut Bytes) -> Result<Self> {
        let leader_epoch = bytes.try_get_i32()?;
        ensure!(bytes.try_get_u8()? == MAGIC, "a batch has another format");
        ensure!(
            bytes.try_get_u32()? == crc32c::crc32c(bytes),
            "a batch has a wrong checksum"
        );
        let mut batch = Self {
            base_offset,
            leader_epoch,
            attributes: bytes.try_get_i16()?,
            last_offset_delta: bytes.try_get_i32()?,
            base_timestamp: bytes.try_get_i64()?,
            max_timestamp: bytes.try_get_i64()?,
            producer_id: bytes.try_get_i64()?,
            producer_epoch: bytes.try_get_i16()?,
            base_sequence: bytes.try_get_i32()?,
            records: Vec::new(),
        };
        ensure!(batch.attributes & CODEC_MASK == 0, "a batch is compressed");
        let mut free = base_offset..batch.next_offset();
        for _ in 0..bytes.try_get_i32()? {
            let record = Record::decode(&mut field(bytes)?.context("a record is null")?, &batch)?;
            ensure!(
                free.contains(&record.offset),
                "offset {} is not in {free:?}",
                record.offset
            );
            free.start = record.offset + 1;
            batch.records.push(record);
        }
        ensure!(bytes.is_empty(), "bytes follow the records of a batch");
        Ok(batch)
    }
}

#[expect(
    clippy::expect_used,
    reason = "only a test's own input can be that large"
)]
fn count(length: usize) -> i32 {
    length.try_into().expect("a batch is smaller than 2 GiB")
}

fn put_varint(out: &mut Vec<u8>, value: i64) {
    let mut zigzag = ((value << 1) ^ (value >> 63)).cast_unsigned();
    while zigzag >= 0x80 {
        out.push(zigzag.to_le_bytes()[0] | 0x80);
        zigzag >>= 7;
    }
    out.push(zigzag.to_le_bytes()[0]);
}

fn put_field(out: &mut Vec<u8>, field: Option<&[u8]>) {
    put_varint(out, field.map_or(-1, |it| count(it.len()).into()));
    out.put_slice(field.unwrap_or_default());
}

fn varint(bytes: &mut Bytes) -> Result<i64> {
    let mut zigzag = 0_u64;
    for group in 0..10 {
        let byte = bytes.try_get_u8()?;
        zigzag |= u64::from(byte & 0x7f) << (7 * group);
        if byte < 0x80 {
            return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
        }
    }
    bail!("a varint does not end")
}

fn field(bytes: &mut Bytes) -> Result<Option<Bytes>> {
    match varint(bytes)? {
        -1 => Ok(None),
        length => take(bytes, length).map(Some),
    }
}

fn take(bytes: &mut Bytes, length: i64) -> Result<Bytes> {
    let length = usize::try_from(length)?;
    ensure!(length <= bytes.len(), "a batch is cut off");
    Ok(bytes.split_to(length))
}
