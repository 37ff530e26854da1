//! DescribeGroups, ListGroups and DeleteGroups. The groups of Qute's own clients appear as groups of consumers.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    GroupId, ListGroupsRequest, ListGroupsResponse,
};
use kafka_protocol::protocol::StrBytes;
use qute_client::group::{GroupListing, GroupMember, GroupState};
use qute_client::raw::KAFKA_ASSIGNOR;

use super::classic::Classic;
use super::subscription::{self, CONSUMER};
use super::{Groups, Outcome, check_name, code, each, group_error, text};
use crate::context::Context;
use crate::error::ResponseError;

const GROUP_TYPE: &str = "classic";

impl Groups {
    pub(crate) async fn describe_groups(
        &self,
        cx: &Context,
        request: DescribeGroupsRequest,
    ) -> DescribeGroupsResponse {
        let (mut names, mut seen) = (request.groups, BTreeSet::new());
        names.retain(|it| seen.insert(it.clone()));
        let described = each(&names, |name| self.describe(cx, name)).await;
        let groups = names.into_iter().zip(described).map(|(name, described)| {
            let group = match described {
                Ok(group) => group,
                Err(ResponseError::GroupIdNotFound) => {
                    DescribedGroup::default().with_group_state(text("Dead"))
                }
                Err(error) => DescribedGroup::default().with_error_code(error.code()),
            };
            group.with_group_id(name)
        });
        DescribeGroupsResponse::default().with_groups(groups.collect())
    }

    async fn describe(&self, cx: &Context, name: &str) -> Outcome<DescribedGroup> {
        check_name(name)?;
        let group = cx
            .client()
            .groups()
            .describe(name)
            .await
            .map_err(group_error)?;
        let answer = DescribedGroup::default()
            .with_protocol_type(text(CONSUMER))
            .with_group_state(text(state(&group.listing)));
        if is_held(&group.listing) {
            return match self.find(name) {
                Some(held) => Ok(held.read(describe_classic)),
                None => self.check_coordinator(name).map(|()| answer),
            };
        }
        let assignor = group.listing.assignor.map(|it| it.name);
        Ok(answer
            .with_protocol_data(text(assignor.unwrap_or_default()))
            .with_members(group.members.iter().map(describe_native).collect()))
    }

    /// Clients ask every gateway, so each lists only the groups that it coordinates.
    pub(crate) async fn list_groups(
        &self,
        cx: &Context,
        request: ListGroupsRequest,
    ) -> ListGroupsResponse {
        let listed = cx.client().groups().list().await.map_err(group_error);
        let passes = |filter: &[StrBytes], value: &str| {
            filter.is_empty() || filter.iter().any(|it| it.eq_ignore_ascii_case(value))
        };
        let own = listed.iter().flatten();
        let own =
            own.filter(|it| check_name(&it.group).is_ok() && self.gateways.coordinates(&it.group));
        let groups = own.filter_map(|group| {
            let (state, protocol_type) = match self.find(&group.group).filter(|_| is_held(group)) {
                Some(held) => held.read(|it| (it.state(), text(it.protocol_type()))),
                None => (state(group), text(CONSUMER)),
            };
            let listed = ListedGroup::default()
                .with_group_id(text(&group.group).into())
                .with_protocol_type(protocol_type)
                .with_group_state(text(state))
                .with_group_type(text(GROUP_TYPE));
            (passes(&request.states_filter, state) && passes(&request.types_filter, GROUP_TYPE))
                .then_some(listed)
        });
        ListGroupsResponse::default()
            .with_error_code(code(&listed))
            .with_groups(groups.collect())
    }

    pub(crate) async fn delete_groups(
        &self,
        cx: &Context,
        request: DeleteGroupsRequest,
    ) -> DeleteGroupsResponse {
        let results = each(&request.groups_names, |name| self.delete(cx, name)).await;
        DeleteGroupsResponse::default().with_results(results)
    }

    async fn delete(&self, cx: &Context, name: &GroupId) -> DeletableGroupResult {
        // Not every client waits for the answer to its LeaveGroup.
        if let Some(leaving) = self.find(name).filter(|it| it.visit().is_none()) {
            leaving.ended.cancelled().await;
        }
        let deleted = match check_name(name) {
            Ok(()) => cx.client().groups().delete(name).await.map_err(group_error),
            refused => refused,
        };
        DeletableGroupResult::default()
            .with_group_id(name.clone())
            .with_error_code(code(&deleted))
    }
}

/// Whether a gateway is its member.
fn is_held(group: &GroupListing) -> bool {
    group
        .assignor
        .as_ref()
        .is_some_and(|it| it.name == KAFKA_ASSIGNOR)
}

/// The state of a group that this gateway does not hold. If another one does, its members are about to come here.
fn state(group: &GroupListing) -> &'static str {
    match group.state {
        GroupState::Empty => "Empty",
        GroupState::Stable if !is_held(group) => "Stable",
        _ => "PreparingRebalance",
    }
}

/// As in Kafka, only a stable group shows its protocol and the bytes of its members.
fn describe_classic(group: &Classic) -> DescribedGroup {
    let protocol = group.is_stable().then(|| group.protocol());
    let members = group.members().iter().map(|(id, member)| {
        let profile = &member.profile;
        DescribedGroupMember::default()
            .with_member_id(text(id))
            .with_group_instance_id(profile.instance.as_ref().map(text))
            .with_client_id(text(&profile.client_id))
            .with_client_host(text(&profile.host))
            .with_member_metadata(
                protocol
                    .and_then(|it| profile.metadata(it).cloned())
                    .unwrap_or_default(),
            )
            .with_member_assignment(
                protocol
                    .map(|_| member.assignment.clone())
                    .unwrap_or_default(),
            )
    });
    DescribedGroup::default()
        .with_group_state(text(group.state()))
        .with_protocol_type(text(group.protocol_type()))
        .with_protocol_data(text(protocol.unwrap_or_default()))
        .with_members(members.collect())
}

fn describe_native(member: &GroupMember) -> DescribedGroupMember {
    let topics = member.topics.iter().filter_map(|it| it.topic.as_deref());
    let mut partitions = BTreeMap::from_iter(topics.map(|it| (it, Vec::new())));
    for claim in &member.claims {
        if let Some(topic) = claim.topic.as_deref() {
            partitions.entry(topic).or_default().push(claim.partition);
        }
    }
    let [metadata, assignment] = subscription::encode(&partitions);
    DescribedGroupMember::default()
        .with_member_id(text(member.id.to_string()))
        .with_group_instance_id(member.instance.as_ref().map(text))
        .with_client_id(text(&member.client))
        .with_member_metadata(metadata)
        .with_member_assignment(assignment)
}
