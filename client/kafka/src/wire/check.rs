//! Walks over a request by a description of its fields, and allocates nothing.

use crate::error::{Close, Reason};

/// The layout of a field. Whether it may be null is left to the decoder.
#[derive(Debug, Clone, Copy)]
pub(super) enum Field {
    /// A number, a flag or an id of so many bytes.
    Fixed(usize),
    Text,
    Blob,
    /// An array of plain values.
    List(&'static Field),
    /// An array of structures.
    Rows(&'static [Field]),
    /// A field of this version and all later ones.
    Since(i16, &'static Field),
    /// A field of this version and all earlier ones.
    Until(i16, &'static Field),
}

pub(super) struct Cursor<'a> {
    rest: &'a [u8],
    version: i16,
    /// Lengths are varints, and each structure ends with tagged fields.
    is_flexible: bool,
    elements: usize,
    elements_max: usize,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(rest: &'a [u8], elements_max: usize) -> Self {
        Self {
            rest,
            version: 0,
            is_flexible: false,
            elements: 0,
            elements_max,
        }
    }

    pub(super) fn remaining(&self) -> usize {
        self.rest.len()
    }

    pub(super) fn elements(&self) -> usize {
        self.elements
    }

    /// Passes the tagged fields of the header. The client id before them has the classic layout in all versions.
    pub(super) fn begin_body(&mut self, version: i16, is_flexible: bool) -> Result<(), Close> {
        (self.version, self.is_flexible) = (version, is_flexible);
        self.fields(&[])
    }

    /// Passes one structure. No tagged field of an offered version holds an array, so their contents need no check.
    pub(super) fn fields(&mut self, fields: &[Field]) -> Result<(), Close> {
        fields.iter().try_for_each(|field| self.field(field))?;
        let tags = if self.is_flexible { self.varint()? } else { 0 };
        for _ in 0..self.count(tags)? {
            let (_tag, size) = (self.varint()?, self.varint()?);
            self.take(size)?;
        }
        Ok(())
    }

    /// Passes one structure, and returns it as it is encoded.
    pub(super) fn bytes_of(&mut self, fields: &[Field]) -> Result<&'a [u8], Close> {
        let start = self.rest;
        self.fields(fields)?;
        Ok(start.split_at(start.len() - self.rest.len()).0)
    }

    pub(super) fn field(&mut self, field: &Field) -> Result<(), Close> {
        match *field {
            Field::Fixed(bytes) => self.take(bytes).map(drop),
            Field::Text => self.text().map(drop),
            Field::Blob => self.length().and_then(|bytes| self.take(bytes)).map(drop),
            Field::List(value) => (0..self.array()?).try_for_each(|_| self.field(value)),
            Field::Rows(fields) => (0..self.array()?).try_for_each(|_| self.fields(fields)),
            Field::Since(first, field) if self.version >= first => self.field(field),
            Field::Until(last, field) if self.version <= last => self.field(field),
            Field::Since(..) | Field::Until(..) => Ok(()),
        }
    }

    pub(super) fn text(&mut self) -> Result<&'a [u8], Close> {
        let bytes = if self.is_flexible {
            self.length()?
        } else {
            classic_length(self.int16()?.into())?
        };
        // Answers repeat strings, also to clients whose versions have lengths of 16 bits.
        i16::try_from(bytes)
            .map_err(|_| Reason::Malformed.because("a string has more than 32,767 bytes"))?;
        self.take(bytes)
    }

    pub(super) fn array(&mut self) -> Result<usize, Close> {
        let length = self.length()?;
        self.count(length)
    }

    fn count(&mut self, elements: usize) -> Result<usize, Close> {
        if elements > self.rest.len() {
            return Err(cut_off());
        }
        self.elements += elements;
        if self.elements > self.elements_max {
            return Err(
                Reason::Limit.because(format!("it has more than {} elements", self.elements_max))
            );
        }
        Ok(elements)
    }

    /// Null counts as empty.
    fn length(&mut self) -> Result<usize, Close> {
        if self.is_flexible {
            return Ok(self.varint()?.saturating_sub(1));
        }
        classic_length(self.int32()?)
    }

    fn varint(&mut self) -> Result<usize, Close> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.chunk()?;
            // The decoder would drop the upper bits, and so read another number than this check.
            if shift == 28 && byte > 0x0f {
                break;
            }
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Reason::Malformed.because("a varint has more than 32 bits"))
    }

    pub(super) fn int16(&mut self) -> Result<i16, Close> {
        self.chunk().map(i16::from_be_bytes)
    }

    pub(super) fn int32(&mut self) -> Result<i32, Close> {
        self.chunk().map(i32::from_be_bytes)
    }

    pub(super) fn int64(&mut self) -> Result<i64, Close> {
        self.chunk().map(i64::from_be_bytes)
    }

    fn chunk<const N: usize>(&mut self) -> Result<[u8; N], Close> {
        let (chunk, rest) = self.rest.split_first_chunk().ok_or_else(cut_off)?;
        self.rest = rest;
        Ok(*chunk)
    }

    fn take(&mut self, bytes: usize) -> Result<&'a [u8], Close> {
        self.rest.split_off(..bytes).ok_or_else(cut_off)
    }
}

fn classic_length(length: i32) -> Result<usize, Close> {
    let length = if length == -1 { 0 } else { length };
    usize::try_from(length).map_err(|_| Reason::Malformed.because("a length is negative"))
}

fn cut_off() -> Close {
    Reason::Malformed.because("a field reaches beyond the end of the request")
}
