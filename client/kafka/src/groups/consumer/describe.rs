//! ConsumerGroupDescribe. Any other kind of group gets GROUP_ID_NOT_FOUND, on which clients send DescribeGroups.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::consumer_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use kafka_protocol::messages::{ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse};
use qute_client::raw;
use qute_proto::access::Resource;
use qute_proto::ids::TopicId;

use super::Consumer;
use super::assignor::by_topic;
use crate::context::Context;
use crate::error::ResponseError;
use crate::groups::protocol::Protocol;
use crate::groups::{Groups, Outcome, each, text, topic_error};
use crate::rights::authorized_operations;

impl Groups {
    pub(crate) async fn consumer_group_describe(
        &self,
        cx: &Context,
        request: ConsumerGroupDescribeRequest,
    ) -> ConsumerGroupDescribeResponse {
        let mut names = request.group_ids;
        let mut seen = BTreeSet::new();
        names.retain(|it| seen.insert(it.clone()));
        let described = each(&names, |name| self.describe_consumer(cx, name)).await;
        let mut groups = Vec::from_iter(names.iter().zip(described).map(|(name, described)| {
            described
                .unwrap_or_else(refused)
                .with_group_id(name.clone())
        }));
        if request.include_authorized_operations {
            let resources = Vec::from_iter(names.iter().map(|it| Resource::Group(it.as_str())));
            let operations = authorized_operations(cx, &resources).await;
            for (group, operations) in groups.iter_mut().zip(operations) {
                if group.error_code == 0 {
                    group.authorized_operations = operations;
                }
            }
        }
        ConsumerGroupDescribeResponse::default().with_groups(groups)
    }

    async fn describe_consumer(&self, cx: &Context, name: &str) -> Outcome<DescribedGroup> {
        let inspected = self
            .inspect(cx, name, |it| it.as_consumer().map(describe))
            .await?;
        let group = inspected.flatten().ok_or(ResponseError::GroupIdNotFound)?;
        if cx.config().has_logins() {
            let topics = shown_topics(&group);
            for found in each(&topics, |it| raw::Topic::cached(cx.client(), it)).await {
                match found.map_err(topic_error) {
                    Ok(_) | Err(ResponseError::UnknownTopicOrPartition) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(group)
    }
}

fn refused(error: ResponseError) -> DescribedGroup {
    let cause = "the group does not exist, or does not use group.protocol=consumer";
    DescribedGroup::default()
        .with_error_code(error.code())
        .with_error_message((error == ResponseError::GroupIdNotFound).then(|| text(cause)))
}

/// The caller has to be allowed to describe them.
fn shown_topics(group: &DescribedGroup) -> Vec<String> {
    let assignments = group
        .members
        .iter()
        .flat_map(|it| [&it.assignment, &it.target_assignment]);
    let topics = assignments.flat_map(|it| &it.topic_partitions);
    let names = BTreeSet::from_iter(topics.map(|it| it.topic_name.as_str()));
    names.into_iter().map(str::to_owned).collect()
}

fn describe(group: &Consumer) -> DescribedGroup {
    let names = group.topic_names();
    let members = group.members.iter().map(|(id, member)| {
        let profile = &member.profile;
        let subscribed = member.names().into_iter().map(|it| text(it).into());
        Member::default()
            .with_member_id(text(id))
            .with_member_type((!member.is_classic()).into())
            .with_member_epoch(member.epoch)
            .with_instance_id(profile.instance.as_ref().map(text))
            .with_rack_id(member.subscription.rack.as_ref().map(text))
            .with_client_id(text(&profile.client_id))
            .with_client_host(text(&profile.host))
            .with_subscribed_topic_names(subscribed.collect())
            .with_subscribed_topic_regex(Some(text(&member.subscription.pattern)))
            .with_assignment(assignment(by_topic(member.owned.keys()), &names))
            .with_target_assignment(assignment(by_topic(&member.target), &names))
    });
    DescribedGroup::default()
        .with_group_state(text(group.state()))
        .with_group_epoch(group.epoch)
        .with_assignment_epoch(group.assignment_epoch)
        .with_assignor_name(text(group.assignor().name()))
        .with_members(members.collect())
}

/// Leaves out deleted topics.
fn assignment(topics: BTreeMap<TopicId, Vec<i32>>, names: &BTreeMap<TopicId, &str>) -> Assignment {
    let topics = topics.into_iter().filter_map(|(id, numbers)| {
        let topic = TopicPartitions::default().with_topic_name(text(*names.get(&id)?).into());
        Some(topic.with_topic_id(id.0).with_partitions(numbers))
    });
    Assignment::default().with_topic_partitions(topics.collect())
}
