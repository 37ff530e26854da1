//! Little-endian reading and writing of fixed fields, without panics.

use std::io;

use bytes::BufMut as _;

/// Reads fields one after another; `None` once the bytes run out.
pub(crate) struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*head)
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn bytes(&mut self, len: usize) -> Option<&'a [u8]> {
        let (head, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(head)
    }

    /// A u32 length, then so many bytes.
    pub(crate) fn sized(&mut self) -> Option<&'a [u8]> {
        let len = self.u32()?;
        self.bytes(len as usize)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

/// A length or a position, as the formats store it.
pub(crate) fn u32_of(value: impl TryInto<u32>) -> io::Result<u32> {
    value
        .try_into()
        .map_err(|_| io::Error::other("a length or position does not fit into 32 bits"))
}

/// Appends what [`Reader::sized`] reads.
pub(crate) fn put_sized(out: &mut Vec<u8>, bytes: &[u8]) -> io::Result<()> {
    out.put_u32_le(u32_of(bytes.len())?);
    out.extend_from_slice(bytes);
    Ok(())
}
