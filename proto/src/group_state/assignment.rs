//! The published assignment, and the claims that follow from it.
//!
//! A claim is granted when the assignment contains the partition and no member has the claim
//! ([`PartitionState::grant`](super::PartitionState::grant)). It ends when its holder releases it or is
//! removed from the group. In between, only its epoch can change.

use std::collections::BTreeMap;

use super::AppliedAt;
use super::group::{Group, unknown_member};
use super::members::{MemberIndex, member_id, topic_id};
use super::offsets::{check_offset, claim_fenced};
use super::partitions::{Committed, PartitionEntry};
use super::refusal::{refuse, refused_item};
use crate::ids::TopicId;
use crate::internal::{GroupsReply, PublishAssignment, ReleaseClaims};
use crate::v1::{self, ClaimRelease, ErrorCode, OffsetCommitted};

/// The most partitions that a group may know. Partitions that were ever assigned are kept as long as the
/// group has members, because of their claim epochs; this limits how many a member can invent.
const PARTITIONS_MAX: usize = 200_000;

/// Partitions and the members that get them.
type Targets = Vec<(TopicId, u32, MemberIndex)>;

impl Group {
    /// Accepts the first assignment that is published for the present generation.
    pub(super) fn publish(
        &mut self,
        publish: &PublishAssignment,
        at: AppliedAt,
    ) -> Result<GroupsReply, v1::Error> {
        let publisher = member_id(&publish.member_id)?;
        if self.members.get(publisher).is_none() {
            return Err(unknown_member(&publisher.to_string()));
        }
        if publish.generation != self.generation {
            return refuse(
                ErrorCode::StaleGeneration,
                format!(
                    "the assignment is for generation {}, and the group has generation {}",
                    publish.generation, self.generation
                ),
            );
        }
        if self.assigned_generation == self.generation {
            return refuse(
                ErrorCode::StaleGeneration,
                format!("generation {} has an assignment already", self.generation),
            );
        }
        let targets = self.check_assignment(publish)?;
        for (_, partition) in self.partitions.iter_mut() {
            partition.target = None;
        }
        for (topic, number, member) in targets {
            if let Some(entry) = self.partitions.entry_or_insert(topic, number) {
                entry.partition.target = Some(member);
            }
        }
        self.assigned_generation = self.generation;
        self.mark_all_changed(at);
        self.grant_all(at);
        Ok(GroupsReply::default())
    }

    /// An assignment may name only members, and only partitions that they read, each one once. Otherwise
    /// it is refused as a whole.
    fn check_assignment(&self, publish: &PublishAssignment) -> Result<Targets, v1::Error> {
        let counts = self.partition_counts();
        let mut targets = Targets::new();
        for one in &publish.assignment {
            let id = member_id(&one.member_id)?;
            let Some(index) = self.members.index_of(id) else {
                return refuse(
                    ErrorCode::InvalidArgument,
                    format!("the assignment contains {id}, which is not a member"),
                );
            };
            for partitions in &one.partitions {
                let topic = topic_id(&partitions.topic_id)?;
                if !self.members.get(id).is_some_and(|it| it.reads(topic)) {
                    return refuse(
                        ErrorCode::InvalidArgument,
                        format!(
                            "the assignment gives topic {topic} to {id}, which does not read it"
                        ),
                    );
                }
                let count = counts.get(&topic).copied().unwrap_or(0);
                if let Some(unknown) = partitions.partitions.iter().find(|it| **it >= count) {
                    return refuse(
                        ErrorCode::InvalidArgument,
                        format!(
                            "the assignment gives partition {unknown} of topic {topic} to {id}, and \
                             the members know of {count} partitions"
                        ),
                    );
                }
                let numbers = partitions.partitions.iter();
                targets.extend(numbers.map(|number| (topic, *number, index)));
            }
        }
        targets.sort_unstable();
        let is_duplicate = |[a, b]: &&[(TopicId, u32, MemberIndex); 2]| (a.0, a.1) == (b.0, b.1);
        if let Some([duplicate, _]) = targets.array_windows().find(is_duplicate) {
            return refuse(
                ErrorCode::InvalidArgument,
                format!(
                    "the assignment contains partition {} of topic {} twice",
                    duplicate.1, duplicate.0
                ),
            );
        }
        let is_new = |it: &&(TopicId, u32, MemberIndex)| self.partitions.get(it.0, it.1).is_none();
        let partitions = self.partitions.len() + targets.iter().filter(is_new).count();
        if partitions > PARTITIONS_MAX {
            return refuse(
                ErrorCode::GroupLimit,
                format!(
                    "the group would have {partitions} partitions, and {PARTITIONS_MAX} are allowed"
                ),
            );
        }
        Ok(targets)
    }

