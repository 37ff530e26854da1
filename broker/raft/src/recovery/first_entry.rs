//! Gives an empty replica the members without which it cannot stand for election (S10, S24).
//!
//! Every log of a group begins with the same entry: the first placement, in term 0 (S10). Writing it is therefore safe whatever
//! the other replicas have. openraft would not write it after a vote, and would not be shown forced members for it.

use std::io;

use openraft::entry::RaftEntry as _;
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _, RaftLogStorageExt as _};
use qute_log::LogEntry;

use super::lost::UNKNOWN_TERMS;
use crate::storage::LogStore;
use crate::types::{Entry, Membership, encode_membership, log_id, vote};

/// Does nothing unless the log is empty. Raft must not run.
pub(crate) async fn write_first_entry(
    mut log: LogStore,
    replica: u64,
    members: &Membership,
    is_recovered: bool,
) -> io::Result<()> {
    if log.get_log_state().await?.last_log_id.is_some() {
        return Ok(());
    }
    // `qute-broker recover` has raised only the terms of the replicas that existed then.
    let term = log.read_vote().await?.map_or(0, |it| it.leader_id.term);
    if is_recovered && term < UNKNOWN_TERMS {
        log.save_vote(&vote(UNKNOWN_TERMS, replica, false)).await?;
    }
    let entry = Entry::new(
        log_id(0, 0),
        Entry(LogEntry::membership(encode_membership(members))),
    );
    log.blocking_append([entry]).await.map_err(io::Error::other)
}
