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

pub(super) fn assigned(bytes: &[u8]) -> Option<Named<'_>> {
    Some(assignment(bytes)?.0)
}

/// Whether the coordinator can make such assignments. It cannot compute the user data that programs such as Streams depend on.
/// Those of the sticky assignor are only librdkafka's copy of the member's own.
pub(super) fn is_plain(assignor: &str, bytes: &[u8]) -> bool {
    assignment(bytes).is_some_and(|(_, data)| data.is_empty() || assignor == "cooperative-sticky")
}

fn assignment(mut bytes: &[u8]) -> Option<(Named<'_>, &[u8])> {
    if bytes.is_empty() {
        return Some((Vec::new(), bytes));
    }
    bytes.try_get_i16().ok()?;
    Some((partitions(&mut bytes)?, user_data(&mut bytes)?))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_data_prevent_a_change_of_protocol_unless_the_sticky_assignor_has_copied_them() {
        let bytes = b"\0\0\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x05\0\0\0\x01x";
        assert_eq!(assigned(bytes), Some(vec![("t", 5)]));
        assert!(is_plain("cooperative-sticky", bytes));
        assert!(!is_plain("stream", bytes));
    }
}