    /// The highest partition counts that any member knows of. The member that computed the assignment
    /// can know of more partitions than the one that gets them.
    fn partition_counts(&self) -> BTreeMap<TopicId, u32> {
        let mut counts = BTreeMap::new();
        for one in self.members.iter().flat_map(|member| &member.topics) {
            let count = counts.entry(one.topic).or_insert(0);
            *count = one.partitions.max(*count);
        }
        counts
    }

    pub(super) fn release(
        &mut self,
        release: &ReleaseClaims,
        at: AppliedAt,
    ) -> Result<GroupsReply, v1::Error> {
        let index = self.member(&release.member_id, release.member_epoch)?;
        let mut offsets = Vec::with_capacity(release.claims.len());
        for claim in &release.claims {
            let released = self.release_claim(index, claim, at);
            if released.is_ok() {
                self.grant(claim, at);
            }
            offsets.push(released.unwrap_or_else(refused_item));
        }
        Ok(GroupsReply {
            offsets,
            ..GroupsReply::default()
        })
    }

    /// S27: commits the final offset and ends the claim in one step. Afterwards no member has the claim.
    pub(super) fn release_claim(
        &mut self,
        index: MemberIndex,
        claim: &ClaimRelease,
        at: AppliedAt,
    ) -> Result<OffsetCommitted, v1::Error> {
        let topic = topic_id(&claim.topic_id)?;
        let is_queue = self.queue.is_some();
        let claimed = self.claimed(index, topic, claim.partition, claim.claim_epoch)?;
        let present_offset = claimed.partition.committed().map(|it| it.offset);
        // The members of a queue only say where it starts.
        let offset = match claim
            .offset
            .filter(|_| !is_queue || present_offset.is_none())
        {
            Some(offset) => {
                check_offset(offset)?;
                claimed.partition.holder = None;
                let committed = Committed {
                    offset,
                    leader_epoch: claim.leader_epoch,
                    time_ms: at.time_ms,
                    metadata: &claim.metadata,
                };
                claimed.commit(&committed, claim.resets)
            }
            None => {
                claimed.partition.holder = None;
                present_offset.unwrap_or(0)
            }
        };
        self.mark_changed(index, at);
        Ok(OffsetCommitted {
            offset,
            error: None,
        })
    }

    /// Finds a partition that this member has claimed under this epoch.
    pub(super) fn claimed(
        &mut self,
        index: MemberIndex,
        topic: TopicId,
        number: u32,
        epoch: u64,
    ) -> Result<PartitionEntry<'_>, v1::Error> {
        match self.partitions.entry(topic, number) {
            Some(entry)
                if entry.partition.holder == Some(index)
                    && entry.partition.claim_epoch == epoch =>
            {
                Ok(entry)
            }
            entry => {
                let partition = entry.map(|it| &*it.partition);
                Err(claim_fenced(topic, number, epoch, partition))
            }
        }
    }

    fn grant(&mut self, claim: &ClaimRelease, at: AppliedAt) {
        let Ok(topic) = topic_id(&claim.topic_id) else {
            return;
        };
        let partition = self.partitions.get_mut(topic, claim.partition);
        if let Some(index) = partition.and_then(super::PartitionState::grant) {
            self.mark_changed(index, at);
        }
    }

    /// Grants the claims of all partitions that have a target and no holder.
    pub(super) fn grant_all(&mut self, at: AppliedAt) {
        let partitions = self.partitions.iter_mut();
        let mut granted: Vec<MemberIndex> = partitions
            .filter_map(|(_, partition)| partition.grant())
            .collect();
        granted.sort_unstable();
        granted.dedup();
        for index in granted {
            self.mark_changed(index, at);
        }
    }
}
