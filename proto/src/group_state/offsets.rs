//! Committed offsets: commits, resets, and their expiry.
//!
//! Only a reset can decrease a committed offset: an explicit one, or one by the member that has the claim
//! (`PartitionEntry::commit`). A commit looks at the partitions that it names, and not
//! at the rest of the group.

use std::collections::BTreeSet;

use super::AppliedAt;
use super::group::Group;
use super::members::{MemberIndex, topic_id};
use super::partitions::{Committed, PartitionState, metadata_of};
use super::refusal::{refuse, refused_item};
use crate::commit_metadata::CommitMetadata;
use crate::ids::{MemberId, PartitionId, TopicId};
use crate::internal::{GroupsReply, SelectiveSweep};
use crate::topic::is_of_a_command;
use crate::v1::{
    self, CommitOffsetsRequest, ErrorCode, OffsetCommit, OffsetCommitted, OffsetReset,
    ResetOffsetsRequest,
};

impl Group {
    pub(super) fn commit(
        &mut self,
        commit: &CommitOffsetsRequest,
        at: AppliedAt,
    ) -> Result<GroupsReply, v1::Error> {
        let member = if commit.member_id.is_empty() {
            if self.queue.is_some() {
                return refuse(
                    ErrorCode::InvalidArgument,
                    "the group is a queue, whose offsets only a reset can set",
                );
            }
            if !self.members.is_empty() {
                return refuse(
                    ErrorCode::GroupNotEmpty,
                    format!(
                        "the group has {} members, and until they have left only they may commit",
                        self.members.len()
                    ),
                );
            }
            None
        } else {
            Some(self.member(&commit.member_id, commit.member_epoch)?)
        };
        let mut offsets = Vec::with_capacity(commit.offsets.len());
        for one in &commit.offsets {
            let committed = self.commit_offset(member, one, at);
            offsets.push(committed.unwrap_or_else(refused_item));
        }
        Ok(GroupsReply {
            offsets,
            ..GroupsReply::default()
        })
    }

    fn commit_offset(
        &mut self,
        member: Option<MemberIndex>,
        one: &OffsetCommit,
        at: AppliedAt,
    ) -> Result<OffsetCommitted, v1::Error> {
        let topic = topic_id(&one.topic_id)?;
        check_offset(one.offset)?;
        let is_queue = self.queue.is_some();
        let entry = match member {
            Some(index) => Some(self.claimed(index, topic, one.partition, one.claim_epoch)?),
            None => self.partitions.entry_or_insert(topic, one.partition),
        };
        let metadata = CommitMetadata::attach(one.seen, &one.metadata);
        let committed = Committed {
            offset: one.offset,
            leader_epoch: one.leader_epoch,
            time_ms: at.time_ms,
            metadata: &metadata,
        };
        let offset = entry.map_or(0, |entry| {
            // The members of a queue only say where it starts.
            if let Some(present) = entry.partition.committed().filter(|_| is_queue) {
                return present.offset;
            }
            // Only the holder of a claim can reset its offset by a commit.
            let resets = member.map_or(entry.partition.resets(), |_| one.resets);
            entry.commit(&committed, resets)
        });
        Ok(OffsetCommitted {
            offset,
            error: None,
        })
    }

    /// Sets or removes all named offsets, or refuses the whole request. If a member has the claim, its
    /// claim epoch rises: the member starts again from the new offset, and its older commits are refused.
    pub(super) fn reset(
        &mut self,
        reset: &ResetOffsetsRequest,
        at: AppliedAt,
    ) -> Result<GroupsReply, v1::Error> {
        let mut resets = Vec::with_capacity(reset.offsets.len());
        for one in &reset.offsets {
            resets.push((self.check_reset(one, reset.force)?, one));
        }
        let places = resets.iter().map(|&(topic, one)| PartitionId {
            topic,
            partition: one.partition,
        });
        let places: BTreeSet<_> = places.collect();
        self.forget_lanes(|id| places.contains(&id), at);
        for (topic, one) in resets {
            match one.offset {
                Some(offset) => {
                    let metadata = one.seen.map(metadata_of).unwrap_or_default();
                    let committed = Committed {
                        offset,
                        leader_epoch: 0,
                        time_ms: at.time_ms,
                        metadata: &metadata,
                    };
                    if let Some(entry) = self.partitions.entry_or_insert(topic, one.partition) {
                        entry.set_offset(&committed);
                    }
                }
                None => {
                    if let Some(entry) = self.partitions.entry(topic, one.partition) {
                        entry.remove_offset();
                    }
                }
            }
            let partition = self.partitions.get_mut(topic, one.partition);
            // S33: an end that the last holder has reported can still be on its way into a queue.
            let is_queue = self.queue.is_some();
            if let Some(partition) = partition.filter(|it| is_queue || it.is_claimed()) {
                partition.raise_epoch();
                if let Some(holder) = partition.holder {
                    self.mark_changed(holder, at);
                }
            }
        }
        Ok(GroupsReply::default())
    }

    fn check_reset(&self, one: &OffsetReset, force: bool) -> Result<TopicId, v1::Error> {
        let topic = topic_id(&one.topic_id)?;
        one.offset.map_or(Ok(()), check_offset)?;
        let holder = self
            .partitions
            .get(topic, one.partition)
            .and_then(|it| it.holder);
        match holder.and_then(|index| self.members.at(index)) {
            Some(holder) if !force => refuse(
                ErrorCode::GroupNotEmpty,
                format!(
                    "{} has a claim on partition {} of topic {topic}: stop the members of the \
                     group, or force the reset",
                    holder.display_name(),
                    one.partition
                ),
            ),
            _ => Ok(topic),
        }
    }

