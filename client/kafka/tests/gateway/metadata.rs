//! What gateways say of topics and of each other.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use messages::metadata_request::MetadataRequestTopic;
use messages::{DescribeClusterRequest, MetadataRequest};
use tokio::time::{Instant, sleep};

use crate::harness::*;

fn two_gateways() -> Setup {
    Setup {
        gateways: 2,
        ..Setup::default()
    }
}

/// The number of partitions of each topic in the answer.
async fn partitions(
    kafka: &mut Connection,
    version: i16,
    request: &MetadataRequest,
) -> Result<Vec<Result<usize, ResponseError>>> {
    let topics = kafka.call(version, request).await?.topics;
    Ok(topics
        .iter()
        .map(|it| check(it.error_code).map(|()| it.partitions.len()))
        .collect())
}

fn creating(topics: &[&str]) -> MetadataRequest {
    requests::metadata(topics).with_allow_auto_topic_creation(true)
}

#[test]
fn every_version_answers_each_topic_once_by_name_or_id() -> Result<()> {
    let setup = Setup {
        configure: |it| it.auto_create_topics = false,
        ..Setup::default()
    };
    setup.run(async |rig| {
        rig.create_topic("t", 2).await?;
        let kafka = &mut rig.connect(0).await?;
        let (unknown, invalid) = (
            Err(ResponseError::UnknownTopicOrPartition),
            Err(ResponseError::InvalidTopicException),
        );
        for version in 0..=12 {
            let request = creating(&["t", "missing", "t", "a$", "__groups"]);
            assert_eq!(
                partitions(kafka, version, &request).await?,
                [Ok(2), unknown, invalid, invalid]
            );
        }
        assert_eq!(partitions(kafka, 0, &creating(&[])).await?, [Ok(2)]);
        assert_eq!(partitions(kafka, 1, &creating(&[])).await?, []);
        let all = kafka.call(12, &creating(&[]).with_topics(None)).await?;
        let id = rig.client.describe_topic("t").await?.id.0;
        assert_eq!(
            (
                all.topics[0].topic_id,
                all.topics[0].partitions[0].leader_epoch
            ),
            (id, -1)
        );
        let ids = [id, uuid::Uuid::from_u128(7)]
            .map(|it| MetadataRequestTopic::default().with_topic_id(it));
        let by_id = creating(&[]).with_topics(Some(ids.into()));
        assert_eq!(
            partitions(kafka, 12, &by_id).await?,
            [Ok(2), Err(ResponseError::UnknownTopicId)]
        );

        let cluster = kafka.call(1, &DescribeClusterRequest::default()).await?;
        assert_eq!(
            (cluster.controller_id.0, cluster.brokers[0].port),
            (1, 9092)
        );
        assert_eq!(Some(cluster.cluster_id), all.cluster_id);
        Ok(())
    })
}

#[test]
fn changes_through_one_gateway_show_at_once_at_another() -> Result<()> {
    two_gateways().run(async |rig| {
        let (one, two) = (&mut rig.connect(0).await?, &mut rig.connect(1).await?);
        let names = Vec::from_iter((0..20).map(|it| format!("t{it}")));
        let names = Vec::from_iter(names.iter().map(String::as_str));
        let (asking, batch) = (requests::metadata(&names), Batch::of(["v"]));
        assert_eq!(
            partitions(two, 12, &asking).await?,
            [Err(ResponseError::UnknownTopicOrPartition); 20]
        );
        let rival = two.send(12, &creating(&["t0"])).await?;
        assert_eq!(partitions(one, 12, &creating(&names)).await?, [Ok(1); 20]);
        check(two.receive(rival).await?.topics[0].error_code)?;
        for name in names.iter().rev() {
            assert_eq!(two.produce(name, 0, &batch).await?, 0);
        }
        assert_eq!(partitions(two, 12, &asking).await?, [Ok(1); 20]);

        rig.client.add_partitions("t0", 2).await?;
        assert_eq!(two.produce("t0", 1, &batch).await?, 0);
        rig.client.delete_topic("t0").await?;
        rig.create_topic("t0", 3).await?;
        assert_eq!(two.leaders("t0").await?.len(), 3);
        assert_eq!(two.produce("t0", 0, &batch).await?, 0);
        Ok(())
    })
}

#[test]
fn cached_topic_follows_its_recreation_without_a_failed_request() -> Result<()> {
    simulate(async |rig| {
        rig.create_topic("t", 1).await?;
        let client = rig.cluster.client().await?;
        let old = qute_client::raw::Topic::cached(&client, "t").await?;
        rig.client.delete_topic("t").await?;
        rig.create_topic("t", 2).await?;
        let cached = async || {
            Ok(qute_client::raw::Topic::try_cached(&client, "t").filter(|it| it.id() != old.id()))
        };
        assert_eq!(
            until("the new topic", Duration::from_secs(2), cached)
                .await?
                .partitions(),
            2
        );
        assert!(old.delete(&client).await.is_err());
        Ok(())
    })
}

