//! The received frames of a stream, as one buffer.

#![deny(clippy::indexing_slicing)]

use std::collections::VecDeque;

use bytes::{Buf, BufMut as _, Bytes, BytesMut};

/// Neighbours of up to this size together become one piece. Otherwise each byte of a message could keep a buffer of the connection.
const JOINED_BYTES_MAX: usize = 16 << 10;

#[derive(Default)]
pub(super) struct Pieces {
    /// None of them is empty.
    pieces: VecDeque<Bytes>,
    bytes: usize,
}

impl Pieces {
    pub(super) fn push(&mut self, mut piece: Bytes) {
        if piece.is_empty() {
            return;
        }
        self.bytes += piece.len();
        let is_small = |last: &mut Bytes| last.len() + piece.len() <= JOINED_BYTES_MAX;
        if let Some(last) = self.pieces.pop_back_if(is_small) {
            let mut joined = BytesMut::from(last);
            joined.extend_from_slice(&piece);
            piece = joined.freeze();
        }
        self.pieces.push_back(piece);
    }

    /// The first bytes, if there are so many.
    pub(super) fn peek<const N: usize>(&self) -> Option<[u8; N]> {
        let mut bytes = self.pieces.iter().flatten();
        let mut first = [0; N];
        for byte in &mut first {
            *byte = *bytes.next()?;
        }
        Some(first)
    }

    /// Takes the first bytes, in a buffer of their own.
    pub(super) fn take_copy(&mut self, count: usize) -> Bytes {
        let mut copy = Vec::with_capacity(count);
        copy.put(self.take(count));
        copy.into()
    }

    pub(super) fn into_frames(self) -> impl Iterator<Item = Bytes> {
        self.pieces.into_iter()
    }
}

impl Buf for Pieces {
    fn remaining(&self) -> usize {
        self.bytes
    }

    fn chunk(&self) -> &[u8] {
        self.pieces.front().map_or(&[], |first| first)
    }

    fn advance(&mut self, mut count: usize) {
        self.bytes -= count;
        while let Some(passed) = self.pieces.pop_front_if(|first| first.len() <= count) {
            count -= passed.len();
        }
        if let Some(first) = self.pieces.front_mut() {
            first.advance(count);
        }
    }

    /// Copies only bytes that are in several pieces.
    fn copy_to_bytes(&mut self, count: usize) -> Bytes {
        if let Some(first) = self.pieces.front().filter(|first| first.len() >= count) {
            let shared = first.slice(..count);
            self.advance(count);
            return shared;
        }
        self.take_copy(count)
    }
}