    /// Whether a transform has committed offsets, which no reset has replaced since.
    #[must_use]
    pub fn is_transform(&self) -> bool {
        self.queue.is_none() && self.partitions.has_plans()
    }

    /// Whether it has done so for a topic of this member. Programs that read other topics can share the group's name.
    #[must_use]
    pub fn is_transformed_for(&self, member: MemberId) -> bool {
        self.is_transform()
            && self.members.get(member).is_some_and(|member| {
                let mut partitions = self.partitions.iter();
                partitions.any(|(topic, it)| it.has_plan() && member.reads(topic))
            })
    }

    /// Whether this commit passes inputs of a transform without its plan, so that they get no results.
    #[must_use]
    pub fn bypasses_transform(&self, commit: &OffsetCommit) -> bool {
        let id = PartitionId::from_wire(&commit.topic_id, commit.partition);
        let partition = id.and_then(|id| self.partitions.get(id.topic, id.partition));
        let planned = partition.filter(|it| it.has_plan() && !super::has_plan(&commit.metadata));
        planned
            .and_then(PartitionState::committed)
            .is_some_and(|it| it.offset < commit.offset)
    }

    /// Refuses a worker that would make a queue of a transform's group. Coordinators check this before they propose the join,
    /// because stored logs have such joins.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`.
    pub fn check_worker(&self, join: &v1::Join) -> Result<(), v1::Error> {
        match join.queue && self.is_transform() {
            true => Err(transform_refusal(&join.group)),
            false => Ok(()),
        }
    }

    /// Whether the group's offsets outlast this sweep, however old they are. They go with their topics, and then the group does,
    /// unless it has a task.
    #[must_use]
    pub fn is_kept_by(&self, name: &str, sweep: &SelectiveSweep) -> bool {
        let is_work = || self.queue.is_some() || self.is_transform() || is_of_a_command(name);
        let is_named = || sweep.kept_groups.iter().any(|it| it == name);
        !self.tasks.is_empty()
            || self.partitions.committed() > 0 && (sweep.keeps_work && is_work() || is_named())
    }

    /// Whether the group has had no members for the retention time.
    pub(super) fn is_idle(&self, retention_ms: u64, at: AppliedAt) -> bool {
        self.members.is_empty() && at.time_ms.saturating_sub(self.empty_since_ms) >= retention_ms
    }

    /// Removes the expired offsets and entries of an idle group.
    pub(super) fn remove_expired_offsets(&mut self, retention_ms: u64, at: AppliedAt) {
        let is_expired = |since_ms: u64| at.time_ms.saturating_sub(since_ms) >= retention_ms;
        let is_kept = |partition: &PartitionState| {
            partition
                .committed()
                .is_some_and(|it| !is_expired(it.time_ms))
        };
        let expired = self.partitions.iter().filter(|(_, one)| !is_kept(one));
        let expired: BTreeSet<_> = expired
            .map(|(topic, one)| PartitionId {
                topic,
                partition: one.number(),
            })
            .collect();
        if !expired.is_empty() {
            self.forget_lanes(|id| expired.contains(&id), at);
            self.partitions.retain(|_, one| is_kept(one));
        }
        self.void_entries(at);
        if self.partitions.committed() == 0 {
            self.entries = None;
        }
    }
}

/// What a worker or an ordinary member is told in the group of a transform.
#[must_use]
pub fn transform_refusal(group: &str) -> v1::Error {
    let text = format!(
        "group `{group}` belongs to a transform, and records that others finish in it would get no results: use another \
         group, or stop the transform and free the group by `qute group reset {group} --to +0 --execute`"
    );
    v1::Error::new(ErrorCode::InvalidArgument, text)
}

/// The commit of a member that leaves and keeps this claim for its successor.
pub fn final_offset(claim: v1::ClaimRelease) -> Option<OffsetCommit> {
    Some(OffsetCommit {
        offset: claim.offset?,
        topic_id: claim.topic_id,
        partition: claim.partition,
        claim_epoch: claim.claim_epoch,
        leader_epoch: claim.leader_epoch,
        metadata: claim.metadata,
        resets: claim.resets,
        seen: None,
    })
}

/// A commit without membership of the offsets that the reset sets.
pub fn commit_of(reset: &ResetOffsetsRequest) -> CommitOffsetsRequest {
    let set = reset.offsets.iter().filter_map(|one| {
        Some(OffsetCommit {
            topic_id: one.topic_id.clone(),
            partition: one.partition,
            offset: one.offset?,
            ..OffsetCommit::default()
        })
    });
    CommitOffsetsRequest {
        group: reset.group.clone(),
        offsets: set.collect(),
        ..CommitOffsetsRequest::default()
    }
}

pub(super) fn check_offset(offset: u64) -> Result<(), v1::Error> {
    if Committed::is_valid(offset) {
        return Ok(());
    }
    let message = format!("{offset} is not a valid offset");
    refuse(ErrorCode::InvalidArgument, message)
}

pub(super) fn claim_fenced(
    topic: TopicId,
    number: u32,
    epoch: u64,
    partition: Option<&PartitionState>,
) -> v1::Error {
    let present = match partition {
        Some(it) if it.is_claimed() => format!("the present claim has epoch {}", it.claim_epoch),
        _ => "no member has a claim on it".to_owned(),
    };
    v1::Error::new(
        ErrorCode::ClaimFenced,
        format!(
            "the claim on partition {number} of topic {topic} with epoch {epoch} has ended: {present}"
        ),
    )
}
