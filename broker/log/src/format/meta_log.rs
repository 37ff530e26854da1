//! A file of the meta log as bytes.
//!
//! ```text
//! file:   0 magic "QUTEMETA", version u32, crc u32 (over the other 36 bytes)
//!        16 broker_id u64
//!        24 nonce u64
//!        32 state_end u64    everything before this position was synced before the file got its name
//! record: 0 length u32       bytes of the body
//!         4 crc u32          CRC32C over bytes 8..32, the body and the file's nonce
//!         8 prev_link u32    crc of the record before; of the first: CRC32C of the nonce
//!        12 flush_batch_start u32  file position where its flush batch began
//!        16 flush_batch u64        flush batches are separated by syncs (S2)
//!        24 zeros u64
//!        32 body: kind u8, fields; then zeros up to a multiple of 8
//! ```

use std::io;

use bytes::BufMut as _;

use super::codec::{Reader, u32_of};
use super::meta_record::{MetaRecord, MetaState};

const MAGIC: [u8; 8] = *b"QUTEMETA";
const VERSION: u32 = 1;
pub(crate) const FILE_HEADER: usize = 40;
const RECORD_HEADER: usize = 32;
const ALIGN: usize = 8;

fn record_crc(nonce: u64, fields: &[u8], body: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&nonce.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(crc, fields), body)
}

pub(crate) fn file_header(broker_id: u64, nonce: u64, state_end: u64) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(FILE_HEADER);
    bytes.extend_from_slice(&MAGIC);
    bytes.put_u32_le(VERSION);
    let mut rest = Vec::new();
    rest.put_u64_le(broker_id);
    rest.put_u64_le(nonce);
    rest.put_u64_le(state_end);
    bytes.put_u32_le(crc32c::crc32c_append(crc32c::crc32c(&bytes), &rest));
    bytes.extend_from_slice(&rest);
    bytes
}

/// Records that follow the one with the checksum `link`, and the checksum of the last of them.
pub(crate) fn encode_records(
    records: &[MetaRecord],
    nonce: u64,
    mut link: u32,
    flush_batch: u64,
    flush_batch_start: u64,
) -> io::Result<(Vec<u8>, u32)> {
    let mut out = Vec::new();
    for record in records {
        let mut body = Vec::new();
        record.encode_into(&mut body)?;
        let mut fields = Vec::with_capacity(RECORD_HEADER - 8);
        fields.put_u32_le(link);
        fields.put_u32_le(u32_of(flush_batch_start)?);
        fields.put_u64_le(flush_batch);
        fields.put_u64_le(0);
        link = record_crc(nonce, &fields, &body);
        out.put_u32_le(u32_of(body.len())?);
        out.put_u32_le(link);
        out.extend_from_slice(&fields);
        out.extend_from_slice(&body);
        out.resize(out.len().next_multiple_of(ALIGN), 0);
    }
    Ok((out, link))
}

struct RecordHeader {
    crc: u32,
    prev_link: u32,
    flush_batch_start: u32,
    flush_batch: u64,
    end: usize,
}

/// The record at `pos` and its body, when whole.
fn record_at(bytes: &[u8], pos: usize, nonce: u64) -> Option<(RecordHeader, &[u8])> {
    let mut from = Reader::new(bytes.get(pos..)?);
    let (length, crc) = (from.u32()?, from.u32()?);
    let fields = from.bytes(RECORD_HEADER - 8)?;
    let length = length as usize;
    let body = from.bytes(length)?;
    if length == 0 || record_crc(nonce, fields, body) != crc {
        return None;
    }
    let mut fields = Reader::new(fields);
    let header = RecordHeader {
        crc,
        prev_link: fields.u32()?,
        flush_batch_start: fields.u32()?,
        flush_batch: fields.u64()?,
        end: (pos + RECORD_HEADER + length).next_multiple_of(ALIGN),
    };
    Some((header, body))
}

/// The state, and where the whole records end.
pub(crate) fn replay(bytes: &[u8], broker_id: u64) -> Result<(MetaState, usize), String> {
    let mut from = Reader::new(bytes);
    let header = (|| {
        let (magic, version, crc) = (from.array::<8>()?, from.u32()?, from.u32()?);
        Some((magic, version, crc, from.u64()?, from.u64()?, from.u64()?))
    })();
    let Some((magic, version, crc, found_broker, nonce, state_end)) = header else {
        return Err("is cut short".into());
    };
    let expected = bytes
        .get(..12)
        .zip(bytes.get(16..FILE_HEADER))
        .map(|(front, rest)| crc32c::crc32c_append(crc32c::crc32c(front), rest));
    if magic != MAGIC || Some(crc) != expected {
        return Err("has a broken header".into());
    }
    if version != VERSION {
        return Err(format!("has format version {version}, {VERSION} is known"));
    }
    if found_broker != broker_id {
        return Err(format!(
            "belongs to broker {found_broker:016x}, IDENTITY says {broker_id:016x}: \
             files of two data directories were mixed"
        ));
    }
    let mut state = MetaState::default();
    let link = crc32c::crc32c(&nonce.to_le_bytes());
    let (mut pos, mut link, mut flush_batch) = (FILE_HEADER, link, 0);
    while let Some((header, body)) = record_at(bytes, pos, nonce) {
        if header.prev_link != link || header.flush_batch < flush_batch {
            break;
        }
        let record = MetaRecord::decode(body)
            .ok_or_else(|| format!("has an unknown record at position {pos}"))?;
        state.apply(&record);
        (pos, link, flush_batch) = (header.end, header.crc, header.flush_batch);
    }
    if (pos as u64) < state_end {
        return Err(format!("is broken at position {pos}"));
    }
    // S2, S6: a whole record of a later flush batch proves that what is broken here had been synced.
    let broken = pos;
    let mut probe = pos;
    while probe + RECORD_HEADER <= bytes.len() {
        if let Some((header, _)) = record_at(bytes, probe, nonce)
            && header.flush_batch > flush_batch
            && header.flush_batch_start as usize > broken
        {
            return Err(format!(
                "is broken at position {broken} (a later record stands at {probe})"
            ));
        }
        probe += ALIGN;
    }
    Ok((state, broken))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_beyond_32_bits_is_refused() {
        let records = [MetaRecord::Blob("a".into(), "b".into())];
        assert!(encode_records(&records, 1, 2, 3, u32::MAX.into()).is_ok());
        assert!(encode_records(&records, 1, 2, 3, 1 << 32).is_err());
    }
}
