//! Gives an empty replica the members without which it cannot stand for election (S10, S24).
//!
//! Every log of a group begins with the same entry: the first placement, in term 0 (S10). Writing it is therefore safe whatever
//! the other replicas have. openraft would not write it after a vote, and would not be shown forced members for it.

use std::io;

use bytes::Bytes;
use openraft::entry::RaftEntry as _;
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _, RaftLogStorageExt as _};
use qute_log::{Log, LogEntry, VoteRecord};
use qute_proto::ids::Offset;

use super::lost::UNKNOWN_TERMS;
use crate::storage::{Checkpoint, LogStore};
use crate::types::{
    Entry, Membership, StoredMembership, encode_membership, log_id, position, vote,
};

/// Where a log begins that has a first offset. That of a recreated partition is behind everything that clients have seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// Below the term of the first leader.
    pub term: u64,
    /// Below the index of the first entry.
    pub index: u64,
    /// The offset of the first record.
    pub offset: Offset,
    /// The checkpoint of the state machine there.
    pub state: Bytes,
}

/// As [`write_first_entry`], with a snapshot in place of the entry.
pub(crate) async fn write_origin(
    log: &Log,
    members: Membership,
    origin: Origin,
    is_recovered: bool,
) -> io::Result<()> {
    if log.next_index() > 0 {
        return Ok(());
    }
    let term = origin
        .term
        .max(if is_recovered { UNKNOWN_TERMS } else { 0 });
    if log.vote().is_none_or(|it| it.term < term) {
        let vote = VoteRecord {
            term,
            voted_for: Some(log.key().replica.0),
            committed: false,
        };
        log.save_vote(vote).await.map_err(io::Error::other)?;
    }
    // In an earlier term, because openraft wants the vote to be no older than the leader of the last entry.
    let last = log_id(origin.term.saturating_sub(1), origin.index);
    let checkpoint = Checkpoint {
        last,
        next_offset: origin.offset,
        time_ms: 0,
        membership: StoredMembership::new(Some(last), members),
        state: origin.state,
    };
    let reset = log.reset_to(position(last), origin.offset.0, 0, checkpoint.encode()?);
    reset.await.map_err(io::Error::other)
}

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
