//! Lists of entries in requests, responses and checkpoints, and the limits of one group's entries.
//!
//! A list is a sequence of length-delimited `GroupEntry` messages. It is no repeated field, because a decoder would then allocate
//! millions of empty items for one request before anything could count them.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;

use super::refusal::refuse;
use crate::v1::{self, ErrorCode, GroupEntry};

/// The header and the values of one group. They fit into one request and one log entry. It is a part of the format.
pub const BYTES_MAX: usize = 6 << 20;
/// Listings have the headers of 1,000 groups.
pub const HEADER_BYTES_MAX: usize = 1024;
/// What an entry counts besides its key and its value. It is a part of the format.
const OVERHEAD_BYTES: usize = 128;
/// A list can delete all entries of a full group, and put as many others.
const ITEMS_MAX: usize = 2 * BYTES_MAX / OVERHEAD_BYTES;

/// The values of a group, by key.
pub type Values = BTreeMap<String, Bytes>;

/// What an entry counts towards the limits.
#[must_use]
pub fn bytes_of(key: &str, value: &[u8]) -> usize {
    OVERHEAD_BYTES + key.len() + value.len()
}

/// Checks that the entries of a group may take so many bytes.
///
/// # Errors
/// `GROUP_LIMIT`.
pub fn check_size(group: &str, bytes: usize) -> Result<(), v1::Error> {
    if bytes <= BYTES_MAX {
        return Ok(());
    }
    let text = format!(
        "the entries of group `{group}` would take {bytes} bytes, and {BYTES_MAX} are allowed"
    );
    refuse(ErrorCode::GroupLimit, text)
}

/// The list that makes `new` of `old`.
#[must_use]
pub fn difference(old: &Values, new: &Values) -> Bytes {
    let deleted = old.keys().filter(|key| !new.contains_key(*key));
    let put = new
        .iter()
        .filter(|(key, value)| old.get(*key) != Some(*value));
    let mut list = Vec::new();
    for key in deleted.chain(put.map(|(key, _)| key)) {
        let entry = GroupEntry {
            key: key.clone(),
            value: new.get(key).cloned(),
        };
        list.extend(entry.encode_length_delimited_to_vec());
    }
    list.into()
}

/// The list of all these values.
#[must_use]
pub fn encode(values: &Values) -> Bytes {
    difference(&Values::new(), values)
}

/// Reads what [`encode`] has written. `None`: it is malformed.
#[must_use]
pub fn decode(list: &[u8]) -> Option<Values> {
    let changes = changes(list)?.into_iter();
    changes.map(|(key, value)| Some((key, value?))).collect()
}

/// The last change of each key. The values are copies, so that a small one does not keep a large request in memory.
pub(super) fn changes(mut list: &[u8]) -> Option<BTreeMap<String, Option<Bytes>>> {
    let mut changes = BTreeMap::new();
    for _ in 0..=ITEMS_MAX {
        if list.is_empty() {
            return Some(changes);
        }
        let entry = GroupEntry::decode_length_delimited(&mut list).ok()?;
        changes.insert(entry.key, entry.value);
    }
    None
}
