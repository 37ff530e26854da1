//! What `tests/fuzz` calls with arbitrary bytes. Nothing here may panic.

use std::io::IoSlice;
use std::path::Path;

use bytes::Bytes;

use crate::disk::data_dir::parse_identity;
use crate::format::checkpoint;
use crate::format::frame::{FRAME_HEADER, FrameHeader, padded};
use crate::format::header::SegmentHeader;
use crate::format::index::IndexHeader;
use crate::format::meta_record::MetaRecord;
use crate::format::openings::Openings;
use crate::fs::{Fs as _, SimFs};
use crate::segment::scan;

/// The files beside segments. The first byte chooses one.
pub fn files(data: &[u8]) {
    let Some((kind, bytes)) = data.split_first() else {
        return;
    };
    let mut bytes = bytes.to_vec();
    match kind % 6 {
        0 => {
            seal(&mut bytes, 128);
            let _ = SegmentHeader::decode(&bytes);
        }
        1 => {
            seal(&mut bytes, 128);
            if let Some(header) = IndexHeader::decode(&bytes) {
                let rest = bytes.get(128..).unwrap_or_default();
                let (terms, entries) = (header.terms_len, header.entries_len);
                let _ = rest.get(..terms).map(|it| header.decode_terms(it));
                let _ = rest.get(..terms).map(|it| header.decode_zones(it));
                let _ = rest
                    .get(terms..)
                    .and_then(|it| it.get(..entries))
                    .map(|it| header.decode_entries(it));
            }
        }
        2 => {
            let length = bytes.len();
            seal(&mut bytes, length);
            let index = bytes.get(16..24).and_then(|it| it.try_into().ok());
            let _ = checkpoint::decode(index.map_or(0, u64::from_le_bytes), &bytes);
        }
        3 => _ = MetaRecord::decode(&bytes),
        4 => _ = parse_identity(&bytes),
        _ => _ = Openings::next(Some(&Bytes::from(bytes)), 1),
    }
}

/// Corrects the checksum at position 12, which covers everything else up to `end`.
fn seal(bytes: &mut [u8], end: usize) {
    let Some((front, rest)) = bytes
        .get_mut(..end)
        .and_then(|it| it.split_at_mut_checked(16))
    else {
        return;
    };
    if let Some((front, checksum)) = front.split_at_mut_checked(12) {
        let sum = crc32c::crc32c_append(crc32c::crc32c(front), rest);
        checksum.copy_from_slice(&sum.to_le_bytes());
    }
}

/// A segment that is read when a log is opened. Frames get the checksums that they need to be taken for frames.
pub fn segment(data: &[u8]) {
    let header = SegmentHeader {
        replica: 1,
        base_index: 0,
        base_offset: 0,
        nonce: 7,
        flush_batch_min: 1,
        prev_term: 0,
        prev_time_ms: 0,
        prev_link: 0,
    };
    let (mut bytes, checksum) = header.encode();
    let mut link = checksum;
    for part in data.chunks(FRAME_HEADER + 24) {
        let (front, payload) = part.split_at(FRAME_HEADER.min(part.len()));
        match FrameHeader::decode(front) {
            Some(mut frame) => {
                // An odd number of the next link leaves the frame without one.
                if frame.prev_link % 2 == 0 {
                    frame.prev_link = link;
                }
                frame.place(header.nonce);
                link = frame.local_crc;
                frame.encode_into(&mut bytes);
                bytes.extend_from_slice(payload);
                bytes.resize(padded(bytes.len()), 0);
            }
            None => bytes.extend_from_slice(part),
        }
    }
    let fs = SimFs::new(1);
    let read = || {
        let file = fs.create_new(Path::new("/segment"))?;
        file.write_all_at(&mut [IoSlice::new(&bytes)], 0)?;
        scan::scan(file.as_ref(), &header, checksum, None, &|_, _| false)
    };
    if let Ok(found) = read() {
        // Recovery restores the padding of the last frame.
        assert!(found.end.pos as usize <= padded(bytes.len()));
    }
}

#[cfg(test)]
mod tests {
    include!("../../../tests/fuzz/replay.rs");

    #[test]
    fn corpora_are_read_without_a_panic() {
        replay("files", super::files);
        replay("segment", super::segment);
    }
}
