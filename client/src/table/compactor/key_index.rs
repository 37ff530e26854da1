//! The last record of each key, in one allocation that never grows. Pure.
//!
//! An entry is 96 bits of the key's hash, 31 of the record's position, and one that says whether the record is live. The hash
//! is SipHash with a secret random key, so nobody can choose keys that collide. Among ten million keys, two collide by chance
//! with a probability below 10^-15.
//!
//! An index that runs full gives up its highest hashes. What it still covers is a *shard*, and another pass takes the next one.

use std::hash::{BuildHasher as _, Hash as _, Hasher as _};
use std::ops::Range;

use qute_env::collections::RandomState;

const HASHES_END: u128 = 1 << 96;

pub(super) struct KeyIndex {
    secret: RandomState,
    shard: Range<u128>,
    entries: Vec<u128>,
    capacity: usize,
}

fn hash_in(entry: u128) -> u128 {
    entry >> 32
}

impl KeyIndex {
    pub(super) fn new(capacity: usize) -> Self {
        let capacity = capacity.max(2);
        Self {
            secret: RandomState::default(),
            shard: 0..HASHES_END,
            entries: Vec::with_capacity(capacity),
            capacity,
        }
    }

    fn hash_of(&self, key: &[u8]) -> u128 {
        let mut hasher = self.secret.build_hasher();
        // The length comes first, so the longer input below is that of no other key.
        key.hash(&mut hasher);
        let high = hasher.finish();
        hasher.write_u8(0);
        (u128::from(high) << 32) | u128::from(hasher.finish() >> 32)
    }

    /// Of the records of a key, the one with the highest position counts. Positions are below 2^31.
    pub(super) fn insert(&mut self, key: &[u8], position: u64, is_live: bool) {
        if self.entries.len() == self.capacity {
            self.sort();
            let kept = self.capacity - self.capacity.div_ceil(4);
            if let Some(&dropped) = self.entries.get(kept) {
                self.shard.end = hash_in(dropped);
                self.entries.truncate(kept);
            }
        }
        let hash = self.hash_of(key);
        if self.shard.contains(&hash) {
            self.entries
                .push((hash << 32) | (u128::from(position) << 1) | u128::from(is_live));
        }
    }

    /// Leaves one entry for each key. It has to precede [`Self::lacks`] and [`Self::live_positions`].
    pub(super) fn sort(&mut self) {
        self.entries.sort_unstable();
        self.entries.dedup_by(|later, earlier| {
            let is_same_key = hash_in(*later) == hash_in(*earlier);
            if is_same_key {
                *earlier = *later;
            }
            is_same_key
        });
    }

    /// Whether the key belongs to this shard, and was not inserted.
    pub(super) fn lacks(&self, key: &[u8]) -> bool {
        let hash = self.hash_of(key);
        self.shard.contains(&hash)
            && self
                .entries
                .binary_search_by_key(&hash, |it| hash_in(*it))
                .is_err()
    }

    pub(super) fn live_positions(&self) -> impl Iterator<Item = u64> {
        let live = self.entries.iter().filter(|it| **it & 1 == 1);
        live.filter_map(|it| u64::try_from((*it & 0xffff_ffff) >> 1).ok())
    }

    /// Empties the index for the hashes that it has given up. Returns false if there are none.
    pub(super) fn next_shard(&mut self) -> bool {
        self.entries.clear();
        self.shard = self.shard.end..HASHES_END;
        !self.shard.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn shards_add_up_to_a_map_and_never_grow(
            capacity in 2_usize..40,
            records in prop::collection::vec((0_usize..30, any::<bool>()), 0..100),
        ) {
            let mut index = KeyIndex::new(capacity);
            let mut model = BTreeMap::new();
            let mut live: Vec<u64> = Vec::new();
            let mut absent: Vec<usize> = Vec::new();
            let zeros = [0_u8; 30];
            loop {
                for (position, &(key, is_live)) in (0_u64..).zip(&records) {
                    index.insert(&zeros[..key], position, is_live);
                    model.insert(key, is_live.then_some(position));
                }
                index.sort();
                live.extend(index.live_positions());
                absent.extend((0_usize..30).filter(|key| index.lacks(&zeros[..*key])));
                if !index.next_shard() {
                    break;
                }
            }
            let mut expected = Vec::from_iter(model.values().flatten().copied());
            expected.sort_unstable();
            live.sort_unstable();
            absent.sort_unstable();
            prop_assert_eq!(live, expected);
            prop_assert_eq!(absent, Vec::from_iter((0_usize..30).filter(|it| !model.contains_key(it))));
            prop_assert_eq!(index.entries.capacity(), capacity);
        }
    }
}
