//! How much of each topic has come in and gone out.

use parking_lot::Mutex;
use qute_env::collections::HashMap;
use qute_proto::batch::BatchHeader;
use qute_proto::ids::TopicId;

use crate::directory::topics::TopicDirectory;

/// Records, and the bytes of their batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    pub records: u64,
    pub bytes: u64,
}

impl Volume {
    /// Bytes that are no batch have no records.
    pub(super) fn of_batch(batch: &[u8]) -> Self {
        Self {
            records: BatchHeader::parse(batch).map_or(0, |it| it.record_count.into()),
            bytes: batch.len() as u64,
        }
    }
}

impl std::ops::AddAssign for Volume {
    fn add_assign(&mut self, other: Self) {
        self.records += other.records;
        self.bytes += other.bytes;
    }
}

/// The traffic of one topic on this broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopicTraffic {
    pub produced: Volume,
    pub fetched: Volume,
}

/// The counts belong to topics and not to replicas, so they do not fall when a replica moves away.
#[derive(Default)]
pub(super) struct Traffic(Mutex<HashMap<TopicId, TopicTraffic>>);

impl Traffic {
    pub(super) fn count(
        &self,
        topic: TopicId,
        topics: &TopicDirectory,
        add: impl FnOnce(&mut TopicTraffic),
    ) {
        let mut all = self.0.lock();
        if let Some(traffic) = all.get_mut(&topic) {
            return add(traffic);
        }
        // A full table would grow now.
        if all.len() == all.capacity() {
            all.retain(|topic, _| topics.exists(*topic));
        }
        add(all.entry(topic).or_default());
    }

    pub(super) fn of(&self, topic: TopicId) -> Option<TopicTraffic> {
        self.0.lock().get(&topic).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::topics::TopicEntry;

    #[test]
    fn deleted_topics_are_forgotten_and_others_keep_their_counts() {
        let id = |number| TopicId(uuid::Uuid::from_u128(number));
        let (traffic, topics) = (Traffic::default(), TopicDirectory::default());
        let entry = TopicEntry {
            name: "t".to_owned(),
            partitions: 1,
        };
        topics.set([(id(0), entry)].into(), []);
        for number in 0..1000 {
            traffic.count(id(number), &topics, |it| it.produced.records += 1);
        }
        assert_eq!(traffic.of(id(0)).unwrap().produced.records, 1);
        assert!(traffic.0.lock().len() < 100);
    }
}
