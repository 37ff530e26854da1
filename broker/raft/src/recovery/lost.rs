//! What `qute-broker recover` stores: which brokers are lost, and how many survive.

use std::collections::BTreeSet;

use bytes::Bytes;
use qute_log::{ReplicaKey, Store};
use qute_proto::ids::BrokerId;

/// The name under which the lost brokers are stored.
const LOST_BROKERS: &str = "raft/lost_brokers";
/// The name under which the number of surviving brokers is stored.
const SURVIVORS: &str = "raft/survivors";

/// The lost brokers may have held so many elections that the survivors do not know of. Clients ignore leaders with lower terms
/// than they have seen. `__cluster` derives replica ids from this number, so it must not change (S13).
pub const UNKNOWN_TERMS: u64 = qute_proto::partition::TERMS_PER_RECOVERY;

/// Adds brokers to those that this broker does without from its next start on. `replicas` are those whose groups may have no
/// majority without them. Blocks on files.
///
/// # Errors
/// What the file system reports.
pub fn give_up_brokers(
    store: &Store,
    lost: &BTreeSet<BrokerId>,
    replicas: &[ReplicaKey],
) -> Result<(), qute_log::Error> {
    // First: higher terms alone do no harm.
    store.raise_terms(replicas, UNKNOWN_TERMS)?;
    let all = &decode(store.get_blob(LOST_BROKERS)) | lost;
    let bytes: Vec<u8> = all.iter().flat_map(|id| id.0.to_le_bytes()).collect();
    store.put_blob(LOST_BROKERS, bytes.into())
}

/// Has a forced election of `__cluster` wait for the answers of `count` brokers, this one included, whether it knows them or not.
/// Blocks on files.
///
/// # Errors
/// What the file system reports.
pub fn expect_survivors(store: &Store, count: u16) -> Result<(), qute_log::Error> {
    store.put_blob(SURVIVORS, Bytes::copy_from_slice(&count.to_le_bytes()))
}

pub(super) fn survivors_min(store: &Store) -> usize {
    let blob = store.get_blob(SURVIVORS).unwrap_or_default();
    blob.first_chunk()
        .map_or(0, |count| u16::from_le_bytes(*count).into())
}

pub(crate) fn lost_brokers(store: &Store) -> BTreeSet<BrokerId> {
    decode(store.get_blob(LOST_BROKERS))
}

fn decode(blob: Option<Bytes>) -> BTreeSet<BrokerId> {
    let blob = blob.unwrap_or_default();
    let (ids, _) = blob.as_chunks::<8>();
    let ids = ids.iter().map(|id| BrokerId(u64::from_le_bytes(*id)));
    ids.collect()
}
