//! The fields of a group's entries (docs/FORMATS.md). Whoever may read a group can write its entries, so nothing is trusted.
#![deny(clippy::indexing_slicing)]

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};

/// The first byte of each entry.
const VERSION: u8 = 1;

pub(super) struct Writer(Vec<u8>);

impl Writer {
    pub(super) fn new() -> Self {
        Self(vec![VERSION])
    }

    pub(super) fn u8(&mut self, value: u8) {
        self.0.put_u8(value);
    }

    pub(super) fn i32(&mut self, value: i32) {
        self.0.put_i32_le(value);
    }

    pub(super) fn count(&mut self, count: usize) {
        self.i32(i32::try_from(count).unwrap_or(i32::MAX));
    }

    pub(super) fn duration(&mut self, value: Duration) {
        self.i32(i32::try_from(value.as_millis()).unwrap_or(i32::MAX));
    }

    pub(super) fn bytes(&mut self, value: &[u8]) {
        self.count(value.len());
        self.0.put_slice(value);
    }

    pub(super) fn text(&mut self, value: &str) {
        self.bytes(value.as_bytes());
    }

    pub(super) fn optional_text(&mut self, value: Option<&str>) {
        self.u8(value.is_some().into());
        if let Some(value) = value {
            self.text(value);
        }
    }

    pub(super) fn finish(self) -> Bytes {
        self.0.into()
    }
}

/// Each method returns `None` for a malformed field. Bytes after the last field are ignored, so that a release can add fields.
pub(super) struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn new(entry: &'a [u8]) -> Option<Self> {
        entry.strip_prefix(&[VERSION]).map(Self)
    }

    pub(super) fn u8(&mut self) -> Option<u8> {
        self.0.try_get_u8().ok()
    }

    pub(super) fn i32(&mut self) -> Option<i32> {
        self.0.try_get_i32_le().ok()
    }

    /// It is at most the number of bytes that are left.
    pub(super) fn count(&mut self) -> Option<usize> {
        let count = usize::try_from(self.i32()?).ok()?;
        (count <= self.0.len()).then_some(count)
    }

    pub(super) fn duration(&mut self) -> Option<Duration> {
        u64::try_from(self.i32()?).ok().map(Duration::from_millis)
    }

    pub(super) fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.count()?;
        self.0.split_off(..length)
    }

    pub(super) fn text(&mut self) -> Option<&'a str> {
        str::from_utf8(self.bytes()?).ok()
    }

    pub(super) fn optional_text(&mut self) -> Option<Option<&'a str>> {
        match self.u8()? {
            0 => Some(None),
            1 => self.text().map(Some),
            _ => None,
        }
    }
}
