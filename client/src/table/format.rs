//! Snapshots as records. Pure.
//!
//! Each batch is a marker, followed by records of the table as they were written. The marker has no key, and this value:
//!
//! ```text
//! offset size  field                          (little endian; see docs/FORMATS.md)
//!      0    4  magic "QTS" and format version
//!      4   16  id of the compacted topic
//!     20    8  cut
//!     28    8  broker time of the record before the cut, or 0
//!     36    8  records in the snapshot
//!     44    8  of these, those in earlier batches
//!     52   16  for each record of this batch: its original offset and broker time
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};
use qute_proto::batch::{BatchBuilder, Codec, HEADER_BYTES, Push, RecordRef, UnsealedBatch};
use qute_proto::ids::TopicId;
use qute_proto::v1::Fingerprint;

use crate::error::{Code, Error, Result};
use crate::record::ConsumedRecord;

const MAGIC: &[u8] = b"QTS";
const VERSION: u8 = 1;
const MARKER_BYTES: usize = 52;
const ORIGIN_BYTES: usize = 16;
const BATCH_RECORDS_MAX: usize = 1024;
/// The encoded time and lengths of a record are at most this long, and so are those of a header.
const FRAMING_BYTES: usize = 24;

/// The offset up to which a log has been read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cut {
    /// The first offset that has not been read.
    pub offset: u64,
    /// The broker time of the record before it. It differs if the log has lost that record and used its offset again.
    /// It is 0 if a conversion, a restore or an accepted loss has found that record deleted.
    pub time_ms: u64,
}

impl Cut {
    /// Of the record before it. Neither records nor snapshots have the checksum.
    /// Without a time it matches any record, since leaders also compare deleted ones until they are purged.
    pub(super) fn seen(self) -> Option<Fingerprint> {
        let offset = self.offset.checked_sub(1)?;
        Some(match self.time_ms {
            0 => Fingerprint::upper_bound(offset, u64::MAX),
            time_ms => Fingerprint::new(offset, time_ms, None),
        })
    }

    /// The same, unless the time is unknown.
    pub(super) fn known(self) -> Option<Fingerprint> {
        self.seen().filter(|it| !it.is_upper_bound)
    }
}

/// What all batches of a snapshot have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// The id of the compacted topic.
    pub topic_id: TopicId,
    /// The snapshot covers the log below it.
    pub cut: Cut,
    /// The number of its records, without markers.
    pub records: u64,
}

/// The first record of a batch.
#[derive(Debug, PartialEq, Eq)]
pub struct Marker {
    /// The snapshot that the batch belongs to.
    pub header: Header,
    /// The number of its records in earlier batches.
    pub records_before: u64,
    /// The original offset and broker time of each record that follows.
    pub origins: VecDeque<(u64, u64)>,
}

impl Marker {
    /// The value of its record.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let Header {
            topic_id,
            cut,
            records,
        } = self.header;
        let mut out = [MAGIC, &[VERSION], &topic_id.to_wire()].concat();
        let fields = [cut.offset, cut.time_ms, records, self.records_before];
        let origins = self.origins.iter().flat_map(|it| [it.0, it.1]);
        for number in fields.into_iter().chain(origins) {
            out.put_u64_le(number);
        }
        out
    }

    /// `None` if the value is no marker.
    pub fn decode(value: &[u8]) -> Result<Option<Self>> {
        let problem = match value.strip_prefix(MAGIC).and_then(<[u8]>::split_first) {
            None => return Ok(None),
            Some((&VERSION, fields)) => match Self::from_fields(fields) {
                None => "the marker of a snapshot is malformed".to_owned(),
                marker => return Ok(marker),
            },
            Some((version, _)) => format!(
                "the snapshot has format version {version}, which needs a newer release of this program"
            ),
        };
        Err(Error::new(Code::InvalidSnapshot, problem))
    }

    fn from_fields(fields: &[u8]) -> Option<Self> {
        let (id, mut rest) = fields.split_at_checked(16)?;
        let mut number = || rest.try_get_u64_le().ok();
        let header = Header {
            topic_id: TopicId::from_wire(id)?,
            cut: Cut {
                offset: number()?,
                time_ms: number()?,
            },
            records: number()?,
        };
        let (records_before, mut origins) = (number()?, VecDeque::new());
        while !rest.is_empty() {
            origins.push_back((rest.try_get_u64_le().ok()?, rest.try_get_u64_le().ok()?));
        }
        let fits = records_before.checked_add(origins.len() as u64)? <= header.records;
        fits.then_some(Self {
            header,
            records_before,
            origins,
        })
    }
}

