//! The partitions in the subscriptions and assignments of classic consumers. `None` means that the bytes are malformed.
//!
//! ```text
//!  subscription: version i16, [topic string], user data, from version 1: [topic string, [owned partition i32]] ...
//!  assignment:   version i16, [topic string, [partition i32]], user data
//! ```
#![deny(clippy::indexing_slicing)]

use bytes::Buf;

use crate::groups::protocol::Profile;

/// Partitions by the name of their topic and their number.
type Named<'a> = Vec<(&'a str, u32)>;

/// What a member had when it joined. Only a cooperative one has anything.
pub(super) fn owned(profile: &Profile) -> Option<Named<'_>> {
    let mut bytes: &[u8] = &profile.protocols.first()?.1;
    let version = bytes.try_get_i16().ok()?;
    for _ in 0..bytes.try_get_i32().ok()? {
        name(&mut bytes)?;
    }
    user_data(&mut bytes)?;
    // kafkajs puts the version of its assignor on the layout of version 0.
    match version < 1 || bytes.is_empty() {
        true => Some(Vec::new()),
        false => partitions(&mut bytes),
    }
}

/// It refuses user data too: programs such as Streams depend on them, and the coordinator cannot compute them.
pub(super) fn assigned(mut bytes: &[u8]) -> Option<Named<'_>> {
    if bytes.is_empty() {
        return Some(Vec::new());
    }
    bytes.try_get_i16().ok()?;
    let partitions = partitions(&mut bytes)?;
    user_data(&mut bytes)?.is_empty().then_some(partitions)
}

fn partitions<'a>(bytes: &mut &'a [u8]) -> Option<Named<'a>> {
    let mut partitions = Vec::new();
    for _ in 0..bytes.try_get_i32().ok()? {
        let topic = name(bytes)?;
        for _ in 0..bytes.try_get_i32().ok()? {
            partitions.push((topic, bytes.try_get_u32().ok()?));
        }
    }
    Some(partitions)
}

fn name<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let length = usize::from(bytes.try_get_u16().ok()?);
    str::from_utf8(bytes.split_off(..length)?).ok()
}

/// Null counts as empty.
fn user_data<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(bytes.try_get_i32().ok()?).unwrap_or(0);
    bytes.split_off(..length)
}
