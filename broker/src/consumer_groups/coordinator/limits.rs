//! The checks of the limits on what groups may contain.
//!
//! A check comes before the proposal and compares with the applied state. Calls that run at the same
//! time can therefore exceed a limit by a few items.

use qute_proto::group_state::Group;
use qute_proto::ids::{MemberId, TopicId};
use qute_proto::v1::{self, ErrorCode};

use super::partition::Coordinator;

/// The most topics that the members of a group may read. A topic counts once for each member.
const SUBSCRIPTIONS_MAX: usize = 100_000;

fn exceeded(text: String) -> v1::Error {
    v1::Error::new(ErrorCode::GroupLimit, text)
}

/// The errors of all checks have the code `GROUP_LIMIT`.
impl Coordinator {
    /// Checks whether the group may have committed offsets of these partitions as well.
    pub(super) fn check_offsets<'a>(
        &self,
        name: &str,
        mut partitions: impl ExactSizeIterator<Item = (&'a [u8], u32)>,
    ) -> Result<(), v1::Error> {
        let limit = self.context.limits.offsets_max;
        let added = partitions.len();
        let offsets = self.read(|groups| {
            let Some(group) = groups.get(name) else {
                return added;
            };
            let committed = group.partitions().committed();
            if committed + added <= limit {
                return committed;
            }
            let is_new = |(topic, partition): (&[u8], u32)| {
                let topic = TopicId::from_wire(topic);
                let known = topic.and_then(|topic| group.partitions().get(topic, partition));
                usize::from(known.is_none_or(|it| it.committed().is_none()))
            };
            committed + partitions.by_ref().map(is_new).sum::<usize>()
        });
        if offsets <= limit {
            return Ok(());
        }
        Err(exceeded(format!(
            "group `{name}` would have {offsets} committed offsets, and {limit} are allowed \
             (`group_offsets_max`)"
        )))
    }

    /// Checks the size of an assignment. It may have as many partitions as the group may have
    /// offsets, so that members can commit an offset for each partition that they release.
    pub(super) fn check_assigned(&self, partitions: usize) -> Result<(), v1::Error> {
        let limit = self.context.limits.offsets_max;
        if partitions <= limit {
            return Ok(());
        }
        Err(exceeded(format!(
            "the assignment has {partitions} partitions, and {limit} are allowed \
             (`group_offsets_max`)"
        )))
    }

    /// Checks whether this group exists or may be created.
    pub(super) fn check_group(&self, name: &str) -> Result<(), v1::Error> {
        if self.read(|groups| groups.get(name).is_some()) {
            return Ok(());
        }
        let limit = self.context.limits.groups_max;
        if self.context.group_count() < limit {
            return Ok(());
        }
        Err(exceeded(format!(
            "this broker coordinates {limit} groups, and no more are allowed (`groups_max`)"
        )))
    }

    /// Checks whether this member belongs to the group or may join it.
    pub(super) fn check_members(&self, name: &str, id: MemberId) -> Result<(), v1::Error> {
        self.check_group(name)?;
        let limit = self.context.limits.members_max;
        let is_full = self.read(|groups| {
            let members = groups.get(name).map(Group::members);
            members.is_some_and(|it| it.len() >= limit && it.get(id).is_none())
        });
        if !is_full {
            return Ok(());
        }
        Err(exceeded(format!(
            "group `{name}` has {limit} members, and no more are allowed (`group_members_max`)"
        )))
    }

    /// Checks whether a member may read so many topics. The member that computes the assignment
    /// gets the subscriptions of all members in one message.
    pub(super) fn check_subscriptions(
        &self,
        name: &str,
        id: MemberId,
        topics: usize,
    ) -> Result<(), v1::Error> {
        let others = self.read(|groups| {
            let members = groups
                .get(name)
                .into_iter()
                .flat_map(|it| it.members().iter());
            let others = members.filter(|member| member.id != id);
            others.map(|member| member.topics.len()).sum::<usize>()
        });
        let total = others + topics;
        if total <= SUBSCRIPTIONS_MAX {
            return Ok(());
        }
        Err(exceeded(format!(
            "the members of group `{name}` would read {total} topics, counted once for each member, \
             and {SUBSCRIPTIONS_MAX} are allowed"
        )))
    }
}
