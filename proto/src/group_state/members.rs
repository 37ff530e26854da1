//! The members of a group.
//!
//! Claims and targets refer to members by a [`MemberIndex`], which is small. A member that takes over a
//! stable name also takes over its predecessor's index, and so its claims. The index of a member that has
//! gone is used again, so it has a meaning only within one state. Checkpoints number the members in the
//! order of joining instead.

use std::num::NonZeroU16;

use super::refusal::refuse;
use crate::ids::{MemberId, TopicId};
use crate::v1::{self, AssignorVersion, ErrorCode};

/// Refers to a member of one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberIndex(NonZeroU16);

impl MemberIndex {
    fn from_usize(index: usize) -> Option<Self> {
        let number = u16::try_from(index.checked_add(1)?).ok()?;
        NonZeroU16::new(number).map(Self)
    }

    pub(super) fn to_usize(self) -> usize {
        usize::from(self.0.get()) - 1
    }
}

/// A topic that a member reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubscribedTopic {
    /// The topic incarnation.
    pub topic: TopicId,
    /// The number of partitions that the member knows of.
    pub partitions: u32,
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The id, which the member has chosen at random.
    pub id: MemberId,
    /// The member epoch. It rises when the member joins after it has lost its session.
    pub epoch: u64,
    /// The stable name, or an empty string.
    pub instance: Box<str>,
    /// The rack in which the member runs, or an empty string.
    pub rack: Box<str>,
    /// A name that tools show.
    pub client: Box<str>,
    /// The assignors that the member supports, the preferred one first.
    pub assignors: Vec<AssignorVersion>,
    /// In the order of topic ids, without duplicates.
    pub topics: Vec<SubscribedTopic>,
    /// The session timeout that the member has asked for.
    pub session_timeout_ms: u32,
    /// The group's revision at the last change that this member has to know.
    pub revision: u64,
}

impl Member {
    /// Reads a join request.
    pub fn from_join(join: &v1::Join) -> Result<Self, v1::Error> {
        if join.assignors.is_empty() {
            return refuse(
                ErrorCode::InconsistentAssignor,
                format!("{} offers no assignor", name(&join.client, &join.instance)),
            );
        }
        Ok(Self {
            id: member_id(&join.member_id)?,
            epoch: join.member_epoch,
            instance: join.instance.as_str().into(),
            rack: join.rack.as_str().into(),
            client: join.client.as_str().into(),
            assignors: join.assignors.clone(),
            topics: subscribed_topics(&join.topics)?,
            session_timeout_ms: join.session_timeout_ms,
            revision: 0,
        })
    }

    /// Whether the member reads this topic.
    #[must_use]
    pub fn reads(&self, topic: TopicId) -> bool {
        self.topics
            .binary_search_by_key(&topic, |one| one.topic)
            .is_ok()
    }

    /// Whether the two are equal apart from the revision.
    pub fn is_same_join(&self, other: &Self) -> bool {
        let Self {
            id,
            epoch,
            instance,
            rack,
            client,
            assignors,
            topics,
            session_timeout_ms,
            revision: _,
        } = other;
        (self.id, self.epoch, self.session_timeout_ms) == (*id, *epoch, *session_timeout_ms)
            && (&self.instance, &self.rack, &self.client) == (instance, rack, client)
            && (&self.assignors, &self.topics) == (assignors, topics)
    }

    /// The member's name and id, for error messages.
    pub(super) fn display_name(&self) -> String {
        format!("{} ({})", name(&self.client, &self.instance), self.id)
    }

    fn bytes(&self) -> usize {
        let assignors = self.assignors.iter().map(|one| one.name.len());
        size_of::<Self>()
            + self.instance.len()
            + self.rack.len()
            + self.client.len()
            + self.assignors.len() * size_of::<AssignorVersion>()
            + assignors.sum::<usize>()
            + self.topics.len() * size_of::<SubscribedTopic>()
    }
}

fn name(client: &str, instance: &str) -> String {
    match (client, instance) {
        ("", "") => "a member".to_owned(),
        (client, "") => format!("member `{client}`"),
        (_, instance) => format!("member `{instance}`"),
    }
}

pub(super) fn member_id(bytes: &[u8]) -> Result<MemberId, v1::Error> {
    MemberId::from_wire(bytes)
        .ok_or_else(|| v1::Error::new(ErrorCode::InvalidArgument, "a member id has 16 bytes"))
}

pub(super) fn topic_id(bytes: &[u8]) -> Result<TopicId, v1::Error> {
    TopicId::from_wire(bytes)
        .ok_or_else(|| v1::Error::new(ErrorCode::InvalidArgument, "a topic id has 16 bytes"))
}

/// Reads a subscription and sorts it by topic id.
pub(super) fn subscribed_topics(
    topics: &[v1::TopicSubscription],
) -> Result<Vec<SubscribedTopic>, v1::Error> {
    let mut subscribed = Vec::with_capacity(topics.len());
    for one in topics {
        subscribed.push(SubscribedTopic {
            topic: topic_id(&one.topic_id)?,
            partitions: one.partitions,
        });
    }
    subscribed.sort_by_key(|one| one.topic);
    match subscribed.array_windows().find(|[a, b]| a.topic == b.topic) {
        Some([duplicate, _]) => refuse(
            ErrorCode::InvalidArgument,
            format!("the subscription contains topic {} twice", duplicate.topic),
        ),
        None => Ok(subscribed),
    }
}

