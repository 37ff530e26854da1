//! One group, and how members join and leave it.
//!
//! ```text
//!            join                publish                release
//!   EMPTY ----------> REBALANCING ------> (claims change hands) ------> STABLE
//!     ^               ^ join, leave, expire, new subscription             |
//!     |               +---------------------------------------------------+
//!     +-- the last member leaves; offsets stay until they expire
//! ```
//!
//! Each change of the members or their subscriptions raises the generation. The assignment of the older
//! generation stays in force for the remaining members until the next one is published, so that no member
//! pauses.

use super::AppliedAt;
use super::entries::Entries;
use super::members::{Member, MemberIndex, Members, member_id, subscribed_topics, topic_id};
use super::partitions::PartitionTable;
use super::refusal::{refuse, refused_item};
use super::tasks::Tasks;
use crate::ids::TopicId;
use crate::internal::{ExpireMembers, GroupsReply, JoinMember, LeaveMember, MemberEpoch};
use crate::internal::{ForgetTopics, SubscribeMember};
use crate::queue::{Queue, SessionEnd};
use crate::v1::{self, AssignorVersion, ErrorCode};

/// One group.
#[derive(Debug, Clone, Default)]
pub struct Group {
    pub(super) generation: u64,
    pub(super) assigned_generation: u64,
    pub(super) revision: u64,
    /// When the last member left. It has no meaning while there are members.
    pub(super) empty_since_ms: u64,
    pub(super) members: Members,
    pub(super) partitions: PartitionTable,
    pub(super) queue: Option<Box<Queue>>,
    pub(super) tasks: Tasks,
    pub(super) entries: Option<Box<Entries>>,
}

impl Group {
    pub(super) fn new(at: AppliedAt) -> Self {
        Self {
            revision: at.index,
            empty_since_ms: at.time_ms,
            ..Self::default()
        }
    }

    /// Rises whenever a member joins, leaves or changes its subscription.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The generation that the published assignment was made for; 0 if there is none yet.
    #[must_use]
    pub fn assigned_generation(&self) -> u64 {
        self.assigned_generation
    }

    /// The Raft index of the last entry that changed more than offsets. It never decreases, not even if
    /// the group was removed and created again.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// When the last member left, in Unix milliseconds. `None`: there are members.
    #[must_use]
    pub fn empty_since_ms(&self) -> Option<u64> {
        self.members.is_empty().then_some(self.empty_since_ms)
    }

    /// The members, in the order of joining.
    #[must_use]
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The partitions with a claim, a target or a committed offset, now or earlier.
    #[must_use]
    pub fn partitions(&self) -> &PartitionTable {
        &self.partitions
    }

    /// The topics that members read or that have offsets, claims or a task, with repetitions.
    pub fn topics(&self) -> impl Iterator<Item = TopicId> {
        let subscribed = self.members.iter().flat_map(|member| &member.topics);
        let with_partitions = self.partitions.iter().map(|(topic, _)| topic);
        subscribed
            .map(|one| one.topic)
            .chain(with_partitions)
            .chain(self.tasks.topics())
    }

    /// The member that has a stable name.
    #[must_use]
    pub fn instance(&self, instance: &str) -> Option<&Member> {
        self.members.by_instance(instance).map(|(_, member)| member)
    }

    /// The assignor to use: of the oldest member's list, the first one that all members support.
    #[must_use]
    pub fn assignor(&self) -> Option<&AssignorVersion> {
        common_assignor(&self.members.iter().collect::<Vec<_>>())
    }

    /// Whether the group has no members, offsets, tasks or entries, and can be removed.
    pub(super) fn is_unused(&self) -> bool {
        self.members.is_empty()
            && self.partitions.committed() == 0
            && self.tasks.is_empty()
            && self.entries.is_none()
    }

