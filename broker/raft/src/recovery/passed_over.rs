//! Which of its replicas of a partition a broker brings into a forced recovery (S24).
//!
//! A broker has two while it renews one, and only one can be open. `qute-broker recover` compares them, and stores which ones
//! are passed over: the shorter ones, and those without a directory. Their files are not touched.

use qute_log::{ReplicaKey, Store};
use qute_proto::ids::PartitionId;

/// The name under which they are stored, each as topic id, partition and replica id.
const PASSED_OVER: &str = "raft/passed_over";

fn encode(key: &ReplicaKey) -> Vec<u8> {
    let mut bytes = key.partition.topic.to_wire().to_vec();
    bytes.extend(key.partition.partition.to_le_bytes());
    bytes.extend(key.replica.0.to_le_bytes());
    bytes
}

/// Stores the replicas that a forced recovery does without, in place of those of an earlier one. Blocks on files.
///
/// # Errors
/// What the file system reports.
pub fn pass_over_replicas(store: &Store, replicas: &[ReplicaKey]) -> Result<(), qute_log::Error> {
    store.put_blob(PASSED_OVER, replicas.iter().flat_map(encode).collect())
}

/// The oldest stored replica that is not passed over: one that was created after the command is empty.
#[must_use]
pub fn surviving_replica(store: &Store, partition: PartitionId) -> Option<ReplicaKey> {
    let passed_over = store.get_blob(PASSED_OVER).unwrap_or_default();
    let counts = |key: &ReplicaKey| {
        let key = encode(key);
        passed_over.chunks(key.len()).all(|it| it != key)
    };
    let stored = store.replicas().into_iter();
    stored
        .filter(|key| key.partition == partition)
        .filter(counts)
        .min()
}
