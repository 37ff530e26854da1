//! The batches of one partition in an answer: those that are converted for it, and shared ones between them. Pure.

use bytes::{Bytes, BytesMut};

use crate::wire::PIECE_BYTES_MIN;

pub(super) struct RecordSet {
    bytes_max: usize,
    own: BytesMut,
    /// Each with its place in `own`.
    shared: Vec<(usize, Bytes)>,
    shared_bytes: usize,
}

impl RecordSet {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            own: BytesMut::new(),
            shared: Vec::new(),
            shared_bytes: 0,
        }
    }

    /// How many more bytes it takes.
    pub(super) fn room(&self) -> usize {
        self.bytes_max
            .saturating_sub(self.own.len() + self.shared_bytes)
    }

    /// The buffer to which a batch is appended.
    pub(super) fn buffer(&mut self) -> &mut BytesMut {
        self.own.reserve(self.room());
        &mut self.own
    }

    pub(super) fn push(&mut self, batch: Bytes) {
        if batch.len() < PIECE_BYTES_MIN {
            return self.buffer().extend_from_slice(&batch);
        }
        self.shared_bytes += batch.len();
        self.shared.push((self.own.len(), batch));
    }

    /// None of them is empty.
    pub(super) fn into_pieces(self) -> Vec<Bytes> {
        let mut own = without_spare_room(self.own).freeze();
        let (mut pieces, mut passed) = (Vec::new(), 0);
        for (at, batch) in self.shared {
            pieces.extend((at > passed).then(|| own.split_to(at - passed)));
            pieces.push(batch);
            passed = at;
        }
        pieces.extend((!own.is_empty()).then_some(own));
        pieces
    }
}

/// An answer keeps its buffers until it is written, and counts by its length.
pub(super) fn without_spare_room(buffer: BytesMut) -> BytesMut {
    match buffer.len() < buffer.capacity() / 4 * 3 {
        true => BytesMut::from(&buffer[..]),
        false => buffer,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_keep_the_order_of_batches_and_large_shared_ones_are_not_copied() {
        let large = Bytes::from(vec![0; PIECE_BYTES_MIN]);
        let mut set = RecordSet::new(4 * PIECE_BYTES_MIN);
        set.push(large.clone());
        set.buffer().extend_from_slice(b"a");
        set.push("b".into());
        set.push(large.clone());
        set.push(large.clone());
        set.buffer().extend_from_slice(b"c");
        assert_eq!(set.room(), PIECE_BYTES_MIN - 3);
        let pieces = set.into_pieces();
        assert!(pieces == [&large[..], b"ab", &large, &large, b"c"]);
        assert_eq!(pieces[2].as_ptr(), large.as_ptr());
        assert!(RecordSet::new(9).into_pieces().is_empty());
    }
}
