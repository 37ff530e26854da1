//! The rules by which Kafka's clients choose the partition of a key.

use qute_proto::partition::{Partitioner, crc32_partition_of, murmur2_partition_of};

/// A rule by which Kafka's clients choose the partition of a key. All writers of a topic need the same rule, or the records
/// of a key are split among partitions. See [`crate::ProducerConfig::kafka_partitioner`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum KafkaPartitioner {
    /// The default of Java's client, kafka-python, aiokafka and kafkajs.
    Murmur2,
    /// The default of librdkafka, and so of kcat and confluent-kafka. The empty key, which they spread at random, gets
    /// partition 0.
    Crc32,
}

impl KafkaPartitioner {
    /// The partition of a key in a topic with so many partitions; 0 if there are none.
    #[must_use]
    pub fn partition_of(self, key: &[u8], partitions: u32) -> u32 {
        match self {
            Self::Murmur2 => murmur2_partition_of(key, partitions),
            Self::Crc32 => crc32_partition_of(key, partitions),
        }
    }
}

#[doc(hidden)]
impl From<KafkaPartitioner> for Partitioner {
    fn from(rule: KafkaPartitioner) -> Self {
        match rule {
            KafkaPartitioner::Murmur2 => Self::Murmur2,
            KafkaPartitioner::Crc32 => Self::Crc32,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values are results of aiokafka and zlib.
    #[test]
    fn keys_of_each_length_get_the_partitions_of_kafka_clients() {
        let keys = ["", "a", "UA", "JFK", "key1", "N14228", "Zürich→"].map(str::as_bytes);
        let partitions = |rule: KafkaPartitioner| keys.map(|key| rule.partition_of(key, 1000));
        assert_eq!(
            partitions(KafkaPartitioner::Murmur2),
            [681, 524, 98, 365, 940, 568, 507]
        );
        assert_eq!(
            partitions(KafkaPartitioner::Crc32),
            [0, 907, 520, 919, 496, 166, 488]
        );
        assert_eq!(KafkaPartitioner::Crc32.partition_of(b"k", 0), 0);
    }
}