    /// The approximate size in memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let queue = self.queue().map_or(0, Queue::bytes);
        size_of::<Self>()
            + self.members.bytes()
            + self.partitions.bytes()
            + queue
            + self.tasks.bytes()
            + self.entries.as_ref().map_or(0, |it| it.bytes())
    }

    // Commands.

    pub(super) fn join(
        &mut self,
        join: &JoinMember,
        at: AppliedAt,
    ) -> Result<GroupsReply, v1::Error> {
        let request = join.join.as_ref();
        let member = Member::from_join(request.unwrap_or(&Default::default()))?;
        let is_queue = request.is_some_and(|it| it.queue);
        self.check_kind(is_queue)?;
        let (membership, keeps_loans) = (
            (member.id, member.epoch),
            request.is_some_and(|it| it.keeps_loans),
        );
        if let Some(index) = self.members.index_of(member.id) {
            let was_earlier = self
                .members
                .at(index)
                .is_some_and(|it| it.epoch < member.epoch);
            let reply = self.rejoin(index, member, at)?;
            match &mut self.queue {
                // A late join can have brought it back under the epoch in which it has expired.
                Some(queue) if keeps_loans && queue.has_level_4() => queue.reclaim(membership),
                _ if was_earlier => self.free_loans(index, SessionEnd::Rejoin, at),
                _ => {}
            }
            return Ok(reply);
        }
        let holder = self.members.by_instance(&member.instance);
        let predecessor = match holder {
            Some((index, holder)) => {
                // S27: the coordinator names the member to replace after that one's session has ended.
                let epoch = join.replaces_epoch.unwrap_or(holder.epoch);
                if *join.replaces != *holder.id.0.as_bytes() || epoch != holder.epoch {
                    return Err(name_taken(holder));
                }
                Some(index)
            }
            None => None,
        };
        self.check_assignors(&member, predecessor)?;
        match predecessor {
            Some(index) => self.replace_member(index, member, at),
            None => {
                if self.members.add(member).is_none() {
                    return refuse(ErrorCode::GroupLimit, "the group has no room for a member");
                }
                self.empty_since_ms = 0;
                if is_queue {
                    self.become_queue(join.keeps_fingerprints);
                }
                if let Some(queue) = self.queue.as_mut().filter(|_| keeps_loans) {
                    queue.reclaim(membership);
                }
                self.raise_generation(at);
            }
        }
        Ok(GroupsReply::default())
    }

    /// A join of a present member. Under a higher epoch all of its claims get new epochs, which fences
    /// its older requests. Under the same epoch it is a repeated join.
    fn rejoin(
        &mut self,
        index: MemberIndex,
        member: Member,
        at: AppliedAt,
    ) -> Result<GroupsReply, v1::Error> {
        let Some(present) = self.members.at(index) else {
            return Ok(GroupsReply::default());
        };
        if member.epoch < present.epoch {
            return Err(superseded(present));
        }
        if member.instance != present.instance {
            return refuse(
                ErrorCode::InvalidArgument,
                format!(
                    "{} cannot change its stable name to `{}`",
                    present.display_name(),
                    member.instance
                ),
            );
        }
        self.check_assignors(&member, Some(index))?;
        if !member.is_same_join(present) {
            self.replace_member(index, member, at);
        }
        Ok(GroupsReply::default())
    }

    /// Replaces a member by its successor or by its own next epoch. The claims stay.
    fn replace_member(&mut self, index: MemberIndex, member: Member, at: AppliedAt) {
        let Some(before) = self.members.at(index) else {
            return;
        };
        let is_same_epoch = (before.id, before.epoch) == (member.id, member.epoch);
        let is_same_subscription = before.topics == member.topics;
        if before.id != member.id {
            self.free_loans(index, SessionEnd::Crash, at);
        }
        self.members.replace(index, member);
        if !is_same_epoch {
            // S27: requests with the old claim epochs are refused from now on.
            let partitions = self.partitions.iter_mut().map(|(_, partition)| partition);
            for partition in partitions.filter(|it| it.holder == Some(index)) {
                partition.raise_epoch();
            }
        }
        self.mark_changed(index, at);
        if !is_same_subscription {
            self.on_subscription(index, at);
        }
    }

    /// Checks that all members support a common assignor after the join.
    fn check_assignors(
        &self,
        joining: &Member,
        replaced: Option<MemberIndex>,
    ) -> Result<(), v1::Error> {
        // The order matters, because the oldest member's list decides.
        let mut members: Vec<&Member> = Vec::with_capacity(self.members.len() + 1);
        for (index, member) in self.members.iter_indexed() {
            let is_replaced = Some(index) == replaced;
            members.push(if is_replaced { joining } else { member });
        }
        if replaced.is_none() {
            members.push(joining);
        }
        if common_assignor(&members).is_some() {
            return Ok(());
        }
        let mut others = members;
        others.retain(|member| member.id != joining.id);
        let present = match common_assignor(&others) {
            Some(one) => list_assignors([one]),
            None => "nothing".to_owned(),
        };
        let conflicting = others.iter().find(|other| {
            let mut offered = other.assignors.iter();
            !offered.any(|one| joining.assignors.contains(one))
        });
        let conflict = match conflicting {
            Some(other) => format!(
                "{} offers {}",
                other.display_name(),
                list_assignors(&other.assignors)
            ),
            None => format!("the {} members have {present} in common", others.len()),
        };
        refuse(
            ErrorCode::InconsistentAssignor,
            format!(
                "the members have no assignor in common: {} offers {}, and {conflict}; let all \
                 members of the group offer the same version of one assignor",
                joining.display_name(),
                list_assignors(&joining.assignors),
            ),
        )
    }

    pub(super) fn leave(
        &mut self,
        leave: &LeaveMember,
        at: AppliedAt,
    ) -> Result<GroupsReply, v1::Error> {
        let index = self.member(&leave.member_id, leave.member_epoch)?;
        let claims = leave.claims.iter();
        let offsets = claims
            .map(|claim| self.release_claim(index, claim, at))
            .map(|released| released.unwrap_or_else(refused_item))
            .collect();
        self.remove_members(&[index], SessionEnd::Leave, at);
        Ok(GroupsReply {
            offsets,
            ..GroupsReply::default()
        })
    }

    /// S26: names members by id and epoch, so that a member that has joined again is not removed.
    pub(super) fn expire(&mut self, expire: &ExpireMembers, at: AppliedAt) -> GroupsReply {
        let index = |it: &MemberEpoch| self.member(&it.member_id, it.member_epoch).ok();
        let mut expired: Vec<MemberIndex> = expire.members.iter().filter_map(index).collect();
        expired.sort_unstable();
        expired.dedup();
        self.remove_members(&expired, SessionEnd::Crash, at);
        GroupsReply::default()
    }

    /// `removed` has to be sorted.
    fn remove_members(&mut self, removed: &[MemberIndex], how: SessionEnd, at: AppliedAt) {
        if removed.is_empty() {
            return;
        }
        let is_removed =
            |index: Option<MemberIndex>| index.is_some_and(|it| removed.binary_search(&it).is_ok());
        for (_, partition) in self.partitions.iter_mut() {
            if is_removed(partition.holder) {
                partition.holder = None;
            }
            if is_removed(partition.target) {
                partition.target = None;
            }
        }
        for index in removed {
            self.free_loans(*index, how, at);
            self.members.remove(*index);
        }
        if self.members.is_empty() {
            self.empty_since_ms = at.time_ms;
        }
        self.raise_generation(at);
        self.grant_all(at);
    }

    pub(super) fn subscribe(
        &mut self,
        subscribe: &SubscribeMember,
        at: AppliedAt,
    ) -> Result<GroupsReply, v1::Error> {
        let index = self.member(&subscribe.member_id, subscribe.member_epoch)?;
        let topics = subscribed_topics(&subscribe.topics)?;
        if self.members.set_topics(index, topics) {
            self.on_subscription(index, at);
        }
        Ok(GroupsReply::default())
    }

    /// The member is no longer the target of partitions that it does not read, so it will release them.
    /// S27: a larger number of partitions is a new subscription, too.
    fn on_subscription(&mut self, index: MemberIndex, at: AppliedAt) {
        let Some(member) = self.members.at(index) else {
            return;
        };
        for (topic, partition) in self.partitions.iter_mut() {
            if partition.target == Some(index) && !member.reads(topic) {
                partition.target = None;
            }
        }
        self.raise_generation(at);
    }

    /// Removes deleted topics from tasks, partitions and subscriptions, so that later assignments cannot
    /// contain them.
    pub(super) fn forget_topics(&mut self, forget: &ForgetTopics, at: AppliedAt) {
        let deleted = forget.topic_ids.iter();
        let deleted: Vec<_> = deleted.filter_map(|id| topic_id(id).ok()).collect();
        self.tasks.forget_topics(&deleted);
        let was_subscribed = self
            .members
            .retain_topics(|one| !deleted.contains(&one.topic));
        let had_partitions = deleted.iter().any(|id| self.partitions.has_topic(*id));
        if had_partitions {
            self.partitions.retain(|topic, _| !deleted.contains(&topic));
            self.forget_lanes(|id| deleted.contains(&id.topic), at);
        }
        if was_subscribed {
            self.raise_generation(at);
        } else if had_partitions {
            self.mark_all_changed(at);
        }
    }

    /// Finds the member with exactly this epoch.
    pub(super) fn member(&self, id: &[u8], epoch: u64) -> Result<MemberIndex, v1::Error> {
        let id = member_id(id)?;
        let Some(index) = self.members.index_of(id) else {
            return Err(unknown_member(&id.to_string()));
        };
        match self.members.at(index) {
            Some(member) if member.epoch == epoch => Ok(index),
            Some(member) if member.epoch > epoch => Err(superseded(member)),
            _ => Err(unknown_member(&format!("{id} with epoch {epoch}"))),
        }
    }

    fn raise_generation(&mut self, at: AppliedAt) {
        self.generation = self.generation.saturating_add(1);
        self.mark_all_changed(at);
    }

    /// Notes a change that one member has to know.
    pub(super) fn mark_changed(&mut self, index: MemberIndex, at: AppliedAt) {
        self.revision = at.index;
        self.members.mark_changed(index, at.index);
    }

    /// Notes a change that all members have to know.
    pub(super) fn mark_all_changed(&mut self, at: AppliedAt) {
        self.revision = at.index;
        self.members.mark_all_changed(at.index);
    }
}

