//! Metadata and DescribeCluster: the gateways as brokers, and the topics that the caller may describe.
//!
//! Topics come from the controller, so a change through one gateway shows in the next answer of any other. A partition has its
//! gateway as leader, also during an election in Qute, and none while it is offline. Its replicas are living gateways, repeated up to
//! the replication factor: tools would wait for a replica that is no living broker.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{
    BrokerId, DescribeClusterRequest, DescribeClusterResponse, MetadataRequest, MetadataResponse,
    TopicName,
};
use kafka_protocol::protocol::StrBytes;
use qute_client::ErrorKind;
use qute_client::raw::{self, ListedTopic};
use qute_proto::access::Resource as Object;
use qute_proto::ids::TopicId;
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use crate::admin::create_automatically;
use crate::context::Context;
use crate::declared::replication_factor;
use crate::error::{Resource, ResponseError, kafka_error, message};
use crate::gateways::{Gateways, Living, Node};
use crate::produce::Outages;
use crate::rights::authorized_operations;

/// Shorter than the 5 s for which tools wait, so that they get a cause if only the controller is down.
const ANSWER_WITHIN: Duration = Duration::from_secs(4);
/// Clients ask every second for a partition without a leader, and their batches queue behind that. So while one is offline, the
/// controller is given only so long for a cached topic.
const OUTAGE_ANSWER_WITHIN: Duration = Duration::from_millis(100);
/// With [`ANSWER_WITHIN`], it stays below those 5 s.
const PROBE_WITHIN: Duration = Duration::from_millis(800);
/// For more topics than this, one listing of all is cheaper than lookups.
const LOOKUPS_AT_ONCE: usize = 16;
/// Further missing topics of a request are unknown, and are not created before the client asks again.
const LOOKUPS_MAX: usize = 256;
/// Types of endpoints.
const BROKER_ENDPOINTS: i8 = 1;
const CONTROLLER_ENDPOINTS: i8 = 2;
/// Clients with an older Metadata get one leader for all partitions. kafkajs is one: it repeats a send only at the brokers that have
/// not answered, and silently drops the records of a partition that moves to one that has.
const SEVERAL_LEADERS_SINCE: i16 = 7;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Wanted<'a> {
    Name(&'a str),
    Id(TopicId),
}

type Found = Result<ListedTopic, ResponseError>;

/// `None` closes the connection. A request for all topics has no field for an error, and an empty list would say that they are deleted.
/// Java's client takes any error of a topic for its absence, and rebalances its group. So it gets none while no broker answers.
pub(crate) async fn metadata(
    cx: &Context,
    gateways: &Gateways,
    request: MetadataRequest,
) -> Option<MetadataResponse> {
    let began = Instant::now();
    let deadline = began + ANSWER_WITHIN;
    let living = gateways.living();
    let sole_leader = (cx.version < SEVERAL_LEADERS_SINCE)
        .then(|| living.sole_leader(&format!("{}@{}", cx.client_id, cx.peer.ip())));
    let present = |topic| present(cx, topic, &living, sole_leader);
    let mut topics: Vec<_> = match request.topics.filter(|it| cx.version > 0 || !it.is_empty()) {
        None => {
            let topics = list(cx, deadline).await?;
            // Kafka's consumers match their patterns against this list.
            topics
                .into_iter()
                .filter(|it| !it.is_hidden)
                .map(present)
                .collect()
        }
        Some(named) => {
            let creates = request.allow_auto_topic_creation && cx.config().auto_create_topics;
            let wanted = distinct(&named);
            let mut found = find(cx, &wanted, creates, deadline).await;
            let is_unsure = found
                .values()
                .any(|it| matches!(it, Err(ResponseError::LeaderNotAvailable)));
            if is_unsure && !reaches_a_broker(cx).await {
                return None;
            }
            let answer = |wanted| match found.remove(&wanted) {
                Some(Ok(topic)) => present(topic),
                failed => absent(wanted, failed.and_then(Result::err), cx.version),
            };
            wanted.into_iter().map(answer).collect()
        }
    };
    if Instant::now() < deadline {
        cx.origin.note_lookup(began);
    }
    let brokers = living.nodes().into_iter().map(|node| {
        MetadataResponseBroker::default()
            .with_node_id(BrokerId(node.id))
            .with_host(node.host.clone().into())
            .with_port(node.port.into())
    });
    let mut response = MetadataResponse::default()
        .with_brokers(brokers.collect())
        .with_cluster_id(cluster_id(cx))
        .with_controller_id(BrokerId(gateways.me().id));
    if request.include_topic_authorized_operations {
        add_operations(cx, &mut topics).await;
    }
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = cluster_operations(cx).await;
    }
    Some(response.with_topics(topics))
}

