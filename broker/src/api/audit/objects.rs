//! What requests are about, as the audit log's field `object` says it.

use std::collections::BTreeMap;

use qute_proto::access::text_of_rule;
use qute_proto::ids::{BrokerId, PartitionId, TopicId};
use qute_proto::v1;

use crate::cluster::metadata::view::ClusterView;

fn listed(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join("; ")
}

fn broker_name(view: &ClusterView, id: u64) -> String {
    let broker = view.brokers.get(&BrokerId(id));
    broker.map_or_else(|| BrokerId(id).to_string(), |it| it.name.clone())
}

pub fn partition(view: &ClusterView, topic_id: &[u8], partition: u32) -> String {
    let id = TopicId::from_wire(topic_id).map(|topic| PartitionId { topic, partition });
    format!(
        "topic:{}",
        id.map(|id| view.name_of(id)).unwrap_or_default()
    )
}

pub fn broker(view: &ClusterView, id: u64) -> String {
    format!("broker:{} id={}", broker_name(view, id), BrokerId(id))
}

pub fn drain(view: &ClusterView, request: &v1::DrainBrokerRequest) -> String {
    let what = match request.drain() {
        v1::Drain::Unspecified => "nothing",
        v1::Drain::Leaders => "leaders",
        v1::Drain::Replicas => "replicas",
    };
    format!("{} drain={what}", broker(view, request.broker_id))
}

pub fn leaders(view: &ClusterView, leaders: &[v1::PreferredLeader]) -> String {
    if leaders.is_empty() {
        return "all leaders".to_owned();
    }
    listed(leaders.iter().map(|it| {
        format!(
            "{} leader={}",
            partition(view, &it.topic_id, it.partition),
            broker_name(view, it.broker_id)
        )
    }))
}

pub fn moves(view: &ClusterView, moves: &[v1::ReplicaMove]) -> String {
    listed(moves.iter().map(|it| {
        let brokers: Vec<_> = it
            .broker_ids
            .iter()
            .map(|id| broker_name(view, *id))
            .collect();
        format!(
            "{} replicas={}",
            partition(view, &it.topic_id, it.partition),
            brokers.join(",")
        )
    }))
}

pub fn settings(request: &v1::AlterTopicRequest) -> String {
    let set = BTreeMap::from_iter(&request.set).into_iter();
    let set = set.map(|(key, value)| format!(" {key}={value}"));
    let unset = request.unset.iter().map(|key| format!(" {key}=default"));
    let added = request.add_retention_groups.iter();
    let added = added.map(|group| format!(" retention_groups+={group}"));
    let removed = request.remove_retention_groups.iter();
    let removed = removed.map(|group| format!(" retention_groups-={group}"));
    format!(
        "topic:{}{}",
        request.name,
        String::from_iter(set.chain(unset).chain(added).chain(removed))
    )
}

pub fn rules(request: &v1::ChangeRulesRequest) -> String {
    let added = request
        .add
        .iter()
        .map(|it| format!("add rule:{}", text_of_rule(it)));
    let removed = request
        .remove
        .iter()
        .map(|it| format!("remove rule:{}", text_of_rule(it)));
    listed(added.chain(removed))
}

pub fn quota(request: &v1::SetQuotaRequest) -> String {
    let quota = request.quota.clone().unwrap_or_default();
    format!(
        "quota:{} in={} out={} partitions={}",
        quota.principal,
        quota.bytes_in_per_second,
        quota.bytes_out_per_second,
        quota.partitions_per_hour
    )
}