fn common_assignor<'a>(members: &[&'a Member]) -> Option<&'a AssignorVersion> {
    let (oldest, others) = members.split_first()?;
    let is_common = |one: &&AssignorVersion| others.iter().all(|it| it.assignors.contains(one));
    oldest.assignors.iter().find(is_common)
}

fn list_assignors<'a>(assignors: impl IntoIterator<Item = &'a AssignorVersion>) -> String {
    let one = |it: &AssignorVersion| format!("`{}` version {}", it.name, it.version);
    let all: Vec<_> = assignors.into_iter().map(one).collect();
    all.join(", ")
}

pub(super) fn unknown_member(member: &str) -> v1::Error {
    v1::Error::new(
        ErrorCode::UnknownMember,
        format!("the group has no member {member}: it has expired or left, and may join again"),
    )
}

fn superseded(present: &Member) -> v1::Error {
    v1::Error::new(
        ErrorCode::UnknownMember,
        format!(
            "{} has joined again with epoch {}, which ended the older membership",
            present.display_name(),
            present.epoch
        ),
    )
}

fn name_taken(holder: &Member) -> v1::Error {
    v1::Error::new(
        ErrorCode::NotReady,
        format!(
            "the stable name belongs to {}, whose session has not ended",
            holder.display_name()
        ),
    )
}