async fn add_operations(cx: &Context, topics: &mut [MetadataResponseTopic]) {
    let mut names = Vec::with_capacity(topics.len());
    for topic in topics.iter() {
        names.push(Object::Topic(
            topic.name.as_ref().map_or("", |it| it.as_str()),
        ));
    }
    let operations = authorized_operations(cx, &names).await;
    for (topic, operations) in topics.iter_mut().zip(operations) {
        topic.topic_authorized_operations = operations;
    }
}

async fn cluster_operations(cx: &Context) -> i32 {
    let operations = authorized_operations(cx, &[Object::Cluster]).await;
    operations.first().copied().unwrap_or_default()
}

pub(crate) async fn describe_cluster(
    cx: &Context,
    gateways: &Gateways,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    if request.endpoint_type != BROKER_ENDPOINTS {
        let error = match request.endpoint_type {
            CONTROLLER_ENDPOINTS => ResponseError::MismatchedEndpointType,
            _ => ResponseError::UnsupportedEndpointType,
        };
        return DescribeClusterResponse::default()
            .with_error_code(error.code())
            .with_error_message(Some(message(
                "a gateway is no KRaft controller: use bootstrap.servers",
            )));
    }
    let mut response = DescribeClusterResponse::default();
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = cluster_operations(cx).await;
    }
    let living = gateways.living();
    let brokers = living.nodes().into_iter().map(|node| {
        DescribeClusterBroker::default()
            .with_broker_id(BrokerId(node.id))
            .with_host(node.host.clone().into())
            .with_port(node.port.into())
    });
    response
        .with_brokers(brokers.collect())
        .with_cluster_id(cluster_id(cx).unwrap_or_default())
        .with_controller_id(BrokerId(gateways.me().id))
}

fn cluster_id(cx: &Context) -> Option<StrBytes> {
    raw::cluster_id(cx.client()).map(|id| id.to_string().into())
}

/// Each topic once, so that a small request cannot multiply a large answer.
fn distinct(topics: &[MetadataRequestTopic]) -> Vec<Wanted<'_>> {
    let wanted = topics.iter().map(|topic| match &topic.name {
        Some(name) if !name.is_empty() || topic.topic_id.is_nil() => Wanted::Name(name.as_str()),
        _ => Wanted::Id(TopicId(topic.topic_id)),
    });
    let mut seen = BTreeSet::new();
    wanted.filter(|it| seen.insert(*it)).collect()
}

async fn list(cx: &Context, deadline: Instant) -> Option<Vec<ListedTopic>> {
    timeout_at(deadline, raw::list_topics(cx.client()))
        .await
        .ok()?
        .ok()
}

async fn reaches_a_broker(cx: &Context) -> bool {
    let probe = timeout_at(Instant::now() + PROBE_WITHIN, raw::check_login(cx.client()));
    matches!(probe.await, Ok(Ok(())))
}

/// What the result lacks is unknown.
async fn find<'a>(
    cx: &Context,
    wanted: &[Wanted<'a>],
    creates: bool,
    deadline: Instant,
) -> BTreeMap<Wanted<'a>, Found> {
    let mut found = BTreeMap::new();
    if wanted.len() > LOOKUPS_AT_ONCE || wanted.iter().any(|it| matches!(it, Wanted::Id(_))) {
        found = select(cx, wanted, list(cx, deadline).await);
    }
    let mut missing = Vec::new();
    for wanted in wanted {
        if let Wanted::Name(name) = *wanted
            && missing.len() < LOOKUPS_MAX
            && !found.contains_key(wanted)
        {
            missing.push(name);
        }
    }
    for names in missing.chunks(LOOKUPS_AT_ONCE) {
        let lookups = Vec::from_iter(
            names
                .iter()
                .map(|name| look_up(cx, name, creates, deadline)),
        );
        let topics = join_all(lookups).await;
        found.extend(names.iter().copied().map(Wanted::Name).zip(topics));
    }
    found
}

fn select<'a>(
    cx: &Context,
    wanted: &[Wanted<'a>],
    all: Option<Vec<ListedTopic>>,
) -> BTreeMap<Wanted<'a>, Found> {
    let Some(all) = all else {
        return wanted.iter().map(|it| (*it, cached(cx, *it))).collect();
    };
    let keys = all
        .iter()
        .filter(|it| !it.is_hidden)
        .flat_map(|it| [(Wanted::Name(&it.name), it), (Wanted::Id(it.id), it)]);
    let topics = BTreeMap::from_iter(keys);
    let found = |it: &Wanted<'a>| Some((*it, Ok(ListedTopic::clone(topics.get(it)?))));
    wanted.iter().filter_map(found).collect()
}