pub(super) fn as_stored(record: &ConsumedRecord) -> RecordRef<'_> {
    RecordRef {
        timestamp_ms: record.timestamp_ms,
        key: record.key.as_deref(),
        value: record.value.as_deref(),
        headers: &record.headers,
    }
}

fn encoded_bytes_max(record: &ConsumedRecord) -> usize {
    ORIGIN_BYTES + as_stored(record).size_bytes() + FRAMING_BYTES * (1 + record.headers.len())
}

/// The records of a snapshot's next batch.
pub(super) struct OpenBatch {
    records: Vec<Arc<ConsumedRecord>>,
    bytes: usize,
    bytes_max: usize,
}

impl OpenBatch {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            records: Vec::new(),
            bytes: HEADER_BYTES + FRAMING_BYTES + MARKER_BYTES,
            bytes_max,
        }
    }

    /// A single record may exceed `bytes_max`.
    pub(super) fn has_room_for(&self, record: &ConsumedRecord) -> bool {
        self.records.is_empty()
            || (self.records.len() < BATCH_RECORDS_MAX
                && self.bytes + encoded_bytes_max(record) <= self.bytes_max)
    }

    pub(super) fn push(&mut self, record: Arc<ConsumedRecord>) {
        self.bytes += encoded_bytes_max(&record);
        self.records.push(record);
    }

    /// Encodes the records behind their marker, and begins the next batch.
    pub(super) fn take(&mut self, header: Header, records_before: u64) -> Result<UnsealedBatch> {
        let batch = encode_batch(header, records_before, &self.records);
        *self = Self::new(self.bytes_max);
        batch
    }
}

fn encode_batch(
    header: Header,
    records_before: u64,
    records: &[Arc<ConsumedRecord>],
) -> Result<UnsealedBatch> {
    let marker = Marker {
        header,
        records_before,
        origins: records
            .iter()
            .map(|it| (it.offset, it.broker_time_ms))
            .collect(),
    };
    let value = marker.encode();
    let marker = RecordRef {
        timestamp_ms: header.cut.time_ms.cast_signed(),
        key: None,
        value: Some(&value),
        headers: &[],
    };
    let mut builder = BatchBuilder::new(usize::MAX);
    for record in std::iter::once(marker).chain(records.iter().map(|it| as_stored(it))) {
        if builder
            .push(&record)
            .map_err(|error| Error::batch(&error))?
            == Push::Full
        {
            return Err(Error::new(
                Code::BatchTooLarge,
                "the records do not fit into one batch",
            ));
        }
    }
    builder
        .finish(Codec::Lz4)
        .map_err(|error| Error::batch(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &[u8] = b"QTS\x01\
        0123456789abcdef\
        \x02\x01\0\0\0\0\0\0\
        \x04\x03\0\0\0\0\0\0\
        \x07\0\0\0\0\0\0\0\
        \x05\0\0\0\0\0\0\0\
        \x10\0\0\0\0\0\0\0\x11\0\0\0\0\0\0\0\
        \x20\0\0\0\0\0\0\0\x21\0\0\0\0\0\0\0";

    #[test]
    fn marker_has_its_golden_bytes() {
        let marker = Marker {
            header: Header {
                topic_id: TopicId::from_wire(b"0123456789abcdef").unwrap(),
                cut: Cut {
                    offset: 0x102,
                    time_ms: 0x304,
                },
                records: 7,
            },
            records_before: 5,
            origins: [(0x10, 0x11), (0x20, 0x21)].into(),
        };
        assert_eq!(marker.encode(), GOLDEN);
        assert_eq!(Marker::decode(GOLDEN).unwrap(), Some(marker));
    }

    #[test]
    fn marker_that_is_cut_off_miscounted_or_newer_is_refused() {
        for length in 4..GOLDEN.len() {
            let is_whole = [MARKER_BYTES, MARKER_BYTES + ORIGIN_BYTES].contains(&length);
            assert_eq!(
                Marker::decode(&GOLDEN[..length]).is_ok(),
                is_whole,
                "{length}"
            );
        }
        for (range, byte, text) in [
            (3..4, 2, "version 2"),
            (36..37, 6, "malformed"),
            (44..52, 255, "malformed"),
        ] {
            let mut value = GOLDEN.to_vec();
            value[range].fill(byte);
            assert!(Marker::decode(&value).unwrap_err().message().contains(text));
        }
    }
}
