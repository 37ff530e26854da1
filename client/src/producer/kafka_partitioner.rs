//! The rules by which Kafka's clients choose the partition of a key.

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
        let hash = match self {
            Self::Murmur2 => murmur2(key) & 0x7fff_ffff,
            Self::Crc32 => crc32(key),
        };
        hash.checked_rem(partitions).unwrap_or(0)
    }
}

/// The 32-bit MurmurHash2 with Kafka's seed.
fn murmur2(key: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    let multiply = |value: u32| value.wrapping_mul(0x5bd1_e995);
    let (words, tail) = key.as_chunks::<4>();
    let mut hash = SEED ^ u32::try_from(key.len()).unwrap_or(u32::MAX);
    for word in words {
        let word = multiply(u32::from_le_bytes(*word));
        hash = multiply(hash) ^ multiply(word ^ (word >> 24));
    }
    if !tail.is_empty() {
        let word = tail
            .iter()
            .rfold(0, |word, it| (word << 8) | u32::from(*it));
        hash = multiply(hash ^ word);
    }
    hash = multiply(hash ^ (hash >> 13));
    hash ^ (hash >> 15)
}

/// The CRC-32 of IEEE 802.3. Keys are short, so it needs no table.
fn crc32(key: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0xedb8_8320);
    let add = |crc: u32, byte: &u8| (0..8).fold(crc ^ u32::from(*byte), shift);
    !key.iter().fold(u32::MAX, add)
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