/// The members of one group.
#[derive(Debug, Clone, Default)]
pub struct Members {
    by_index: Vec<Option<Box<Member>>>,
    /// In the order of joining. A successor takes its predecessor's place.
    join_order: Vec<MemberIndex>,
    /// Sorted by id.
    by_id: Vec<(MemberId, MemberIndex)>,
    /// The sum of [`Member::bytes`].
    member_bytes: usize,
}

impl Members {
    /// The number of members.
    #[must_use]
    pub fn len(&self) -> usize {
        self.join_order.len()
    }

    /// Whether there are no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.join_order.is_empty()
    }

    /// Iterates in the order of joining.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.iter_indexed().map(|(_, member)| member)
    }

    pub(super) fn iter_indexed(&self) -> impl Iterator<Item = (MemberIndex, &Member)> {
        let indexed = |index: &MemberIndex| self.at(*index).map(|member| (*index, member));
        self.join_order.iter().filter_map(indexed)
    }

    pub(super) fn index_of(&self, id: MemberId) -> Option<MemberIndex> {
        let found = self.by_id.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        self.by_id.get(found).map(|(_, index)| *index)
    }

    /// Finds a member by its id.
    #[must_use]
    pub fn get(&self, id: MemberId) -> Option<&Member> {
        self.at(self.index_of(id)?)
    }

    pub(super) fn at(&self, index: MemberIndex) -> Option<&Member> {
        self.by_index.get(index.to_usize())?.as_deref()
    }

    /// Finds a member by its stable name.
    pub(super) fn by_instance(&self, instance: &str) -> Option<(MemberIndex, &Member)> {
        if instance.is_empty() {
            return None;
        }
        self.iter_indexed()
            .find(|(_, member)| &*member.instance == instance)
    }

    /// All indexes are smaller than this.
    pub(super) fn index_end(&self) -> usize {
        self.by_index.len()
    }

    /// Adds a member. `None`: the group is full, or has a member with this id.
    pub(super) fn add(&mut self, member: Member) -> Option<MemberIndex> {
        let place = self
            .by_id
            .binary_search_by_key(&member.id, |(id, _)| *id)
            .err()?;
        let free = self.by_index.iter().position(Option::is_none);
        let index = MemberIndex::from_usize(free.unwrap_or(self.by_index.len()))?;
        self.by_id.insert(place, (member.id, index));
        self.join_order.push(index);
        self.member_bytes += member.bytes();
        match self.by_index.get_mut(index.to_usize()) {
            Some(free) => *free = Some(Box::new(member)),
            None => self.by_index.push(Some(Box::new(member))),
        }
        Some(index)
    }

    /// Replaces the member at this index by another one, or by a new version of itself.
    pub(super) fn replace(&mut self, index: MemberIndex, member: Member) {
        self.by_id.retain(|(_, other)| *other != index);
        let place = self.by_id.partition_point(|(id, _)| *id < member.id);
        self.by_id.insert(place, (member.id, index));
        self.subtract_bytes(index);
        self.member_bytes += member.bytes();
        if let Some(replaced) = self.by_index.get_mut(index.to_usize()) {
            *replaced = Some(Box::new(member));
        }
    }

    pub(super) fn remove(&mut self, index: MemberIndex) {
        self.by_id.retain(|(_, other)| *other != index);
        self.join_order.retain(|other| *other != index);
        self.subtract_bytes(index);
        if let Some(removed) = self.by_index.get_mut(index.to_usize()) {
            *removed = None;
        }
        while self.by_index.last().is_some_and(Option::is_none) {
            self.by_index.pop();
        }
    }

    fn subtract_bytes(&mut self, index: MemberIndex) {
        let bytes = self.at(index).map_or(0, Member::bytes);
        self.member_bytes = self.member_bytes.saturating_sub(bytes);
    }

    /// Changes a member's subscription. Returns `false` if it was the same before.
    pub(super) fn set_topics(&mut self, index: MemberIndex, topics: Vec<SubscribedTopic>) -> bool {
        let Some(mut member) = self.at(index).cloned() else {
            return false;
        };
        if member.topics == topics {
            return false;
        }
        member.topics = topics;
        self.replace(index, member);
        true
    }

    /// Removes topics from all subscriptions. Returns whether any subscription has changed.
    pub(super) fn retain_topics(&mut self, keep: impl Fn(&SubscribedTopic) -> bool) -> bool {
        let mut is_changed = false;
        for member in self.by_index.iter_mut().filter_map(Option::as_deref_mut) {
            let (bytes_before, topics_before) = (member.bytes(), member.topics.len());
            member.topics.retain(&keep);
            is_changed |= member.topics.len() != topics_before;
            self.member_bytes = self.member_bytes.saturating_sub(bytes_before) + member.bytes();
        }
        is_changed
    }

    /// Notes a change that all members have to know.
    pub(super) fn mark_all_changed(&mut self, revision: u64) {
        for member in self.by_index.iter_mut().filter_map(Option::as_deref_mut) {
            member.revision = revision;
        }
    }

    /// Notes a change that one member has to know.
    pub(super) fn mark_changed(&mut self, index: MemberIndex, revision: u64) {
        if let Some(Some(member)) = self.by_index.get_mut(index.to_usize()) {
            member.revision = revision;
        }
    }

    /// The approximate size in memory.
    pub(super) fn bytes(&self) -> usize {
        let each = size_of::<(Option<Box<Member>>, MemberIndex, (MemberId, MemberIndex))>();
        self.join_order.len() * each + self.member_bytes
    }
}
