//! One record: borrowed on its way in, sharing the batch's memory on its way out.

use bytes::{Bytes, BytesMut};

use super::{
    BatchError, DEAD_LETTER_BYTES_MAX, DEAD_LETTER_PREFIX, RECORD_BYTES_MAX, RECORD_HEADERS_MAX,
    StoredRecord, varint,
};

/// A record header. The value may be absent, which is not the same as empty.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RecordHeader {
    /// Its name: UTF-8, may be empty, may repeat.
    pub name: String,
    /// Its value.
    pub value: Option<Bytes>,
}

impl RecordHeader {
    fn size_bytes(&self) -> usize {
        self.name.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// A record to be put into a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordRef<'a> {
    /// Unix milliseconds.
    pub timestamp_ms: i64,
    /// The key; absent and empty differ.
    pub key: Option<&'a [u8]>,
    /// The value; absent and empty differ.
    pub value: Option<&'a [u8]>,
    /// Headers, in order.
    pub headers: &'a [RecordHeader],
}

/// A record taken out of a batch; key and value share the batch's memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Its number in the batch, from 0: base offset + this = its offset.
    pub offset_delta: u32,
    /// Unix milliseconds.
    pub timestamp_ms: i64,
    /// The key; absent and empty differ.
    pub key: Option<Bytes>,
    /// The value; absent and empty differ.
    pub value: Option<Bytes>,
    /// Headers, in order.
    pub headers: Vec<RecordHeader>,
}

impl RecordRef<'_> {
    /// Bytes of key, value and headers: what [`RECORD_BYTES_MAX`] bounds.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        let headers: usize = self.headers.iter().map(RecordHeader::size_bytes).sum();
        self.key.map_or(0, <[u8]>::len) + self.value.map_or(0, <[u8]>::len) + headers
    }

    /// What a topic's `record_bytes_max` bounds. The headers of a dead letter are left out, so that a record fits as a dead
    /// letter wherever it fits itself.
    #[doc(hidden)]
    #[must_use]
    pub fn counted_bytes(&self) -> usize {
        let added = self
            .headers
            .iter()
            .filter(|it| it.name.starts_with(DEAD_LETTER_PREFIX));
        self.size_bytes() - DEAD_LETTER_BYTES_MAX.min(added.map(RecordHeader::size_bytes).sum())
    }

    /// Checks the record limits.
    ///
    /// # Errors
    /// [`BatchError::RecordTooLarge`], [`BatchError::TooManyHeaders`].
    pub fn check(&self) -> Result<(), BatchError> {
        if self.headers.len() > RECORD_HEADERS_MAX {
            return Err(BatchError::TooManyHeaders {
                count: self.headers.len(),
                max: RECORD_HEADERS_MAX,
            });
        }
        let size = self.size_bytes();
        if size > RECORD_BYTES_MAX {
            return Err(BatchError::RecordTooLarge {
                size,
                max: RECORD_BYTES_MAX,
            });
        }
        Ok(())
    }

    /// Bytes of the encoded record behind its length prefix.
    pub(super) fn content_bytes(&self, base_timestamp_ms: i64) -> usize {
        let headers: usize = self
            .headers
            .iter()
            .map(|header| {
                varint::len(to_u64(header.name.len()))
                    + header.name.len()
                    + optional_bytes(header.value.as_deref())
            })
            .sum();
        varint::len(delta(self.timestamp_ms, base_timestamp_ms))
            + optional_bytes(self.key)
            + optional_bytes(self.value)
            + varint::len(to_u64(self.headers.len()))
            + headers
    }

    /// Appends the encoded record: length of the rest, timestamp delta, key, value, headers.
    pub(super) fn encode(&self, base_timestamp_ms: i64, content_bytes: usize, out: &mut BytesMut) {
        varint::put(out, to_u64(content_bytes));
        varint::put(out, delta(self.timestamp_ms, base_timestamp_ms));
        put_optional(out, self.key);
        put_optional(out, self.value);
        varint::put(out, to_u64(self.headers.len()));
        for header in self.headers {
            varint::put(out, to_u64(header.name.len()));
            out.extend_from_slice(header.name.as_bytes());
            put_optional(out, header.value.as_deref());
        }
    }
}

impl Record {
    /// Slices of `body`, in which the record is, become key, value and header values.
    #[inline]
    pub(super) fn sharing(body: &Bytes, stored: StoredRecord<'_>) -> Self {
        // An empty slice takes no share of the body.
        let share = |slice| body.slice_ref(slice);
        let mut headers = Vec::with_capacity(stored.headers.len());
        for (name, value) in stored.headers {
            headers.push(RecordHeader {
                name: name.to_owned(),
                value: value.map(share),
            });
        }
        Self {
            offset_delta: stored.offset_delta,
            timestamp_ms: stored.timestamp_ms,
            key: stored.key.map(share),
            value: stored.value.map(share),
            headers,
        }
    }

    /// The same record, borrowed.
    #[must_use]
    pub fn as_ref(&self) -> RecordRef<'_> {
        RecordRef {
            timestamp_ms: self.timestamp_ms,
            key: self.key.as_deref(),
            value: self.value.as_deref(),
            headers: &self.headers,
        }
    }
}

impl StoredRecord<'_> {
    /// Appends the encoded record to a body with this base timestamp.
    pub(super) fn encode(&self, base_timestamp_ms: i64, out: &mut BytesMut) {
        let delta = delta(self.timestamp_ms, base_timestamp_ms);
        varint::put(out, to_u64(varint::len(delta) + self.fields.len()));
        varint::put(out, delta);
        out.extend_from_slice(self.fields);
    }
}

/// Timestamps wrap around, so any pair of them survives the round trip.
fn delta(timestamp_ms: i64, base_ms: i64) -> u64 {
    varint::zigzag(timestamp_ms.wrapping_sub(base_ms))
}

fn to_u64(value: usize) -> u64 {
    u64::try_from(value).unwrap_or(u64::MAX)
}

/// Absent is 0, `n` bytes are `n + 1` and the bytes.
fn put_optional(out: &mut BytesMut, bytes: Option<&[u8]>) {
    match bytes {
        None => varint::put(out, 0),
        Some(bytes) => {
            varint::put(out, to_u64(bytes.len()).saturating_add(1));
            out.extend_from_slice(bytes);
        }
    }
}

fn optional_bytes(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| {
        varint::len(to_u64(bytes.len()).saturating_add(1)) + bytes.len()
    })
}
