//! The subscriptions and assignments of Kafka's consumers, as far as all their versions agree.
//!
//! ```text
//!  subscription: version i16, [topic string], user data ...
//!  assignment:   version i16, [topic string, [partition i32]], user data ...
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes};

/// The protocol type whose members send these.
pub(super) const CONSUMER: &str = "consumer";

/// The topics of a subscription, or `None` if it is malformed.
pub(super) fn topics(mut bytes: &[u8]) -> Option<BTreeSet<&str>> {
    bytes.try_get_i16().ok()?;
    let mut topics = BTreeSet::new();
    for _ in 0..bytes.try_get_i32().ok()? {
        let length = usize::from(bytes.try_get_u16().ok()?);
        topics.insert(str::from_utf8(bytes.split_off(..length)?).ok()?);
    }
    Some(topics)
}

/// The subscription and the assignment of a member that reads these topics and has these partitions.
pub(super) fn encode(partitions: &BTreeMap<&str, Vec<u32>>) -> [Bytes; 2] {
    let count = |length: usize| i32::try_from(length).unwrap_or(i32::MAX);
    [false, true].map(|is_assignment| {
        let mut out = vec![0, 0];
        out.put_i32(count(partitions.len()));
        for (topic, numbers) in partitions {
            out.put_i16(i16::try_from(topic.len()).unwrap_or(i16::MAX));
            out.put_slice(topic.as_bytes());
            if is_assignment {
                out.put_i32(count(numbers.len()));
                out.extend(numbers.iter().flat_map(|it| it.to_be_bytes()));
            }
        }
        out.put_i32(0);
        out.into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layouts_are_those_of_version_0_and_a_cut_or_overstated_list_is_refused() {
        let [subscription, assignment] = encode(&[("ab", vec![7])].into());
        assert_eq!(*subscription, *b"\0\0\0\0\0\x01\0\x02ab\0\0\0\0");
        assert_eq!(
            *assignment,
            *b"\0\0\0\0\0\x01\0\x02ab\0\0\0\x01\0\0\0\x07\0\0\0\0"
        );
        assert_eq!(topics(&subscription), Some(["ab"].into()));
        for length in 0..10 {
            assert_eq!(topics(&subscription[..length]), None);
        }
        assert_eq!(topics(b"\0\0\x7f\xff\xff\xff\0\0"), None);
    }
}
