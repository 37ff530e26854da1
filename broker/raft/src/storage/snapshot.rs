//! The Raft snapshot: the checkpoint at the log start.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use openraft::RaftSnapshotBuilder;
use qute_log::Log;
use qute_proto::ids::Offset;

use super::checkpoint::{self, Checkpoint};
use crate::types::{Membership, TypeConfig};

/// A group's snapshot: one checkpoint envelope.
pub type SnapshotData = Bytes;

pub(crate) type SnapshotMeta = openraft::SnapshotMeta<u64, Membership>;

pub(crate) type Snapshot = openraft::Snapshot<u64, Membership, SnapshotData>;

/// The newest checkpoint at or below the log start: the Raft snapshot (S17). What is purged is
/// covered by it.
pub(super) async fn at_log_start(
    log: &Arc<Log>,
    log_start: Offset,
) -> Result<Option<Checkpoint>, io::Error> {
    if log.checkpoint_indexes().is_empty() {
        return Ok(None);
    }
    let log = Arc::clone(log);
    let found = qute_env::task::spawn_blocking(move || {
        let purged = log.purged().map(|purged| purged.index);
        let indexes = log.checkpoint_indexes().into_iter().rev();
        let mut candidates = indexes
            .take_while(|index| Some(*index) >= purged)
            // Most are behind the log start, and can have megabytes.
            .filter(|index| {
                let front = log.peek_checkpoint(*index, checkpoint::HEADER_BYTES);
                let next_offset = front.as_deref().and_then(checkpoint::next_offset);
                Some(*index) == purged || next_offset.is_some_and(|offset| offset <= log_start)
            });
        let found = candidates.find_map(|index| Checkpoint::decode(log.checkpoint(index)?).ok());
        if let Some(found) = &found {
            log.keep_checkpoint(found.last.index);
        }
        found
    });
    Ok(found.await?)
}

pub(super) fn snapshot(checkpoint: &Checkpoint) -> io::Result<Snapshot> {
    Ok(Snapshot {
        meta: SnapshotMeta {
            last_log_id: Some(checkpoint.last),
            last_membership: checkpoint.membership.clone(),
        },
        snapshot: checkpoint.encode()?,
    })
}

/// The checkpoint at the log start, if there is one.
pub struct SnapshotBuilder(pub(crate) Result<Option<Checkpoint>, io::Error>);

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let found = std::mem::replace(&mut self.0, Ok(None))?;
        let checkpoint = found
            .ok_or_else(|| io::Error::other("there is no checkpoint at or below the log start"))?;
        snapshot(&checkpoint)
    }
}
