//! Reads around bad sectors. A disk reports them by EIO, which fails the whole read that touches one.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use rustix::io::Errno;

use super::interface::{File, at_most, read_exact_at};

const PAGE: u64 = 4096;

/// Whether the disk cannot deliver what was asked for.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::IO.raw_os_error())
}

/// The numbers of the pages of one file that could not be read.
#[derive(Debug, Default)]
pub(crate) struct UnreadablePages(BTreeSet<u64>);

impl UnreadablePages {
    /// Reads like [`File::read_at`], with zeros in place of unreadable pages, which it notes. A noted page is not tried again,
    /// because a disk can take seconds for each attempt.
    pub(crate) fn read_around(
        &mut self,
        file: &dyn File,
        buf: &mut [u8],
        at: u64,
    ) -> io::Result<usize> {
        let end = at + buf.len() as u64;
        if !self.touch(at..end) {
            match file.read_at(buf, at) {
                Err(error) if is_unreadable(&error) => {}
                read => return read,
            }
        }
        let end = end.min(file.len()?);
        let (len, mut pos, mut rest) = (buf.len(), at, buf);
        while pos < end {
            let page = pos / PAGE;
            let next = ((page + 1) * PAGE).min(end);
            let (part, behind) = rest.split_at_mut(at_most(next - pos, rest.len()));
            if !self.0.contains(&page) {
                match read_exact_at(file, part, pos) {
                    Err(error) if is_unreadable(&error) => _ = self.0.insert(page),
                    read => read?,
                }
            }
            if self.0.contains(&page) {
                part.fill(0);
            }
            (pos, rest) = (next, behind);
        }
        Ok(len - rest.len())
    }

    /// Whether one of these bytes lies in a page that was found unreadable.
    pub(crate) fn touch(&self, bytes: Range<u64>) -> bool {
        let pages = bytes.start / PAGE..bytes.end.div_ceil(PAGE);
        !self.0.is_empty() && !bytes.is_empty() && self.0.range(pages).next().is_some()
    }
}
