//! The check of a broker's disk, and which topics fill it. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use indicatif::BinaryBytes;
use qute_client::{BrokerId, BrokerStatus, StorageSpace};

use super::report::{Check, fail, named, ok, warn};

/// Of a disk, this part left is little.
const DISK_LITTLE: u64 = 10;
/// With less than this above the reserve, a broker counts its disk as full. It refuses each batch that does not fit, so the
/// free space seldom falls to the reserve itself.
const DISK_ROOM_MIN_BYTES: u64 = 8 << 20;
const LARGEST_MAX: usize = 3;

/// A partition with a replica on a disk that is short of space.
pub(super) struct PartitionSize {
    pub topic: String,
    /// The brokers of its replicas.
    pub brokers: Vec<BrokerId>,
    /// The leader's size, which stands for that of each replica. `None` if no leader has told it.
    pub bytes: Option<u64>,
}

fn room_bytes(space: StorageSpace) -> u64 {
    space.available_bytes.saturating_sub(space.reserve_bytes)
}

/// Whether the check warns or fails.
pub(super) fn is_short(space: StorageSpace) -> bool {
    room_bytes(space) < DISK_ROOM_MIN_BYTES.max(space.reserve_bytes)
        || space.available_bytes < space.total_bytes / DISK_LITTLE
}

pub(super) fn check(status: &BrokerStatus, sizes: &[PartitionSize]) -> Option<Check> {
    let (name, space) = (named(status), status.storage?);
    let mut told = format!(
        "{} free of {}, {} in reserve",
        BinaryBytes(space.available_bytes),
        BinaryBytes(space.total_bytes),
        BinaryBytes(space.reserve_bytes)
    );
    if !is_short(space) {
        return Some(ok("disk", &name, told));
    }
    let mut advice = "give the disk more space, or trim or delete topics".to_owned();
    match largest_topics(status.id, sizes) {
        Some(topics) => told = format!("{told}; largest topics: {topics}"),
        None => {
            advice += "; `curl HOST:PORT/metrics` at the broker's HTTP port shows their sizes as qute_partition_size_bytes"
        }
    }
    Some(if room_bytes(space) < DISK_ROOM_MIN_BYTES {
        let message =
            format!("full, records that do not fit above the reserve are refused: {told}");
        fail("disk", &name, message, advice)
    } else {
        warn("disk", &name, format!("little space left: {told}"), advice)
    })
}

/// The topics that take the most space on this broker, with their sizes there. `None` if none is known to take any.
fn largest_topics(broker: BrokerId, sizes: &[PartitionSize]) -> Option<String> {
    let (mut topics, mut is_complete) = (BTreeMap::<&str, u64>::new(), true);
    for size in sizes.iter().filter(|it| it.brokers.contains(&broker)) {
        *topics.entry(&size.topic).or_default() += size.bytes.unwrap_or(0);
        is_complete &= size.bytes.is_some();
    }
    let mut topics = Vec::from_iter(topics.into_iter().filter(|(_, bytes)| *bytes > 0));
    topics.sort_by_key(|(_, bytes)| Reverse(*bytes));
    let largest = topics.iter().take(LARGEST_MAX);
    let largest = largest.map(|(topic, bytes)| format!("{topic} {}", BinaryBytes(*bytes)));
    let largest = Vec::from_iter(largest).join(", ");
    let doubt = match is_complete {
        true => "",
        false => " (not all partitions could be measured)",
    };
    (!topics.is_empty()).then(|| format!("{largest}{doubt}"))
}
