//! The state machine of a `__groups` partition, and read access to its state.
//!
//! [`GroupsMachine`] runs on the task that applies the Raft log, and depends only on the log entries (S13).
//! Coordinators read the state through [`GroupsState`], which is up to date before the watch of the applied
//! index changes. The names of changed groups are collected up to a limit, because a replica without a
//! coordinator never takes them.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use prost::Message as _;
use qute_env::Threshold;
use qute_proto::group_state::{AppliedAt, Groups};
use qute_proto::internal::{GroupsCommand, GroupsReply};
use qute_proto::v1::ErrorCode;
use tokio::sync::Notify;

use qute_log::{EntryKind, LogEntry};
use qute_raft::{RestoreError, StateMachine, UnknownCommand};

/// If more groups have changed, all of them count as changed.
const CHANGED_MAX: Threshold<usize> = Threshold::new("groups.changed_max", 1024, &[0, 1]);

/// The groups that have changed. A commit does not count as a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangedGroups {
    /// Any group may have changed.
    All,
    /// The names of these groups, some of which may have been removed.
    Names(BTreeSet<Arc<str>>),
}

impl Default for ChangedGroups {
    fn default() -> Self {
        Self::Names(BTreeSet::new())
    }
}

impl ChangedGroups {
    fn is_empty(&self) -> bool {
        matches!(self, Self::Names(names) if names.is_empty())
    }

    fn add(&mut self, changed: Vec<Arc<str>>) {
        let Self::Names(names) = self else {
            return;
        };
        names.extend(changed);
        if names.len() > CHANGED_MAX.get() {
            *self = Self::All;
        }
    }
}

#[derive(Debug, Default)]
struct SharedGroups {
    // Held for one command or one read, never across an await or during I/O.
    groups: RwLock<Groups>,
    // Never locked while `groups` is.
    changed: Mutex<ChangedGroups>,
    has_changed: Notify,
}

impl SharedGroups {
    fn change(&self, change: impl FnOnce(&mut ChangedGroups)) {
        change(&mut self.changed.lock());
        self.has_changed.notify_one();
    }
}

/// Read access to the applied state. Cheap to clone.
#[derive(Debug, Clone)]
pub struct GroupsState {
    shared: Arc<SharedGroups>,
}

impl GroupsState {
    /// Reads the groups. No command is applied meanwhile, so `look` has to be quick.
    pub fn read<T>(&self, look: impl FnOnce(&Groups) -> T) -> T {
        look(&self.shared.groups.read())
    }

    /// Waits until a group has changed, and returns all changes since the last call. Only one task may
    /// call this, because each change is returned once.
    ///
    /// # Cancel safety
    /// Safe: no change is lost.
    pub async fn changed(&self) -> ChangedGroups {
        loop {
            // A change between this line and the wait leaves a permit, so the wait returns at once.
            let changed = self.take_changed();
            if !changed.is_empty() {
                return changed;
            }
            self.shared.has_changed.notified().await;
        }
    }

    /// Returns all changes since the last call without waiting.
    #[must_use]
    pub fn take_changed(&self) -> ChangedGroups {
        std::mem::take(&mut self.shared.changed.lock())
    }
}

/// See the module.
#[derive(Debug)]
pub struct GroupsMachine {
    shared: Arc<SharedGroups>,
}

impl GroupsMachine {
    /// Creates the state before the first entry, and the read access to it.
    #[must_use]
    pub fn new() -> (Self, GroupsState) {
        let shared = Arc::new(SharedGroups::default());
        let machine = Self {
            shared: Arc::clone(&shared),
        };
        (machine, GroupsState { shared })
    }

    fn apply_command(&self, entry: &LogEntry) -> Result<GroupsReply, UnknownCommand> {
        let command = match GroupsCommand::decode(entry.payload.clone()) {
            Ok(command) => command.command.ok_or(UnknownCommand(entry.index))?,
            Err(error) => return Ok(malformed(&error.to_string())),
        };
        let at = AppliedAt {
            index: entry.index,
            time_ms: entry.time_ms,
        };
        let applied = self.shared.groups.write().apply(at, command);
        if !applied.changed.is_empty() {
            self.shared.change(|changed| changed.add(applied.changed));
        }
        Ok(applied.reply)
    }
}

fn malformed(reason: &str) -> GroupsReply {
    GroupsReply {
        code: ErrorCode::InvalidArgument.into(),
        message: reason.to_owned(),
        ..GroupsReply::default()
    }
}

impl StateMachine for GroupsMachine {
    // S13: the result depends only on this entry and the state after the earlier ones.
    fn apply(&mut self, entry: &LogEntry) -> Result<Bytes, UnknownCommand> {
        if entry.kind == EntryKind::Command {
            return Ok(self.apply_command(entry)?.encode_to_vec().into());
        }
        self.shared.groups.write().advance(entry.time_ms);
        Ok(Bytes::new())
    }

    fn checkpoint(&self) -> Bytes {
        self.shared.groups.read().encode()
    }

