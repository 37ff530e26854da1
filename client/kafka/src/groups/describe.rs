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
use qute_client::group::GroupMember;
use qute_client::raw;
use qute_proto::access::Resource;
use qute_proto::v1::{GroupListing, GroupState};

use super::classic::Classic;
use super::entries::{EMPTY, Header};
use super::protocol::Protocol;
use super::subscription::{self, CONSUMER};
use super::{
    Groups, Outcome, check_name, code, each, group_error, is_native, listing, stored_header, text,
};
use crate::context::Context;
use crate::error::ResponseError;
use crate::rights::authorized_operations;

impl Groups {
    pub(crate) async fn describe_groups(
        &self,
        cx: &Context,
        request: DescribeGroupsRequest,
    ) -> DescribeGroupsResponse {
        let (mut names, mut seen) = (request.groups, BTreeSet::new());
        names.retain(|it| seen.insert(it.clone()));
        let mut groups = each(&names, |name| self.described(cx, name)).await;
        if request.include_authorized_operations {
            let resources = Vec::from_iter(names.iter().map(|it| Resource::Group(it.as_str())));
            let operations = authorized_operations(cx, &resources).await;
            for (group, operations) in groups.iter_mut().zip(operations) {
                if group.error_code == 0 {
                    group.authorized_operations = operations;
                }
            }
        }
        DescribeGroupsResponse::default().with_groups(groups)
    }

    async fn described(&self, cx: &Context, name: &GroupId) -> DescribedGroup {
        let group = match self.describe(cx, name).await {
            Ok(group) => group,
            Err(ResponseError::GroupIdNotFound) => {
                DescribedGroup::default().with_group_state(text("Dead"))
            }
            Err(error) => DescribedGroup::default().with_error_code(error.code()),
        };
        group.with_group_id(name.clone())
    }

    async fn describe(&self, cx: &Context, name: &str) -> Outcome<DescribedGroup> {
        let inspected = self.inspect(cx, name, |it| it.as_classic().map(describe_classic));
        if let Some(classic) = inspected.await? {
            return classic.ok_or(ResponseError::GroupIdNotFound);
        }
        let listing = listing(cx, name).await?;
        let summary = summary(&listing);
        let answer = DescribedGroup::default()
            .with_protocol_type(text(summary.protocol_type))
            .with_group_state(text(summary.state));
        if !is_native(&listing) {
            return Ok(answer);
        }
        let group = cx
            .client()
            .groups()
            .describe(name)
            .await
            .map_err(group_error)?;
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
        let listed = raw::list_groups(cx.client()).await.map_err(group_error);
        let passes = |filter: &[StrBytes], value: &str| {
            filter.is_empty() || filter.iter().any(|it| it.eq_ignore_ascii_case(value))
        };
        let own = listed.iter().flatten();
        let own =
            own.filter(|it| check_name(&it.group).is_ok() && self.gateways.coordinates(&it.group));
        let groups = own.filter_map(|group| {
            let list = |header: Header<'_>| {
                ListedGroup::default()
                    .with_group_id(text(&group.group).into())
                    .with_protocol_type(text(header.protocol_type))
                    .with_group_state(text(header.state))
                    .with_group_type(text(header.group_type))
            };
            let held = self.find(&group.group);
            let loaded = held.and_then(|it| it.read_loaded(|it| list(Header::of(it))).ok());
            let listed = loaded.unwrap_or_else(|| list(summary(group)));
            (passes(&request.states_filter, &listed.group_state)
                && passes(&request.types_filter, &listed.group_type))
            .then_some(listed)
        });
        ListGroupsResponse::default()
            .with_error_code(code(&listed))
            .with_groups(groups.collect())
    }

    pub(crate) async fn delete_groups(
        &self,
        cx: &Context,
        mut request: DeleteGroupsRequest,
    ) -> DeleteGroupsResponse {
        let mut seen = BTreeSet::new();
        request.groups_names.retain(|it| seen.insert(it.clone()));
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

/// What a listing shows of a group that this gateway has not loaded.
fn summary(group: &GroupListing) -> Header<'_> {
    let state = match group.state() {
        _ if group.members == 0 => EMPTY,
        GroupState::Stable if is_native(group) => "Stable",
        _ => "PreparingRebalance",
    };
    match stored_header(group) {
        Some(header) if group.is_reserved => header,
        Some(header) => Header { state, ..header },
        None => Header {
            state,
            protocol_type: if group.generation > 0 { CONSUMER } else { "" },
            ..Header::NEW
        },
    }
}

/// As in Kafka, only a stable group shows its protocol and the subscriptions of its members.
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
            .with_member_assignment(member.assignment.clone())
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