#[test]
fn gateway_leaves_the_metadata_when_it_stops_dies_or_freezes_and_returns() -> Result<()> {
    two_gateways().run(async |rig| {
        rig.create_topic("t", 2).await?;
        let (kafka, other) = (&mut rig.connect(0).await?, &rig.gateways[1]);
        let leaders = rig.connect(1).await?.leaders("t").await?;
        // A stop waits until consumers have heard of a new gateway.
        sleep(Duration::from_secs(2)).await;
        for (fault, seconds) in [("stop", 2), ("kill", 9), ("freeze", 9)] {
            let start = Instant::now();
            match fault {
                "stop" => other.stop().await?,
                "kill" => other.kill(),
                _ => other.set_frozen(true),
            }
            rig.until_living(&[0]).await?;
            assert!(
                start.elapsed().as_secs() < seconds,
                "{fault}: {:?}",
                start.elapsed()
            );
            assert_eq!(
                kafka.leaders("t").await?,
                [rig.gateways[0].address.as_str(); 2]
            );
            match fault {
                "freeze" => other.set_frozen(false),
                _ => other.start().await?,
            }
            rig.until_living(&[0, 1]).await?;
            assert_eq!(kafka.leaders("t").await?, leaders);
        }

        // Before its old lease has ended, a restarted gateway serves without being ready.
        other.launch().await?;
        assert!(
            other
                .monitor()?
                .ready()
                .is_err_and(|it| it.contains("--id 2"))
        );
        assert_eq!(
            rig.connect(1)
                .await?
                .produce("t", 0, &Batch::of(["v"]))
                .await?,
            0
        );
        Ok(())
    })
}

#[test]
fn gateway_that_is_cut_off_sends_clients_away_and_calls_no_topic_deleted() -> Result<()> {
    two_gateways().run(async |rig| {
        rig.create_topic("t", 8).await?;
        let (kafka, monitor) = (&mut rig.connect(0).await?, rig.gateways[0].monitor()?);
        kafka.leaders("t").await?;
        rig.cut_off(&[0]);
        let reason = async || {
            Ok(monitor
                .ready()
                .err()
                .filter(|it| it.contains("does not serve")))
        };
        until("the gateway knows", LONG, reason).await?;
        let leaders = BTreeSet::from_iter(kafka.leaders("t").await?);
        assert_eq!(leaders, [rig.gateways[1].address.clone()].into());
        let mut other = rig.connect(0).await?;
        other.send(12, &requests::metadata(&["other"])).await?;
        other.closed().await?;
        assert_eq!(kafka.call(12, &creating(&[])).await?.brokers.len(), 2);
        kafka.send(12, &creating(&[]).with_topics(None)).await?;
        kafka.closed().await?;

        rig.cut_off(&[]);
        until("it is ready", LONG, async || Ok(monitor.ready().ok())).await?;
        rig.until_living(&[0, 1]).await
    })
}

#[test]
fn gateway_that_the_list_lacks_is_logged_and_not_named_to_clients() -> Result<()> {
    two_gateways().run(async |rig| {
        let stranger = &rig.gateways[1];
        stranger.stop().await?;
        {
            let mut config = stranger.config.lock();
            let address = config.gateways.remove(&2).map(|it| (3, it));
            config.gateways.extend(address);
            config.id = 3;
        }
        stranger.start().await?;
        sleep(Duration::from_secs(3)).await;
        assert_eq!(
            rig.gateways[0]
                .host
                .log()
                .matches("--gateways lacks")
                .count(),
            1
        );
        rig.until_living(&[0]).await
    })
}

#[test]
fn version_of_kafkajs_gets_one_leader_for_all_partitions() -> Result<()> {
    two_gateways().run(async |rig| {
        rig.create_topic("a", 12).await?;
        rig.create_topic("b", 12).await?;
        sleep(Duration::from_secs(3)).await;
        for (version, expected) in [(6, 1), (7, 2)] {
            let mut leaders = BTreeSet::new();
            for gateway in 0..2 {
                let kafka = &mut rig.connect(gateway).await?;
                for topic in kafka.call(version, &creating(&["a", "b"])).await?.topics {
                    leaders.extend(topic.partitions.iter().map(|it| it.leader_id));
                }
            }
            assert_eq!(leaders.len(), expected);
        }
        Ok(())
    })
}

#[test]
fn declared_factor_reads_back_as_living_gateways() -> Result<()> {
    two_gateways().run(async |rig| {
        let topic = qute_client::TopicSpec::new("t").config("kafka.replication.factor", "3");
        rig.client.create_topic(topic.partitions(1)).await?;
        let kafka = &mut rig.connect(0).await?;
        for request in [creating(&["t"]), creating(&[]).with_topics(None)] {
            let answer = kafka.call(12, &request).await?;
            let partition = &answer.topics[0].partitions[0];
            let leader = partition.leader_id.0;
            let replicas = Vec::from_iter(partition.replica_nodes.iter().map(|it| it.0));
            assert_eq!(replicas, [leader, 3 - leader, leader]);
            assert_eq!(partition.isr_nodes, partition.replica_nodes);
        }
        Ok(())
    })
}

#[test]
fn many_known_topics_keep_their_partitions_during_an_outage() -> Result<()> {
    simulate(async |rig| {
        let mut kafka = rig.connect(0).await?;
        let names = Vec::from_iter((0..17).map(|it| format!("t{it}")));
        for name in &names {
            rig.create_topic(name, 1).await?;
            kafka.leaders(name).await?;
        }
        rig.cut_off(&[0]);
        let request = requests::metadata(&Vec::from_iter(names.iter().map(String::as_str)));
        for topic in kafka.call(12, &request).await?.topics {
            assert_eq!((topic.error_code, topic.partitions.len()), (0, 1));
        }
        Ok(())
    })
}
