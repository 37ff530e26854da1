//! Warns of Kafka's producers that place keys otherwise than their topic says. They cannot learn its partitioner.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use qute_client::raw::Topic;
use qute_proto::ids::TopicId;
use tokio::time::Instant;

use crate::context::Context;
use crate::records::Incoming;

/// For each login, one key of a topic is checked in this time.
const INTERVAL: Duration = Duration::from_secs(10);
/// Larger batches are not decompressed again.
const BODY_BYTES_MAX: usize = 1 << 20;

/// When each topic was last checked.
#[derive(Default)]
struct Samples(Mutex<BTreeMap<TopicId, Instant>>);

impl Samples {
    fn is_due(&self, topic: TopicId) -> bool {
        let mut taken = self.0.lock();
        let is_due = taken.get(&topic).is_none_or(|at| at.elapsed() >= INTERVAL);
        if is_due {
            taken.retain(|_, at| at.elapsed() < INTERVAL);
            taken.insert(topic, Instant::now());
        }
        is_due
    }
}

/// The batch is stored all the same, since a program may choose its partitions.
pub(super) fn check(cx: &Context, topic: &Topic, partition: u32, incoming: &Incoming) {
    if let Some(named) = topic.partitioner()
&& cx.caller.state(Samples::default).is_due(topic.id())
// librdkafka spreads empty keys at random.
&& let Some(key) = incoming.first_key(BODY_BYTES_MAX).filter(|it| !it.is_empty())
&& named.partition_of(&key, topic.key_ranges()) != partition
    {
        tracing::warn!(
            client = &*cx.client_id,
            topic = topic.name(),
            partition,
            "a producer has put a key into another partition than the topic's partitioner={named} does, so the records of a key can be split: give all writers the same partitioner"
        );
    }
}
