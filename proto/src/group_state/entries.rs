//! The entries of a group: a header and opaque values, which a member stores for its successors (S27).
//!
//! A gateway keeps Kafka's members in the values. Those go on reading while no gateway is in the group, so whatever else can move
//! the group's offsets *voids* the values, and the header stays. Coordinators refuse most of such commands while the group is
//! *reserved*. That check uses their clock and can lose a race, so safety rests on voiding alone.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;

use super::entry_list::{self, BYTES_MAX, Values, bytes_of};
use super::refusal::refuse;
use super::{AppliedAt, Group, Groups};
use crate::ids::TopicId;
use crate::internal::groups_command::Command;
use crate::internal::{EntriesState, GroupsReply, WriteEntries};
use crate::v1::{self, ErrorCode};

#[derive(Debug, Clone, Default)]
pub(super) struct Entries {
    pub(super) state: EntriesState,
    pub(super) values: Values,
    /// The sum of [`bytes_of`].
    value_bytes: usize,
}

impl Entries {
    pub(super) fn new(state: EntriesState, values: Values) -> Self {
        let value_bytes = values.iter().map(|(key, it)| bytes_of(key, it)).sum();
        Self {
            state,
            values,
            value_bytes,
        }
    }

    /// The approximate size in memory.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.state.encoded_len() + self.value_bytes
    }
}

/// A command that voids the values of a group if it succeeds.
pub(super) struct Conflict<'a> {
    pub(super) name: &'a Arc<str>,
    /// How it is refused while the group is reserved. `None`: it is let through.
    refusal: Option<ErrorCode>,
}

impl Groups {
    pub(super) fn conflict(&self, command: &Command) -> Option<Conflict<'_>> {
        let name = match command {
            Command::Join(it) => &it.join.as_ref()?.group,
            Command::Commit(it) => {
                let commit = it.request.as_ref();
                &commit
                    .filter(|it| it.member_id.is_empty() && !it.offsets.is_empty())?
                    .group
            }
            Command::ControlJobs(it) => {
                let control = it.request.as_ref();
                &control
                    .filter(|it| it.action() == v1::QueueAction::Restore)?
                    .group
            }
            Command::Reset(it) => &it.request.as_ref()?.group,
            Command::Remove(it) => &it.group,
            _ => return None,
        };
        let (name, group) = self.groups.get_key_value(name.as_str())?;
        let entries = group.entries.as_ref().filter(|it| !it.values.is_empty())?;
        // With a member, the command itself is refused, in words that name the member.
        let is_vacant = group.members.is_empty();
        let refusal = match command {
            Command::Join(it) => {
                let join = it.join.as_ref()?;
                let is_successor = join
                    .assignors
                    .iter()
                    .any(|it| it.name == entries.state.assignor);
                if is_successor && join.keeps_entries {
                    return None;
                }
                // A successor of an older release has to be able to take over.
                (is_vacant && !is_successor).then_some(ErrorCode::InconsistentAssignor)
            }
            Command::Reset(it) => {
                let reset = it.request.as_ref()?;
                let is_claimed = reset.offsets.iter().any(|it| group.is_claimed(it));
                let may_be_read = |it: &v1::OffsetReset| group.may_be_read(&entries.state, it);
                if !is_claimed && !reset.offsets.iter().any(may_be_read) {
                    return None;
                }
                (!reset.force && !is_claimed).then_some(ErrorCode::GroupNotEmpty)
            }
            _ => is_vacant.then_some(ErrorCode::GroupNotEmpty),
        };
        Some(Conflict { name, refusal })
    }

    /// Refuses a command that would take a reserved group from the readers in its entries. `now_ms` is cluster time.
    ///
    /// # Errors
    /// What a group with members would answer.
    pub fn check_reservation(&self, command: &Command, now_ms: u64) -> Result<(), v1::Error> {
        let Some(Conflict {
            name,
            refusal: Some(code),
        }) = self.conflict(command)
        else {
            return Ok(());
        };
        let left_ms = self.get(name).map_or(0, |it| it.reserved_for_ms(now_ms));
        if left_ms == 0 {
            return Ok(());
        }
        let text = format!(
            "group `{name}` is reserved for Kafka's clients, which can be reading while their gateway is replaced: stop them and \
             try again in {} s, or end the reservation with `qute group reset --force`",
            left_ms.div_ceil(1000)
        );
        refuse(code, text)
    }

    /// How many bytes of values the writer may add. A user gets half of what the others leave, so that some always remain.
    pub(super) fn room_for(&self, write: &WriteEntries) -> usize {
        let limit = usize::try_from(write.partition_bytes_max).unwrap_or(usize::MAX);
        let used = self.value_bytes();
        let free = limit.saturating_sub(used);
        // In the second case any write fits, whatever the user has.
        if write.user.is_empty() || free.saturating_sub(used) / 2 >= BYTES_MAX {
            return free;
        }
        let all = self.groups.values().filter_map(|it| it.entries.as_ref());
        let own = all.filter(|it| it.state.user == write.user);
        free.saturating_sub(own.map(|it| it.value_bytes).sum()) / 2
    }
}

impl Group {
    fn is_claimed(&self, reset: &v1::OffsetReset) -> bool {
        let topic = TopicId::from_wire(&reset.topic_id);
        let partition = topic.and_then(|it| self.partitions.get(it, reset.partition));
        partition.is_some_and(|it| it.is_claimed())
    }

