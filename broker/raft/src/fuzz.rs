//! What `tests/fuzz` calls with arbitrary bytes. Nothing here may panic.

use bytes::Bytes;
use prost::Message as _;
use qute_proto::internal;

use crate::codec;
use crate::storage::{Checkpoint, check_snapshot};

/// The messages between replicas. The first byte chooses one.
pub fn raft_messages(data: &[u8]) {
    let Some((kind, bytes)) = data.split_first() else {
        return;
    };
    let bytes = Bytes::copy_from_slice(bytes);
    match kind % 10 {
        0 => _ = codec::decode_entries(bytes),
        1 => _ = internal::AppendRequest::decode(bytes).map(codec::append_request_from_wire),
        2 => _ = codec::append_answer_from_wire(bytes),
        3 => _ = codec::decode_vote_request(bytes),
        4 => _ = codec::decode_vote_response(bytes),
        5 => _ = codec::decode_snapshot_request(bytes).map(|it| check_snapshot(&it)),
        6 => _ = codec::decode_snapshot_response(bytes),
        7 => _ = codec::decode_transfer_request(bytes),
        8 => _ = codec::decode_transfer_response(bytes),
        _ => {
            let mut bytes = bytes.to_vec();
            // With a wrong checksum, hardly anything else would be looked at.
            if let Some((front, rest)) = bytes.split_at_mut_checked(8)
                && let Some(checksum) = front.get_mut(4..)
            {
                checksum.copy_from_slice(&crc32c::crc32c(rest).to_le_bytes());
            }
            let _ = Checkpoint::decode(bytes.into());
        }
    }
}

#[cfg(test)]
mod tests {
    include!("../../../tests/fuzz/replay.rs");

    #[test]
    fn corpus_is_read_without_a_panic() {
        replay("raft_messages", super::raft_messages);
    }
}
