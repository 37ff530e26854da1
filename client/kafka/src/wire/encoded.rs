//! Answers that are written field by field, for versions that `kafka-protocol` lacks.

use bytes::{BufMut, BytesMut};

use super::Response;

/// The body of an answer. Its counts and strings are small or come from a request, so they fit their fields.
#[derive(Default)]
pub(crate) struct Encoded(Vec<u8>);

impl Encoded {
    pub(super) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.put_slice(bytes);
        self
    }

    pub(super) fn int16(&mut self, value: i16) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(super) fn int32(&mut self, value: i32) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(super) fn int64(&mut self, value: i64) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(super) fn count(&mut self, count: usize) -> &mut Self {
        self.0.put_uint(count as u64, 4);
        self
    }

    pub(super) fn text(&mut self, text: &[u8]) -> &mut Self {
        self.0.put_uint(text.len() as u64, 2);
        self.raw(text)
    }

    pub(super) fn optional(&mut self, text: Option<&str>) -> &mut Self {
        match text {
            Some(text) => self.text(text.as_bytes()),
            None => self.int16(-1),
        }
    }
}

impl Response for Encoded {
    fn size(&self, _version: i16) -> Result<usize, String> {
        Ok(self.0.len())
    }

    fn write(&self, frame: &mut BytesMut, _version: i16) -> Result<(), String> {
        frame.put_slice(&self.0);
        Ok(())
    }
}