    fn restore(&mut self, checkpoint: &[u8]) -> Result<(), RestoreError> {
        let restored = if checkpoint.is_empty() {
            Groups::default()
        } else {
            Groups::decode(checkpoint).map_err(|error| RestoreError::new(error.to_string()))?
        };
        *self.shared.groups.write() = restored;
        self.shared.change(|changed| *changed = ChangedGroups::All);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use qute_proto::ids::MemberId;
    use qute_proto::internal::{CommitClaims, JoinMember};
    use qute_proto::v1::{AssignorVersion, CommitOffsetsRequest, Join, OffsetCommit};
    use uuid::Uuid;

    use super::*;
    use qute_proto::internal::groups_command::Command;
    use qute_proto::internal::{GroupsCommand, GroupsReply};

    fn encode(command: Command) -> Bytes {
        let command = Some(command);
        GroupsCommand { command }.encode_to_vec().into()
    }

    fn decode_reply(reply: &[u8]) -> Result<GroupsReply, prost::DecodeError> {
        GroupsReply::decode(reply)
    }

    fn entry(index: u64, kind: EntryKind, payload: Bytes) -> LogEntry {
        LogEntry {
            term: 1,
            index,
            kind,
            base_offset: 0,
            records: 0,
            time_ms: 1000 + index,
            checksum: 0,
            payload,
        }
    }

    fn join(group: &str) -> Command {
        Command::Join(JoinMember {
            join: Some(Join {
                group: group.to_owned(),
                member_id: MemberId(Uuid::from_u128(7)).to_wire(),
                member_epoch: 1,
                assignors: vec![AssignorVersion::default()],
                ..Join::default()
            }),
            ..JoinMember::default()
        })
    }

    fn apply(machine: &mut GroupsMachine, index: u64, command: Command) -> GroupsReply {
        let reply = machine.apply(&entry(index, EntryKind::Command, encode(command)));
        decode_reply(&reply.unwrap()).unwrap()
    }

    #[test]
    fn applied_command_is_visible_and_reported_as_a_change() {
        let (mut machine, state) = GroupsMachine::new();
        assert_eq!(state.changed().now_or_never(), None);
        assert_eq!(apply(&mut machine, 1, join("b")).code, 0);
        assert_eq!(apply(&mut machine, 2, join("a")).code, 0);
        assert_eq!(state.read(|groups| groups.get("b").unwrap().revision()), 1);
        let both = ChangedGroups::Names(["a".into(), "b".into()].into());
        assert_eq!(state.changed().now_or_never(), Some(both));
        assert_eq!(state.changed().now_or_never(), None);
    }

    #[tokio::test]
    async fn changed_returns_with_the_next_change() {
        let (mut machine, state) = GroupsMachine::new();
        let waiting = tokio::spawn(async move { state.changed().await });
        tokio::task::yield_now().await;
        apply(&mut machine, 1, join("a"));
        let changed = ChangedGroups::Names(["a".into()].into());
        assert_eq!(waiting.await.unwrap(), changed);
    }

    #[test]
    fn commit_is_not_reported_as_a_change() {
        let (mut machine, state) = GroupsMachine::new();
        let commit = || {
            Command::Commit(CommitClaims {
                request: Some(CommitOffsetsRequest {
                    group: "a".to_owned(),
                    offsets: vec![OffsetCommit {
                        topic_id: MemberId(Uuid::from_u128(9)).to_wire(),
                        ..OffsetCommit::default()
                    }],
                    ..CommitOffsetsRequest::default()
                }),
            })
        };
        apply(&mut machine, 1, commit());
        // The first commit has created the group.
        assert!(!state.take_changed().is_empty());
        apply(&mut machine, 2, commit());
        assert!(state.take_changed().is_empty());
    }

    #[test]
    fn changes_beyond_the_limit_are_reported_as_all() {
        let (mut machine, state) = GroupsMachine::new();
        for index in 0..=1100 {
            apply(&mut machine, index, join(&format!("g{index}")));
        }
        assert_eq!(state.take_changed(), ChangedGroups::All);
        apply(&mut machine, 2000, join("x"));
        assert_eq!(
            state.take_changed(),
            ChangedGroups::Names(["x".into()].into())
        );
    }

    #[test]
    fn malformed_command_is_refused_and_an_unknown_one_is_an_error() {
        let (mut machine, _) = GroupsMachine::new();
        let before = machine.checkpoint();
        let command = |payload| entry(0, EntryKind::Command, Bytes::from_static(payload));
        let reply = machine.apply(&command(b"\xff\xff\xff")).unwrap();
        let reply = decode_reply(&reply).unwrap();
        assert_eq!(reply.code(), ErrorCode::InvalidArgument);
        // S25: field 31 of the oneof.
        let newer = machine.apply(&command(b"\xfa\x01\x00"));
        assert_eq!(newer, Err(UnknownCommand(0)));
        assert_eq!(machine.checkpoint(), before);
    }

    #[test]
    fn entries_without_a_command_only_advance_the_time() {
        let (mut machine, state) = GroupsMachine::new();
        for (index, kind) in (5..).zip([EntryKind::Blank, EntryKind::Membership]) {
            let applied = machine.apply(&entry(index, kind, Bytes::new()));
            assert_eq!(applied, Ok(Bytes::new()));
            assert_eq!(state.read(Groups::time_ms), 1000 + index);
        }
    }

    #[test]
    fn restored_state_is_visible_and_reported_as_a_change() {
        let (mut machine, _) = GroupsMachine::new();
        apply(&mut machine, 1, join("a"));
        let (mut second, state) = GroupsMachine::new();
        second.restore(&machine.checkpoint()).unwrap();
        assert_eq!(state.read(Groups::len), 1);
        assert_eq!(state.take_changed(), ChangedGroups::All);
        assert!(second.restore(b"\x09").is_err());
        assert_eq!(state.read(Groups::len), 1);
        second.restore(&[]).unwrap();
        assert!(state.read(Groups::is_empty));
    }
}
