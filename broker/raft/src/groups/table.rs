//! The open replicas of a broker, by group.

use parking_lot::RwLock;
use qute_env::collections::HashMap;
use qute_proto::ids::ReplicaId;

use crate::replica::{OpenReplica, RaftReplica};
use crate::storage::OpenError;
use crate::types::GroupId;

/// No such replica here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum FindError {
    #[error("group {0} is not open here")]
    NotOpen(GroupId),
    // S9: a request for one identity never reaches another.
    #[error("replica {asked} is not here: group {group} is open as replica {open}")]
    OtherReplica {
        group: GroupId,
        asked: ReplicaId,
        open: ReplicaId,
    },
}

/// At most one replica of each group.
#[derive(Default)]
pub(super) struct Table {
    // Held for look-ups and inserts, never across an await.
    open: RwLock<HashMap<GroupId, OpenReplica>>,
}

impl Table {
    pub(super) fn check_absent(&self, id: GroupId) -> Result<(), OpenError> {
        absent(self.open.read().get(&id))
    }

    pub(super) fn insert(&self, open: OpenReplica) -> Result<(), OpenError> {
        let id = open.handle.id();
        let mut all = self.open.write();
        absent(all.get(&id))?;
        all.insert(id, open);
        Ok(())
    }

    pub(super) fn remove(&self, id: GroupId) -> Option<OpenReplica> {
        self.open.write().remove(&id)
    }

    pub(super) fn remove_all(&self) -> Vec<OpenReplica> {
        self.open.write().drain().map(|(_, open)| open).collect()
    }

    pub(super) fn get(&self, id: GroupId) -> Option<RaftReplica> {
        self.open.read().get(&id).map(|it| it.handle.clone())
    }

    /// All open replicas, in no order.
    pub(super) fn handles(&self) -> Vec<RaftReplica> {
        let open = self.open.read();
        open.values().map(|open| open.handle.clone()).collect()
    }

    /// The replica of `id` on this broker, whichever it is.
    pub(super) fn find_any(&self, id: GroupId) -> Result<OpenReplica, FindError> {
        let all = self.open.read();
        all.get(&id).cloned().ok_or(FindError::NotOpen(id))
    }

    /// Who a request for `replica` of `id` is for (S9).
    pub(super) fn find(&self, id: GroupId, replica: ReplicaId) -> Result<OpenReplica, FindError> {
        let open = self.find_any(id)?;
        if open.handle.replica() != replica {
            return Err(FindError::OtherReplica {
                group: id,
                asked: replica,
                open: open.handle.replica(),
            });
        }
        Ok(open)
    }
}

fn absent(found: Option<&OpenReplica>) -> Result<(), OpenError> {
    match found {
        None => Ok(()),
        Some(open) => Err(OpenError::AlreadyOpen {
            group: open.handle.id(),
            replica: open.handle.replica(),
        }),
    }
}
