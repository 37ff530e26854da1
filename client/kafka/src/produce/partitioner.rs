//! Warns of Kafka's producers that place keys otherwise than Qute's clients do. They cannot learn a topic's partitioner.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use qute_client::raw::Topic;
use qute_proto::ids::TopicId;
use qute_proto::partition::Partitioner;
use tokio::time::Instant;

use crate::context::Context;
use crate::records::Incoming;

/// For each login, so many keys of a topic are checked in each [`INTERVAL`]. Two partitioners often agree on a single key.
const SAMPLES: u32 = 8;
const INTERVAL: Duration = Duration::from_secs(10);
/// A topic that names no partitioner is fine while only Kafka's clients write it, so its warning is rare.
const UNNAMED_PAUSE: Duration = Duration::from_hours(24);
/// Larger batches are not decompressed again.
const BODY_BYTES_MAX: usize = 1 << 20;

/// A change of the setting ends a pause.
type Key = (TopicId, bool);

/// How many keys of each topic may still be checked, and until when.
#[derive(Default)]
struct Samples(Mutex<BTreeMap<Key, (u32, Instant)>>);

impl Samples {
    fn take(&self, key: Key) -> bool {
        let (mut topics, now) = (self.0.lock(), Instant::now());
        if let Some((left, _)) = topics.get_mut(&key).filter(|(_, until)| now < *until) {
            return std::mem::replace(left, left.saturating_sub(1)) > 0;
        }
        topics.retain(|_, (_, until)| now < *until);
        topics.insert(key, (SAMPLES - 1, now + INTERVAL));
        true
    }

    fn pause(&self, key: Key, time: Duration) {
        self.0.lock().insert(key, (0, Instant::now() + time));
    }
}

/// The batch is stored all the same, since a program may choose its partitions.
pub(super) fn check(cx: &Context, topic: &Topic, partition: u32, incoming: &Incoming) {
    let (named, ranges) = (topic.partitioner(), topic.key_ranges());
    let samples = cx.caller.state(Samples::default);
    let sampled = (topic.id(), named.is_some());
    if ranges.partitions() == 1 || !samples.take(sampled) {
        return;
    }
    let rule = named.unwrap_or(Partitioner::Ranges);
    // librdkafka spreads empty keys at random.
    let is_moved = |key: Vec<u8>| !key.is_empty() && rule.partition_of(&key, ranges) != partition;
    if !incoming.first_key(BODY_BYTES_MAX).is_some_and(is_moved) {
        return;
    }
    let (client, topic) = (&*cx.client_id, topic.name());
    if named.is_some() {
        samples.pause(sampled, INTERVAL);
        tracing::warn!(
            client,
            topic,
            partition,
            "a producer has put a key into another partition than the topic's partitioner={rule} does, so the records of a key can be split: give all writers the same partitioner"
        );
    } else {
        samples.pause(sampled, UNNAMED_PAUSE);
        tracing::warn!(
            client,
            topic,
            "Qute's own clients would put the keys of this producer into other partitions, and so split the records of a key: before one of them writes the topic, run `qute topic alter {topic} --set partitioner=murmur2` to follow Java's client, or set crc32 to follow librdkafka"
        );
    }
}
