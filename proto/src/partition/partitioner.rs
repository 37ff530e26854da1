//! The partitioners that a topic can name, and the hashes of Kafka's clients.

use std::fmt;

use super::{KeyRanges, remainder_partition_of};
use crate::topic::PARTITIONER;

/// How a key selects its partition. All but [`Self::Ranges`] take a hash modulo the number of partitions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Partitioner {
    /// By the topic's [`KeyRanges`].
    #[default]
    Ranges,
    /// As Kafka's Java client does.
    Murmur2,
    /// As librdkafka does.
    Crc32,
    /// As the release of feature level 1 does.
    Remainder,
}

impl Partitioner {
    /// All that a topic can name.
    pub const ALL: [Self; 4] = [Self::Ranges, Self::Murmur2, Self::Crc32, Self::Remainder];

    fn name(self) -> &'static str {
        match self {
            Self::Ranges => "ranges",
            Self::Murmur2 => "murmur2",
            Self::Crc32 => "crc32",
            Self::Remainder => "remainder",
        }
    }

    /// Reads a value of the topic setting. `auto` names none.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name() == name)
    }

    /// The partitioner that the settings of a topic name.
    pub fn of<'a>(config: impl IntoIterator<Item = (&'a String, &'a String)>) -> Option<Self> {
        let (_, name) = config.into_iter().find(|(key, _)| *key == PARTITIONER)?;
        Self::parse(name)
    }

    /// Whether added partitions can keep the order of keys. Otherwise keys also move between the present partitions.
    #[must_use]
    pub fn can_grow_in_order(self) -> bool {
        self == Self::Ranges
    }

    /// The partition of a key in a topic with these ranges.
    #[inline]
    #[must_use]
    pub fn partition_of(self, key: &[u8], ranges: &KeyRanges) -> u32 {
        match self {
            Self::Ranges => ranges.partition_of(key),
            Self::Murmur2 => murmur2_partition_of(key, ranges.partitions()),
            Self::Crc32 => crc32_partition_of(key, ranges.partitions()),
            Self::Remainder => remainder_partition_of(key, ranges.partitions()),
        }
    }
}

impl fmt::Display for Partitioner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The partition of a key by [`Partitioner::Murmur2`]. 0 if there are no partitions.
#[must_use]
pub fn murmur2_partition_of(key: &[u8], partitions: u32) -> u32 {
    let hash = murmur2(key) & 0x7fff_ffff;
    hash.checked_rem(partitions).unwrap_or(0)
}

/// The partition of a key by [`Partitioner::Crc32`]. 0 if there are no partitions.
#[must_use]
pub fn crc32_partition_of(key: &[u8], partitions: u32) -> u32 {
    crc32(key).checked_rem(partitions).unwrap_or(0)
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

    /// Both hashes of this key have their top bit set.
    #[test]
    fn top_bit_is_masked_by_murmur2_and_counts_for_crc32() {
        for (name, expected) in [("murmur2", [0, 6, 6]), ("crc32", [2, 9, 14])] {
            let rule = Partitioner::parse(name).unwrap();
            let place = |count| rule.partition_of(b"foobar", &KeyRanges::equal(count));
            assert_eq!([3, 10, 15].map(place), expected, "{rule}");
        }
    }
}