fn cached(cx: &Context, wanted: Wanted<'_>) -> Found {
    let topic = match wanted {
        Wanted::Name(name) => raw::Topic::try_cached(cx.client(), name),
        Wanted::Id(_) => None,
    };
    let topic = topic.filter(|it| !it.holds_snapshots());
    topic
        .map(|it| it.listed())
        .ok_or(ResponseError::LeaderNotAvailable)
}

async fn look_up(cx: &Context, name: &str, creates: bool, deadline: Instant) -> Found {
    let lookup = async {
        match raw::Topic::current(cx.client(), name).await {
            Err(error) if creates && error.kind() == ErrorKind::NotFound => {
                Box::pin(create(cx, name)).await
            }
            found => found,
        }
    };
    let found = match raw::Topic::try_cached(cx.client(), name) {
        Some(cached) if Outages::of(cx).is_any_offline() => {
            let soon = Instant::now() + OUTAGE_ANSWER_WITHIN;
            timeout_at(soon, lookup).await.or(Ok(Ok(cached)))
        }
        _ => timeout_at(deadline, lookup).await,
    };
    match found {
        Ok(Ok(topic)) if topic.holds_snapshots() => Err(ResponseError::UnknownTopicOrPartition),
        Ok(Ok(topic)) => Ok(topic.listed()),
        Ok(Err(error)) if !error.is_retriable() => Err(kafka_error(&error, Resource::Topic)),
        // On this code, clients keep their records and assignments, and ask again.
        _ => Err(ResponseError::LeaderNotAvailable),
    }
}

async fn create(cx: &Context, topic: &str) -> qute_client::Result<raw::Topic> {
    match create_automatically(cx, topic).await {
        Ok(_) => info!(topic, peer = %cx.peer, "created a topic that a client asked for"),
        Err(error) if error.kind() == ErrorKind::Exists => {}
        // A denial is in the brokers' audit log, and a refused declaration in that of the gateway.
        Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::NotFound) => {
            return Err(error);
        }
        Err(error) => {
            warn!(topic, peer = %cx.peer, %error, "cannot create a topic that a client asked for");
            return Err(error);
        }
    }
    raw::Topic::current(cx.client(), topic).await
}

fn present(
    cx: &Context,
    topic: ListedTopic,
    living: &Living,
    sole_leader: Option<&Node>,
) -> MetadataResponseTopic {
    let (nodes, outages) = (living.nodes(), Outages::of(cx));
    let cached = raw::Topic::try_cached(cx.client(), &topic.name);
    let factor = replication_factor(&topic.settings, topic.voters);
    let partitions = (0..topic.partitions).map(|partition| {
        let leader = sole_leader.unwrap_or_else(|| living.leader(topic.id, partition));
        let first = nodes.iter().position(|it| it.id == leader.id).unwrap_or(0);
        let replicas = nodes.iter().cycle().skip(first).take(factor);
        let replicas = Vec::from_iter(replicas.map(|it| BrokerId(it.id)));
        let answer = MetadataResponsePartition::default()
            .with_partition_index(partition.cast_signed())
            .with_replica_nodes(replicas.clone());
        // Unless the brokers miss the leader too, another gateway may reach it.
        let is_missed = cached
            .as_ref()
            .is_some_and(|it| outages.follow_hint(it, partition));
        let is_reported = sole_leader.is_none() && (is_missed || leader.id == cx.config().id);
        match is_reported && outages.is_offline(topic.id, partition) {
            true => answer
                .with_error_code(ResponseError::LeaderNotAvailable.code())
                .with_leader_id(BrokerId(-1)),
            false => answer
                .with_leader_id(BrokerId(leader.id))
                .with_isr_nodes(replicas),
        }
    });
    MetadataResponseTopic::default()
        .with_partitions(partitions.collect())
        .with_topic_id(topic.id.0)
        .with_name(Some(TopicName(topic.name.into())))
}

fn absent(wanted: Wanted<'_>, error: Option<ResponseError>, version: i16) -> MetadataResponseTopic {
    match wanted {
        Wanted::Name(name) => MetadataResponseTopic::default()
            .with_name(Some(TopicName(name.to_owned().into())))
            .with_error_code(
                error
                    .unwrap_or(ResponseError::UnknownTopicOrPartition)
                    .code(),
            ),
        Wanted::Id(id) => MetadataResponseTopic::default()
            .with_name((version < 12).then(TopicName::default))
            .with_topic_id(id.0)
            .with_error_code(error.unwrap_or(ResponseError::UnknownTopicId).code()),
    }
}
