//! A replica's record of its losses of synced entries, in the meta log (S9).

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use qute_log::{ReplicaKey, Store};

/// Why a retired replica has stopped.
pub(crate) const RETIRED: &str = "it has lost synced entries twice: its disk does not honour fsync";

/// What is stored about a replica that has lost entries: one byte for the variant, and its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The last index that it has lost.
    Lacks(u64),
    Refilled,
    LacksAgain(u64),
    /// How many brokers forced recoveries had given up by then.
    Retired(u64),
}

impl Stage {
    fn encode(self) -> Bytes {
        let (tag, number) = match self {
            Self::Lacks(index) => (1, index),
            Self::Refilled => (2, 0),
            Self::LacksAgain(index) => (3, index),
            Self::Retired(lost_brokers) => (4, lost_brokers),
        };
        [tag].into_iter().chain(number.to_le_bytes()).collect()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (tag, number) = bytes.split_first()?;
        let number = u64::from_le_bytes(*number.first_chunk()?);
        match tag {
            1 => Some(Self::Lacks(number)),
            2 => Some(Self::Refilled),
            3 => Some(Self::LacksAgain(number)),
            4 => Some(Self::Retired(number)),
            _ => None,
        }
    }
}

/// The losses of one replica.
pub(crate) struct Reversions {
    store: Store,
    blob: String,
    /// A loss is on record for this opening. Entries are lost only while a log is closed, so there is no other.
    pub(crate) is_noted: AtomicBool,
    /// While it asks where the other logs end, it does not answer that question: two replicas must not rely on each other.
    pub(crate) is_retiring: AtomicBool,
    pub(crate) is_retired: AtomicBool,
}

impl Reversions {
    pub(crate) fn new(store: &Store, key: ReplicaKey) -> Self {
        let ReplicaKey { partition, replica } = key;
        Self {
            store: store.clone(),
            blob: format!(
                "raft/reversions/{}/{}-{}",
                partition.topic, partition.partition, replica.0
            ),
            is_noted: AtomicBool::new(false),
            is_retiring: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
        }
    }

    pub(crate) fn is_retiring(&self) -> bool {
        self.is_retiring.load(Ordering::SeqCst)
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
    }

    #[cfg(test)]
    pub(crate) fn is_refilled(&self) -> bool {
        self.stage() == Some(Stage::Refilled)
    }

    pub(crate) fn stage(&self) -> Option<Stage> {
        Stage::decode(&self.store.get_blob(&self.blob)?)
    }

    pub(crate) async fn save(&self, stage: Stage) {
        let (store, blob) = (self.store.clone(), self.blob.clone());
        let saved = qute_env::task::spawn_blocking(move || store.put_blob(&blob, stage.encode()));
        if let Ok(Err(error)) = saved.await {
            tracing::warn!(blob = self.blob, %error, "a loss of synced entries is not on record");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_have_fixed_bytes() {
        let stages = [
            (Stage::Lacks(258), [1, 2, 1, 0, 0, 0, 0, 0, 0]),
            (Stage::Refilled, [2, 0, 0, 0, 0, 0, 0, 0, 0]),
            (Stage::LacksAgain(7), [3, 7, 0, 0, 0, 0, 0, 0, 0]),
            (Stage::Retired(2), [4, 2, 0, 0, 0, 0, 0, 0, 0]),
        ];
        for (stage, bytes) in stages {
            assert_eq!(stage.encode(), bytes[..]);
            assert_eq!(Stage::decode(&bytes), Some(stage));
            assert_eq!(Stage::decode(&bytes[..8]), None);
        }
    }
}
