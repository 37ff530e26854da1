//! Kafka's four codecs. Decompression stops at a given size, whatever the data claim.

use std::io::{self, Read, Write as _};

use bytes::Bytes;
use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

use super::{Compression, Error};

/// Java's snappy begins with this and two version numbers. Blocks follow, each behind its length.
const JAVA_SNAPPY_MAGIC: &[u8] = b"\x82SNAPPY\0";
const JAVA_SNAPPY_HEADER_BYTES: usize = 16;
/// What zstd returns for `ZSTD_error_dstSize_tooSmall`.
const ZSTD_OUTPUT_FULL: usize = 70_usize.wrapping_neg();
const DAMAGED: Error = Error::Invalid("the records do not decompress");

pub(super) fn from_attributes(attributes: u16) -> Result<Compression, Error> {
    match attributes & 7 {
        0 => Ok(Compression::None),
        1 => Ok(Compression::Gzip),
        2 => Ok(Compression::Snappy),
        3 => Ok(Compression::Lz4),
        4 => Ok(Compression::Zstd),
        _ => Err(Error::Invalid("the batch has an unknown codec")),
    }
}

pub(super) fn to_attributes(codec: Compression) -> u16 {
    match codec {
        Compression::None => 0,
        Compression::Gzip => 1,
        Compression::Snappy => 2,
        Compression::Lz4 => 3,
        Compression::Zstd => 4,
    }
}

pub(super) fn decompress(
    codec: Compression,
    body: &Bytes,
    bytes_max: usize,
) -> Result<Bytes, Error> {
    let (mut input, mut out) = (body.as_ref(), Vec::new());
    match codec {
        Compression::None if body.len() > bytes_max => return Err(Error::BodyTooLarge(bytes_max)),
        Compression::None => return Ok(body.clone()),
        Compression::Gzip => read(
            flate2::bufread::MultiGzDecoder::new(input),
            &mut out,
            bytes_max,
        )?,
        Compression::Snappy if input.starts_with(JAVA_SNAPPY_MAGIC) => {
            input = input.get(JAVA_SNAPPY_HEADER_BYTES..).ok_or(DAMAGED)?;
            while !input.is_empty() {
                let (length, rest) = input.split_first_chunk().ok_or(DAMAGED)?;
                let length = u32::from_be_bytes(*length) as usize;
                let (block, rest) = rest.split_at_checked(length).ok_or(DAMAGED)?;
                read_snappy(block, &mut out, bytes_max)?;
                input = rest;
            }
        }
        Compression::Snappy => read_snappy(input, &mut out, bytes_max)?,
        // One frame, as in Kafka: the decoder prepares megabytes for each, however short it is.
        Compression::Lz4 => read(FrameDecoder::new(input), &mut out, bytes_max)?,
        Compression::Zstd => {
            // Unlike a streaming decoder, this allocates no window of the size that a frame asks for.
            out.reserve_exact(bytes_max);
            zstd::zstd_safe::decompress(&mut out, input).map_err(|code| match code {
                ZSTD_OUTPUT_FULL => Error::BodyTooLarge(bytes_max),
                _ => DAMAGED,
            })?;
        }
    }
    Ok(out.into())
}

fn read(decoder: impl Read, out: &mut Vec<u8>, bytes_max: usize) -> Result<(), Error> {
    out.reserve_exact(bytes_max + 1);
    match decoder.take(bytes_max as u64 + 1).read_to_end(out) {
        Ok(read) if read > bytes_max => Err(Error::BodyTooLarge(bytes_max)),
        Ok(_) => Ok(()),
        Err(_) => Err(DAMAGED),
    }
}

fn read_snappy(block: &[u8], out: &mut Vec<u8>, bytes_max: usize) -> Result<(), Error> {
    let (start, length) = (
        out.len(),
        snap::raw::decompress_len(block).map_err(|_| DAMAGED)?,
    );
    if length > bytes_max - start {
        return Err(Error::BodyTooLarge(bytes_max));
    }
    out.resize(start + length, 0);
    let room = out.get_mut(start..).unwrap_or_default();
    snap::raw::Decoder::new()
        .decompress(block, room)
        .map_err(|_| DAMAGED)?;
    Ok(())
}

/// Writes the variant that all clients read: lz4 with independent blocks, and zstd with its size.
pub(super) fn compress(codec: Compression, body: &[u8]) -> io::Result<Vec<u8>> {
    match codec {
        Compression::None => Ok(body.to_vec()),
        Compression::Gzip => {
            let mut encoder =
                flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(body)?;
            encoder.finish()
        }
        Compression::Snappy => Ok(snap::raw::Encoder::new().compress_vec(body)?),
        Compression::Lz4 => {
            let frame = FrameInfo::new().block_size(BlockSize::Max64KB);
            let mut encoder = FrameEncoder::with_frame_info(frame, Vec::new());
            encoder.write_all(body)?;
            Ok(encoder.finish()?)
        }
        Compression::Zstd => zstd::bulk::compress(body, 1),
    }
}
