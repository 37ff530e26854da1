//! Settings of a topic that is in use.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use qute_proto::batch::{Codec, ProducerStamp};
use qute_proto::ids::{ProducerId, TopicId};
use qute_proto::topic::GROUPS_NAME;
use qute_proto::v1::log_client::LogClient;
use qute_proto::v1::produce_response::Result as Outcome;
use qute_proto::v1::{
    AlterTopicRequest, AlterTopicResponse, ErrorCode, MetadataRequest, ProduceRequest, TopicInfo,
};
use tokio_stream::StreamExt as _;

use super::cluster::{TestCluster, connect};
use crate::records::replica::Replica;
use crate::records::testing::records;
use crate::wait::{found, until};

/// One byte above the limit that the test sets.
const RECORD_BYTES: usize = 101;

fn request(name: &str, set: &[(&str, &str)], unset: &[&str]) -> AlterTopicRequest {
    let pair = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    AlterTopicRequest {
        name: name.to_owned(),
        set: set.iter().map(pair).collect(),
        unset: unset.iter().map(|key| (*key).to_owned()).collect(),
        topic_id: Bytes::new(),
        ..AlterTopicRequest::default()
    }
}

async fn alter(cluster: &TestCluster, request: AlterTopicRequest) -> AlterTopicResponse {
    cluster
        .ask_controller(
            async |mut admin| admin.alter_topic(request.clone()).await,
            |it| &it.error,
        )
        .await
}

/// Writes a record of so many bytes to partition 0, at its leader.
async fn produce(cluster: &TestCluster, topic: &TopicInfo, sequence: u64, bytes: usize) -> Outcome {
    let leader = topic.partitions[0].leader;
    let at = (0..3).find(|at| cluster.broker(*at).broker_id().0 == leader);
    let mut client = LogClient::new(connect(cluster.address(at.unwrap())).await);
    let stamp = ProducerStamp {
        producer_id: ProducerId(7),
        epoch: 0,
        base_sequence: sequence,
    };
    let request = ProduceRequest {
        correlation_id: 1,
        topic_id: topic.topic_id.clone(),
        partition: 0,
        batch: records(stamp, &[&vec![b'x'; bytes]], Codec::None),
        routed_by: 0,
    };
    let answers = client.produce(tokio_stream::iter([request])).await.unwrap();
    let answer = answers.into_inner().next().await.unwrap().unwrap();
    answer.result.unwrap()
}

/// Until a record of so many bytes ends as wished for.
async fn until_produced(
    cluster: &TestCluster,
    topic: &TopicInfo,
    bytes: usize,
    wanted: impl Fn(&Outcome) -> bool,
) -> u64 {
    // A refused record takes no sequence; the first that is written ends the wait or begins the next.
    found("the outcome", async || {
        let outcome = produce(cluster, topic, 0, bytes).await;
        wanted(&outcome).then_some(match outcome {
            Outcome::Ack(ack) => ack.base_offset,
            Outcome::Error(_) => 0,
        })
    })
    .await
}

fn is_too_large(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Error(error) if error.code() == ErrorCode::RecordTooLarge)
}

