//! Frames at the end of the active segment that the journal has, and its file not yet.
//!
//! They are slices of the journal's records, so they take no more memory than the journal has bytes.

use std::io;

use bytes::Bytes;

use crate::fs::File;

/// See the module's documentation.
#[derive(Clone, Default)]
pub(crate) struct Unwritten {
    /// Flush batches without gaps, each with its position in the segment.
    pieces: Vec<(u32, Bytes)>,
}

impl Unwritten {
    pub(crate) fn push(&mut self, pos: u32, frames: Bytes) {
        self.pieces.push((pos, frames));
    }

    pub(crate) fn start(&self) -> Option<u32> {
        self.pieces.first().map(|(pos, _)| *pos)
    }

    pub(crate) fn pieces(&self) -> impl Iterator<Item = &Bytes> {
        self.pieces.iter().map(|(_, frames)| frames)
    }

    /// Reads as if these frames were in `file`.
    pub(crate) fn read_at(&self, file: &dyn File, buf: &mut [u8], pos: u32) -> io::Result<usize> {
        let Some(start) = self.start() else {
            return file.read_at(buf, u64::from(pos));
        };
        let in_file = buf.len().min(start.saturating_sub(pos) as usize);
        let (front, mut rest) = buf.split_at_mut(in_file);
        let mut read = file.read_at(front, u64::from(pos))?;
        if read < in_file {
            return Ok(read);
        }
        for (start, frames) in &self.pieces {
            let skipped = pos.saturating_sub(*start) as usize;
            let mut frames = frames.get(skipped..).unwrap_or_default();
            let copied = io::Read::read(&mut frames, rest)?;
            rest = rest.split_at_mut(copied).1;
            read += copied;
        }
        Ok(read)
    }
}
