//! Where the records of a dump of Kafka go. Pure.
//!
//! They keep their partitions, because Kafka's producers will put the next records of their keys there. If the topic or a flag
//! names a partitioner, that places the keys.

use qute_proto::partition::{KeyRanges, Partitioner};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finding {
    /// The named partitioner moves a key.
    Moved(Partitioner),
    TooFewPartitions,
    /// No default of Kafka's clients puts a key where it is.
    UnlikeKafka,
    UnlikeRanges,
}

pub(super) struct KafkaDump {
    topic: String,
    ranges: KeyRanges,
    partitioner: Option<Partitioner>,
    told: Vec<Finding>,
}

impl KafkaDump {
    pub(super) fn new(topic: &str, ranges: KeyRanges, partitioner: Option<Partitioner>) -> Self {
        Self {
            topic: topic.to_owned(),
            ranges,
            partitioner,
            told: Vec::new(),
        }
    }

    /// The partition of a record that Kafka had in `original`. `None` leaves it to the key.
    pub(super) fn partition(&self, key: Option<&[u8]>, original: u32) -> Option<u32> {
        match key.and(self.partitioner) {
            Some(_) => None,
            None => original.checked_rem(self.ranges.partitions()),
        }
    }

    /// Each warning is given once.
    pub(super) fn warning(&mut self, key: Option<&[u8]>, original: u32) -> Option<String> {
        let finding = self
            .find(key, original)
            .filter(|it| !self.told.contains(it))?;
        self.told.push(finding);
        let (topic, count) = (&self.topic, self.ranges.partitions());
        Some(match finding {
            Finding::Moved(named) => format!(
                "the partitioner {named} moves keys out of the partitions that they had in Kafka; --keep-partitions leaves them there"
            ),
            Finding::TooFewPartitions => format!(
                "{topic} has no partition {original}, so such records go to their partition modulo {count}, where producers may not put their keys; create the topic with as many partitions as in Kafka, or with the setting `partitioner`"
            ),
            Finding::UnlikeKafka => format!(
                "records keep their partitions, but among {count} partitions, neither Java's client nor librdkafka would put this key there; check that {topic} has as many as in Kafka"
            ),
            Finding::UnlikeRanges => format!(
                "records keep their partitions, but Qute's own producers would put their keys elsewhere; `qute topic alter {topic} --set partitioner=murmur2` makes them follow Java's client, and crc32 librdkafka"
            ),
        })
    }

    fn find(&self, key: Option<&[u8]>, original: u32) -> Option<Finding> {
        if self.partitioner.is_none() && original >= self.ranges.partitions() {
            return Some(Finding::TooFewPartitions);
        }
        // librdkafka spreads empty keys at random.
        let key = key.filter(|it| !it.is_empty())?;
        let moves = |rule: Partitioner| rule.partition_of(key, &self.ranges) != original;
        match self.partitioner {
            Some(named) => moves(named).then_some(Finding::Moved(named)),
            None if moves(Partitioner::Murmur2) && moves(Partitioner::Crc32) => {
                Some(Finding::UnlikeKafka)
            }
            None => moves(Partitioner::Ranges).then_some(Finding::UnlikeRanges),
        }
    }
}
