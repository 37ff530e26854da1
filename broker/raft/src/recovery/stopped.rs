//! Reads a replica of a stopped broker, for `qute-broker recover`.

use std::collections::BTreeSet;

use qute_log::{EntryKind, ReplicaKey, StoppedStore};
use qute_proto::ids::{BrokerId, Offset};

use crate::storage::{Checkpoint, OpenError, StateMachine, has_quorum, is_left};
use crate::types::{GroupId, Membership, decode_membership};

/// A replica of a stopped broker.
#[derive(Debug)]
pub struct StoppedReplica {
    /// Which one.
    pub key: ReplicaKey,
    /// The offset after its last record.
    pub end: Offset,
    /// The index after its last log entry.
    pub next_index: u64,
    /// The term of that entry.
    pub last_term: u64,
    members: Membership,
}

impl StoppedReplica {
    /// Reads the end of its log. `state` becomes the state after the last entry, committed or not. Blocks on files.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn read(
        store: &StoppedStore,
        key: ReplicaKey,
        state: Option<&mut dyn StateMachine>,
    ) -> Result<Self, OpenError> {
        let damaged = |reason: String| OpenError::Damaged {
            group: GroupId::new(key.partition),
            replica: key.replica,
            reason,
        };
        let log = store.read(key)?;
        let checkpoint = log.checkpoint.map(Checkpoint::decode).transpose();
        let checkpoint = checkpoint.map_err(|error| damaged(error.to_string()))?;
        let known_end = checkpoint.as_ref().map_or(0, |it| it.next_offset.0);
        // Each term begins with an entry that is no batch.
        let known_term = checkpoint.as_ref().map_or(0, |it| it.last.leader_id);
        let last_term = log.entries.last().map_or(known_term, |entry| entry.term);
        let last = log.entries.iter().rev();
        let mut last = last.filter(|entry| entry.kind == EntryKind::Membership);
        let members = match last.next() {
            Some(entry) => {
                decode_membership(&entry.payload).map_err(|error| damaged(error.to_string()))?
            }
            None => checkpoint
                .as_ref()
                .map_or_else(Membership::default, |it| it.membership.membership().clone()),
        };
        if let Some(state) = state {
            let restored = checkpoint.map(|it| it.state).unwrap_or_default();
            let restored = state.restore(&restored);
            restored.map_err(|error| damaged(error.to_string()))?;
            for entry in &log.entries {
                let applied = state.apply(entry);
                applied.map_err(|error| damaged(error.to_string()))?;
            }
        }
        Ok(Self {
            key,
            end: Offset(log.end_offset.unwrap_or(known_end)),
            next_index: log.next_index,
            last_term,
            members,
        })
    }

    /// Whether its group can elect a leader without these brokers.
    #[must_use]
    pub fn can_elect_without(&self, lost: &BTreeSet<BrokerId>) -> bool {
        has_quorum(&self.members, |id| is_left(&self.members, id, lost))
    }
}
