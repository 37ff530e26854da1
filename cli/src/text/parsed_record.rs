//! What the readers of records in JSON return: a record, or the reason why a line is none.

use std::time::SystemTime;

use bytes::Bytes;
use qute_proto::batch::RecordHeader;

/// A record that was read.
#[derive(Debug, PartialEq, Eq)]
pub struct ParsedRecord {
    /// Where it was.
    pub partition: Option<u32>,
    /// The time that its producer gave it.
    pub timestamp: Option<SystemTime>,
    /// Its key.
    pub key: Option<Bytes>,
    /// Its value.
    pub value: Option<Bytes>,
    /// Its headers, in order.
    pub headers: Vec<RecordHeader>,
}

pub(super) fn reason(error: serde_json::Error) -> String {
    error
        .to_string()
        .replace(" at line 1 column ", " at column ")
}
