//! Gathers frames into few, large writes.
//!
//! Small payloads are copied together with the frame headers; large ones are written from where
//! they are.

use std::io::IoSlice;

use bytes::Bytes;

use crate::format::frame::{FrameHeader, padded};
use crate::fs::File;

/// The page cache takes larger writes at a third of the speed.
const WRITE_BYTES_MAX: usize = 256 << 10;
/// The system takes at most 1024 slices a call.
const SLICES_MAX: usize = 512;
/// Payloads below this are copied together; larger ones are written from where they are.
const COPY_BYTES_MAX: usize = 16 << 10;

const PAGE_BYTES: u64 = 4096;
const ZEROS: [u8; 4096] = [0; 4096];

/// The frames of one write. Reused, so that a write allocates nothing.
#[derive(Default)]
pub(super) struct WriteBuffers {
    /// With their positions in the segment.
    pub headers: Vec<(u32, FrameHeader)>,
    small: Vec<u8>,
    pieces: Vec<Piece>,
}

enum Piece {
    /// So many bytes of `small`.
    Small(usize),
    Payload(Bytes),
}

impl WriteBuffers {
    pub fn clear(&mut self) {
        self.headers.clear();
        self.small.clear();
        self.pieces.clear();
    }

    pub fn push(&mut self, pos: u32, header: FrameHeader, payload: &Bytes) {
        let before = self.small.len();
        header.encode_into(&mut self.small);
        let padding = padded(payload.len()) - payload.len();
        if payload.len() < COPY_BYTES_MAX {
            self.small.extend_from_slice(payload);
            self.small.resize(self.small.len() + padding, 0);
            self.push_small(self.small.len() - before);
        } else {
            self.push_small(self.small.len() - before);
            self.pieces.push(Piece::Payload(payload.clone()));
            self.small.resize(self.small.len() + padding, 0);
            self.push_small(padding);
        }
        self.headers.push((pos, header));
    }

    /// Frames that are encoded already.
    pub fn push_encoded(&mut self, frames: &Bytes) {
        self.pieces.push(Piece::Payload(frames.clone()));
    }

    fn push_small(&mut self, len: usize) {
        match self.pieces.last_mut() {
            Some(Piece::Small(last)) => *last += len,
            _ if len > 0 => self.pieces.push(Piece::Small(len)),
            _ => {}
        }
    }

    /// Writes the pieces in calls of at most [`WRITE_BYTES_MAX`], which end with a page. `fills_page`: the last one, too, with zeros.
    /// If a page in use were written in part, the system would have to read it first.
    pub fn write_to(&self, file: &dyn File, mut at: u64, fills_page: bool) -> std::io::Result<()> {
        let bytes_max = |at: u64| WRITE_BYTES_MAX - (at % PAGE_BYTES) as usize;
        let mut small = self.small.as_slice();
        let mut call: Vec<IoSlice<'_>> = Vec::new();
        let mut call_bytes = 0;
        for piece in &self.pieces {
            let mut rest = match piece {
                Piece::Small(len) => {
                    let (taken, left) = small
                        .split_at_checked(*len)
                        .ok_or_else(|| std::io::Error::other("a write buffer is too short"))?;
                    small = left;
                    taken
                }
                Piece::Payload(payload) => payload.as_ref(),
            };
            while !rest.is_empty() {
                let (now, later) = rest.split_at(rest.len().min(bytes_max(at) - call_bytes));
                call.push(IoSlice::new(now));
                call_bytes += now.len();
                rest = later;
                if call_bytes == bytes_max(at) || call.len() == SLICES_MAX {
                    file.write_all_at(&mut call, at)?;
                    at += call_bytes as u64;
                    call.clear();
                    call_bytes = 0;
                }
            }
        }
        if call_bytes > 0 {
            let end = at + call_bytes as u64;
            let used = (end % PAGE_BYTES) as usize;
            let zeros = ZEROS.get(used..).filter(|_| fills_page && used > 0);
            call.extend(zeros.map(IoSlice::new));
            file.write_all_at(&mut call, at)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use parking_lot::Mutex;

    use super::*;
    use crate::entry::LogEntry;

    /// Notes where each write begins and ends.
    #[derive(Default)]
    struct Writes(Mutex<Vec<(u64, u64)>>);

    impl File for Writes {
        fn read_at(&self, _: &mut [u8], _: u64) -> io::Result<usize> {
            Ok(0)
        }
        fn write_all_at(&self, bufs: &mut [IoSlice<'_>], at: u64) -> io::Result<()> {
            let bytes: usize = bufs.iter().map(|buf| buf.len()).sum();
            self.0.lock().push((at, at + bytes as u64));
            Ok(())
        }
        fn sync_data(&self) -> io::Result<()> {
            Ok(())
        }
        fn set_len(&self, _: u64) -> io::Result<()> {
            Ok(())
        }
        fn len(&self) -> io::Result<u64> {
            Ok(0)
        }
    }

    #[test]
    fn writes_end_with_a_page() {
        let entry = LogEntry {
            payload: Bytes::from(vec![7; 300_000]),
            ..LogEntry::blank()
        };
        let mut buffers = WriteBuffers::default();
        for _ in 0..3 {
            let header = FrameHeader::new(&entry, 0, 1, 0, 1);
            buffers.push(0, header.unwrap(), &entry.payload);
        }
        let bytes = 3 * crate::format::frame::stored_len(300_000);
        for fills_page in [false, true] {
            let writes = Writes::default();
            buffers.write_to(&writes, 1000, fills_page).unwrap();
            let writes = writes.0.into_inner();
            let mut next = 1000;
            for (start, end) in &writes {
                assert_eq!(*start, next);
                assert!(end - start <= WRITE_BYTES_MAX as u64);
                next = *end;
            }
            let (_, inner) = writes.split_last().unwrap();
            assert_eq!(inner.len(), 3);
            assert!(inner.iter().all(|(_, end)| end % PAGE_BYTES == 0));
            let end = match fills_page {
                true => (1000 + bytes).next_multiple_of(PAGE_BYTES),
                false => 1000 + bytes,
            };
            assert_eq!(next, end);
        }
    }
}
