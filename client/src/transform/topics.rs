//! The output topics of a transform, and which partition a result goes to.

use std::collections::BTreeMap;
use std::sync::Arc;

use qute_proto::ids::TopicId;
use qute_proto::internal::Layout;
use qute_proto::partition::{KeyRanges, Partitioner};

use crate::error::{Code, Error, Result};
use crate::record::Record;
use crate::routing::{Routing, Topic, TopicsInUse};

struct OutputTopic {
    /// The view with the most partitions.
    topic: Arc<Topic>,
    /// As the newest view has it.
    partitioner: Option<Partitioner>,
    /// As they were with fewer partitions.
    ranges: BTreeMap<u32, KeyRanges>,
    _in_use: TopicsInUse,
}

#[derive(Default)]
pub(super) struct OutputTopics(BTreeMap<TopicId, OutputTopic>);

impl OutputTopics {
    /// Notes a view of a topic.
    ///
    /// # Errors
    /// Another topic had this name before.
    pub(super) fn learn(&mut self, topic: &Arc<Topic>, routing: &Arc<Routing>) -> Result<()> {
        if let Some(known) = self.0.get_mut(&topic.id) {
            if known.topic.partitions() < topic.partitions() {
                known.topic = Arc::clone(topic);
            }
            if known.partitioner != topic.partitioner {
                // The results of a slow handler come with an older view.
                let newest = routing
                    .known_topic(&topic.name)
                    .filter(|it| it.id == topic.id);
                known.partitioner = newest.map_or(topic.partitioner, |it| it.partitioner);
            }
            return Ok(());
        }
        if self.0.values().any(|known| known.topic.name == topic.name) {
            let error = Error::new(
                Code::TopicRecreated,
                "the output topic was deleted and recreated",
            );
            return Err(error.with_topic(&topic.name));
        }
        let known = OutputTopic {
            topic: Arc::clone(topic),
            partitioner: topic.partitioner,
            ranges: BTreeMap::new(),
            _in_use: TopicsInUse::of(routing, &topic.name),
        };
        self.0.insert(topic.id, known);
        Ok(())
    }

    pub(super) fn get(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.0.get(&id).map(|known| &known.topic)
    }

    pub(super) fn layout(&self, id: TopicId) -> Layout {
        self.0
            .get(&id)
            .map_or_else(Layout::default, |known| Layout {
                partitions: known.topic.partitions(),
                partitioner: known.partitioner.unwrap_or_default(),
            })
    }

    /// Where a result goes under this layout. `None` if fewer partitions are known.
    ///
    /// Without a key, the input's partition and offset are the key. All releases have to agree on that.
    pub(super) fn partition_of(
        &mut self,
        id: TopicId,
        layout: Layout,
        record: &Record,
        input: (u32, u64),
    ) -> Option<u32> {
        if record.partition.is_some() {
            return record.partition;
        }
        let partitions = layout.partitions;
        let known = self
            .0
            .get_mut(&id)
            .filter(|it| partitions <= it.topic.partitions())?;
        let ranges = known.ranges.entry(partitions).or_insert_with(|| {
            // The first hash of a partition never changes.
            let first_hashes = (0..partitions).zip(known.topic.key_ranges.first_hashes());
            KeyRanges::from_first_hashes(first_hashes.map(|(_, hash)| hash))
                .unwrap_or_else(|| KeyRanges::equal(partitions))
        });
        Some(match &record.key {
            Some(key) => layout.partitioner.partition_of(key, ranges),
            None => ranges
                .partition_of(&(u128::from(input.0) << 64 | u128::from(input.1)).to_le_bytes()),
        })
    }
}
