//! The journal as bytes.
//!
//! ```text
//! file:    0 magic "QUTEJRNL", version u32, crc u32 (over the other 16 bytes)
//!         16 sequence u64   of its first record; the file with the higher one is newer; 0: it is empty
//!         24 nonce u64
//! record:  0 length u32     bytes of the body
//!          4 crc u32        CRC32C over the file's nonce, the sequence and the body
//!          8 sequence u64   rises by one, across files
//!         16 body: pieces; then zeros up to a multiple of 8
//! piece:     replica (28 bytes); base index u64, nonce u64 of its segment; flush batch u64; position u32; length u32; bytes
//! ```

use std::io;

use bytes::BufMut as _;
use qute_env::Threshold;
use qute_env::random::random;

use super::codec::{Reader, u32_of};
use super::frame::{FRAME_HEADER, FrameHeader, padded};
use super::meta_record;
use crate::types::ReplicaKey;

pub(crate) const NAMES: [&str; 2] = ["1.log", "2.log"];
const MAGIC: [u8; 8] = *b"QUTEJRNL";
const VERSION: u32 = 1;
pub(crate) const FILE_HEADER: usize = 32;
pub(crate) const RECORD_HEADER: usize = 16;
pub(crate) const PIECE_HEADER: usize = 60;
pub(crate) const ALIGN: usize = 8;
/// Of each of the two files. Tests go from one to the other all the time.
pub(crate) const FILE_BYTES: Threshold<u64> = Threshold::new(
    "log.journal_file_bytes",
    if cfg!(test) { 100 << 10 } else { 32 << 20 },
    &[8 << 10, 64 << 10],
);
/// The upper half of the nonce if the writer empties files before it reuses them. It is no new version, because earlier
/// releases would skip the file.
const EMPTIES_FILES: u64 = u32::from_le_bytes(*b"EMPT") as u64;

/// No record is longer, even with the header of its file.
pub(crate) fn record_len_max() -> u64 {
    FILE_BYTES.get() / 4 + FILE_BYTES.get() / 32
}

/// Whether one record can hold so many pieces with so many bytes of frames.
pub(crate) fn fits_record(pieces: usize, bytes: u64) -> bool {
    let headers = FILE_HEADER + RECORD_HEADER + pieces * PIECE_HEADER + ALIGN;
    bytes <= FILE_BYTES.get() / 4 && bytes + headers as u64 <= record_len_max()
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct FileHeader {
    pub sequence: u64,
    pub nonce: u64,
}

impl FileHeader {
    /// The sequence of a file without records.
    pub const EMPTY: u64 = 0;

    pub fn new(sequence: u64) -> Self {
        let nonce = EMPTIES_FILES << 32 | u64::from(random::<u32>());
        Self { sequence, nonce }
    }

    pub fn is_emptied_before_reuse(self) -> bool {
        self.nonce >> 32 == EMPTIES_FILES
    }

    pub fn encode(self) -> Vec<u8> {
        let mut rest = Vec::new();
        rest.put_u64_le(self.sequence);
        rest.put_u64_le(self.nonce);
        let mut bytes = MAGIC.to_vec();
        bytes.put_u32_le(VERSION);
        bytes.put_u32_le(crc32c::crc32c(&rest));
        bytes.append(&mut rest);
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut from = Reader::new(bytes.get(16..)?);
        let (sequence, nonce) = (from.u64()?, from.u64()?);
        let header = Self { sequence, nonce };
        bytes.starts_with(&header.encode()).then_some(header)
    }
}

pub(crate) fn record_crc(nonce: u64, sequence: u64, body: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&nonce.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(crc, &sequence.to_le_bytes()), body)
}

/// Completes a record whose body stands behind the space for its header.
pub(crate) fn seal_record(record: &mut Vec<u8>, nonce: u64, sequence: u64) -> io::Result<()> {
    let parts = record.split_at_mut_checked(RECORD_HEADER);
    let (mut header, body) = parts.ok_or_else(|| io::Error::other("a record has no header"))?;
    header.put_u32_le(u32_of(body.len())?);
    header.put_u32_le(record_crc(nonce, sequence, body));
    header.put_u64_le(sequence);
    record.resize(record.len().next_multiple_of(ALIGN), 0);
    Ok(())
}

/// What may be a record. Nothing of it is checked.
pub(crate) struct Record<'a> {
    pub sequence: u64,
    pub crc: u32,
    pub body: &'a [u8],
    /// Where the next one begins.
    pub end: usize,
}

impl<'a> Record<'a> {
    pub fn at(bytes: &'a [u8], pos: usize) -> Option<Self> {
        let mut from = Reader::new(bytes.get(pos..)?);
        let (length, crc, sequence) = (from.u32()?, from.u32()?, from.u64()?);
        let body = from.bytes(length as usize)?;
        let end = pos + (RECORD_HEADER + body.len()).next_multiple_of(ALIGN);
        (body.len() > FRAME_HEADER).then_some(Self {
            sequence,
            crc,
            body,
            end,
        })
    }
}

/// One flush batch of one segment.
#[derive(Clone, Copy)]
pub(crate) struct JournaledFrames<'a> {
    pub replica: ReplicaKey,
    pub base_index: u64,
    pub nonce: u64,
    pub flush_batch: u64,
    pub pos: u32,
    pub bytes: &'a [u8],
}

impl<'a> JournaledFrames<'a> {
    pub fn read(from: &mut Reader<'a>) -> Option<Self> {
        let piece = Self {
            replica: meta_record::key(from)?,
            base_index: from.u64()?,
            nonce: from.u64()?,
            flush_batch: from.u64()?,
            pos: from.u32()?,
            bytes: from.sized()?,
        };
        let len = piece.bytes.len();
        (len >= FRAME_HEADER && len.is_multiple_of(ALIGN)).then_some(piece)
    }

    /// The pieces of a record's body, if they fill it up to its padding.
    pub fn all(body: &'a [u8]) -> Option<Vec<Self>> {
        let mut from = Reader::new(body);
        let mut pieces = vec![Self::read(&mut from)?];
        while from.len() >= ALIGN {
            pieces.push(Self::read(&mut from)?);
        }
        Some(pieces)
    }

    /// Whether the checksums of its frames hold. They cover all of the piece but the replica and the base index.
    pub fn is_intact(&self) -> bool {
        let mut from = Reader::new(self.bytes);
        while !from.is_empty() {
            if self.read_frame(&mut from).is_none() {
                return false;
            }
        }
        true
    }

    fn read_frame(&self, from: &mut Reader<'_>) -> Option<()> {
        let frame = FrameHeader::decode(from.bytes(FRAME_HEADER)?)?;
        let payload = from.bytes(frame.length as usize)?;
        from.bytes(padded(payload.len()) - payload.len())?;
        let is_intact = (frame.flush_batch, frame.flush_batch_start)
            == (self.flush_batch, self.pos)
            && frame.is_placed(self.nonce)
            && frame.holds(payload);
        is_intact.then_some(())
    }
}
