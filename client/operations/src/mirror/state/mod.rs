//! What a mirror keeps in its destination, so that `qute failover` needs no source: one topic, whose partitions are three maps.
//!
//! | file | holds |
//! | --- | --- |
//! | `map.rs` | a map in one partition |
//! | `links.rs` | partition 0: which topic is a copy of which |
//! | `runs.rs` | partition 1: the offsets that records have got in their copy |
//! | `positions.rs` | partition 2: where the groups and queues of the source are |
//!
//! Topics are named by their ids, so nothing applies to a recreated one. What the maps lack counts as unfinished.

pub(crate) mod links;
pub(crate) mod map;
pub(crate) mod positions;
pub(crate) mod runs;

use qute_client::{TopicDescription, TopicSpec};
use qute_proto::partition::hash_of;

const PREFIX: &str = "qute-mirror.";
const PARTITIONS: u32 = 3;

/// The topic of the mirror with this identity, which it shares with its standby.
pub(super) fn topic_name(identity: &str) -> String {
    format!("{PREFIX}{:08x}", hash_of(identity.as_bytes()))
}

pub(super) fn topic_spec(name: &str) -> TopicSpec {
    TopicSpec::new(name)
        .partitions(PARTITIONS)
        .config("retention_ms", "-1")
        .config("segment_bytes", "1048576")
}

pub(crate) fn is_state(topic: &TopicDescription) -> bool {
    let hash = topic.name.strip_prefix(PREFIX);
    hash.is_some_and(|it| it.len() == 8 && u32::from_str_radix(it, 16).is_ok())
}