    /// Only a member knows what the values mean. Until one has subscribed or written, they can stand for readers of any topic.
    fn may_be_read(&self, state: &EntriesState, reset: &v1::OffsetReset) -> bool {
        let topic = TopicId::from_wire(&reset.topic_id);
        self.members.is_empty()
            || self.members.iter().any(|member| {
                let is_new = member.topics.is_empty() && member.id.to_wire() != state.writer;
                is_new || topic.is_some_and(|it| member.reads(it))
            })
    }

    /// How long the reservation lasts if the group has no member from now on.
    pub(super) fn reserved_for_ms(&self, now_ms: u64) -> u64 {
        let entries = self.entries.as_ref().filter(|it| !it.values.is_empty());
        let reservation_ms = entries.map_or(0, |it| u64::from(it.state.reservation_ms));
        // After a wrong clock, the log's time stays ahead. That must not reserve the group for good.
        let vacant_ms = self.empty_since_ms().map_or(0, |it| it.abs_diff(now_ms));
        reservation_ms.saturating_sub(vacant_ms)
    }

    /// The size of the values of its entries.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        self.entries.as_ref().map_or(0, |it| it.value_bytes)
    }

    pub(super) fn entries_epoch(&self) -> u64 {
        self.entries.as_ref().map_or(0, |it| it.state.epoch)
    }

    pub(super) fn entries_header(&self) -> Bytes {
        self.entries
            .as_ref()
            .map_or_else(Bytes::new, |it| it.state.header.clone())
    }

    /// The entries, if any were ever written.
    #[must_use]
    pub fn entries(&self, now_ms: u64) -> Option<v1::GroupEntries> {
        let Entries { state, values, .. } = self.entries.as_deref()?;
        Some(v1::GroupEntries {
            epoch: state.epoch,
            version: state.version,
            header: state.header.clone(),
            values: entry_list::encode(values),
            reservation_ms: state.reservation_ms,
            was_voided: state.was_voided,
            is_reserved: self.reserved_for_ms(now_ms) > 0,
        })
    }

    pub(super) fn void_entries(&mut self, at: AppliedAt) {
        let Some(entries) = self.entries.as_mut().filter(|it| !it.values.is_empty()) else {
            return;
        };
        entries.values.clear();
        entries.value_bytes = 0;
        entries.state.epoch = at.index;
        entries.state.was_voided = true;
        self.mark_all_changed(at);
    }

    /// The reply's `changed` is 0 if the changes are for another version than the stored one.
    pub(super) fn write_entries(
        &mut self,
        write: &v1::WriteEntriesRequest,
        user: &str,
        room: usize,
    ) -> Result<GroupsReply, v1::Error> {
        self.member(&write.member_id, write.member_epoch)?;
        let stored = GroupsReply {
            changed: 1,
            ..GroupsReply::default()
        };
        let present = self.entries.as_ref().map(|it| &it.state);
        let version = present.map_or(0, |it| it.version);
        if write.epoch != self.entries_epoch() {
            let text = "the entries were voided after the member had read them";
            return refuse(ErrorCode::ClaimFenced, text);
        }
        if write.version == version && present.is_some_and(|it| it.writer == write.member_id) {
            return Ok(stored);
        }
        if write.version <= version {
            let text = format!("the entries have version {version} already");
            return refuse(ErrorCode::ClaimFenced, text);
        }
        if write.base_version.is_some_and(|it| it != version) {
            return Ok(GroupsReply::default());
        }
        let state = EntriesState {
            epoch: write.epoch,
            version: write.version,
            // Copies, which do not keep the whole request in memory.
            header: Bytes::copy_from_slice(&write.header),
            writer: Bytes::copy_from_slice(&write.member_id),
            reservation_ms: write.reservation_ms,
            was_voided: false,
            assignor: self
                .assignor()
                .map(|it| it.name.clone())
                .unwrap_or_default(),
            user: user.to_owned(),
        };
        let entries = Entries::new(state, self.values_after(write)?);
        self.check_size(&write.group, &entries, room)?;
        self.entries = Some(Box::new(entries));
        Ok(stored)
    }

    fn values_after(&self, write: &v1::WriteEntriesRequest) -> Result<Values, v1::Error> {
        let Some(changes) = entry_list::changes(&write.changes) else {
            let text = "the list of changes is malformed, or has too many items";
            return refuse(ErrorCode::InvalidArgument, text);
        };
        let base = self
            .entries
            .as_ref()
            .filter(|_| write.base_version.is_some());
        let mut values = base.map(|it| it.values.clone()).unwrap_or_default();
        for (key, value) in changes {
            match value {
                Some(value) => values.insert(key, value),
                None => values.remove(&key),
            };
        }
        Ok(values)
    }

    fn check_size(&self, name: &str, new: &Entries, room: usize) -> Result<(), v1::Error> {
        entry_list::check_size(name, new.state.header.len() + new.value_bytes)?;
        let added = new.value_bytes.saturating_sub(self.value_bytes());
        if added <= room {
            return Ok(());
        }
        let text = format!(
            "the entries of group `{name}` would grow by {added} bytes, and the caller has {room} left in this partition of \
             `__groups`: delete groups that are no longer needed"
        );
        refuse(ErrorCode::GroupLimit, text)
    }
}