#[tokio::test(flavor = "multi_thread")]
async fn altered_settings_take_effect_on_open_replicas_and_survive_a_restart() {
    let mut cluster = TestCluster::start(|_, config| config.segment_bytes = 2 << 20).await;
    let topic = cluster.create_topic("t", 1).await;
    let leader = cluster.controller().await;
    let follower = (leader + 1) % 3;
    let smaller = request(
        "t",
        &[
            ("record_bytes_max", "100"),
            ("segment_bytes", "1MiB"),
            ("retention_ms", "5s"),
        ],
        &[],
    );
    let mut admin = cluster.admin(follower).await;
    let refused = admin.alter_topic(smaller.clone()).await.unwrap();
    let refusal = refused.into_inner().error.unwrap();
    assert_eq!(refusal.code(), ErrorCode::NotLeader);
    assert!(refusal.leader_hint.is_some());

    let answer = alter(&cluster, smaller.clone()).await;
    let config = answer.topic.unwrap().config;
    let expected = [
        ("record_bytes_max", "100"),
        ("replicas", "3"),
        ("segment_bytes", "1048576"),
        ("retention_ms", "5000"),
    ];
    let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
    assert_eq!(config, HashMap::from(expected));
    until_produced(&cluster, &topic, RECORD_BYTES, is_too_large).await;
    let replicas = || {
        let all = (0..3).map(|at| cluster.broker(at).replicas.all::<Replica>());
        all.flat_map(BTreeMap::into_values)
    };
    let have_segments_of = |bytes| {
        let mut replicas = replicas();
        replicas.all(|replica| replica.group().log().segment_bytes() == bytes)
    };
    until("the topic's segment size", || have_segments_of(1 << 20)).await;
    // Asked again: nothing is decided.
    let again = alter(&cluster, smaller).await;
    assert!(again.error.is_none() && again.topic.is_some());

    let unset = request("t", &[], &["record_bytes_max", "segment_bytes"]);
    let back = alter(&cluster, unset).await;
    let config = back.topic.unwrap().config;
    assert_eq!(config.len(), 2, "{config:?}");
    until("the brokers' segment size", || have_segments_of(2 << 20)).await;
    until_produced(&cluster, &topic, RECORD_BYTES, |it| {
        matches!(it, Outcome::Ack(_))
    })
    .await;

    cluster.abort(leader).await;
    cluster.restart(leader).await;
    cluster.ready().await;
    let asked = MetadataRequest {
        min_cluster_index: back.cluster_index,
        ..MetadataRequest::default()
    };
    let view = cluster.admin(leader).await.metadata(asked).await.unwrap();
    assert_eq!(view.into_inner().topics[0].config, config);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_that_can_not_be_altered_are_refused_finally_and_whole() {
    let cluster = TestCluster::start(|_, _| {}).await;
    let before = cluster.create_topic("t", 1).await;
    let leader = cluster.controller().await;
    let stranger = AlterTopicRequest {
        topic_id: TopicId::random().to_wire(),
        ..request("t", &[("retention_ms", "1d")], &[])
    };
    for (request, code, says) in [
        (
            request("t", &[("retention_ms", "1d"), ("retention", "1")], &[]),
            ErrorCode::InvalidArgument,
            "did you mean",
        ),
        (
            request("t", &[("segment_bytes", "1")], &[]),
            ErrorCode::InvalidArgument,
            "64KiB to 1GiB",
        ),
        (
            request("t", &[], &["colour"]),
            ErrorCode::InvalidArgument,
            "the settings are",
        ),
        (
            request("t", &[("retention_ms", "1d")], &["retention_ms"]),
            ErrorCode::InvalidArgument,
            "either",
        ),
        (
            request("u", &[("retention_ms", "1d")], &[]),
            ErrorCode::UnknownTopic,
            "does not exist",
        ),
        (
            request("../t", &[], &[]),
            ErrorCode::InvalidTopicName,
            "name",
        ),
        (
            request(GROUPS_NAME, &[("retention_ms", "1d")], &[]),
            ErrorCode::InvalidArgument,
            "cluster itself",
        ),
        (stranger, ErrorCode::UnknownTopic, "created again"),
    ] {
        let error = alter(&cluster, request).await.error.unwrap();
        assert_eq!(error.code(), code, "{error:?}");
        assert!(error.message.contains(says), "{error:?}");
        assert_eq!(error.authoritative, code == ErrorCode::UnknownTopic);
    }
    let view = cluster.broker(leader).cluster.view();
    let config: HashMap<_, _> = view.topics["t"].config.clone().into_iter().collect();
    assert_eq!(config, before.config);
    cluster.shutdown().await;
}
