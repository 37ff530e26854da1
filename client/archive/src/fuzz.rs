//! What `tests/fuzz` calls with arbitrary bytes. Nothing here may panic.

use bytes::Bytes;
use qute_client::raw::SnapshotMarker;

use crate::catalog::{Description, Origin};
use crate::format::{self, HEADER_BYTES};

/// An object as it is, and with its length and checksums put right, so that the fuzzer gets past them. The marker of a
/// snapshot is read from objects, too.
pub fn objects(data: &[u8]) {
    if let Ok(Some(marker)) = SnapshotMarker::decode(data) {
        assert_eq!(marker.encode(), data);
    }
    let _ = format::decode_document(Bytes::copy_from_slice(data));
    let json = data.splitn(2, |it| *it == b'\n').last().unwrap_or_default();
    let _ = serde_json::from_slice::<Description>(json).map(|it| it.key_ranges());
    let _ = serde_json::from_slice::<Origin>(json);
    for object in [data.to_vec(), resealed(data.to_vec())] {
        if let Ok((header, batches)) = format::decode(object.into()) {
            let records = batches
                .iter()
                .map(|it| it.end() - it.base_offset.max(header.first));
            assert_eq!(records.sum::<u64>(), header.end - header.first);
        }
    }
}

fn resealed(mut object: Vec<u8>) -> Vec<u8> {
    if let Some((header, body)) = object.split_at_mut_checked(HEADER_BYTES) {
        header[28..32].copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
        header[32..40].copy_from_slice(&(body.len() as u64).to_le_bytes());
        let crc = crc32c::crc32c(&header[8..]);
        header[4..8].copy_from_slice(&crc.to_le_bytes());
    }
    object
}

#[cfg(test)]
mod tests {
    include!("../../../tests/fuzz/replay.rs");

    #[test]
    fn corpus_is_read_without_a_panic() {
        replay("objects", super::objects);
    }
}
