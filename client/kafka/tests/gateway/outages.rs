//! Producers give up and send again while a partition has no leader.

use std::time::Duration;

use anyhow::Result;
use qute_client::TopicSpec;
use tokio::time::{sleep, timeout};

use crate::harness::ResponseError::{LeaderNotAvailable, NotLeaderOrFollower};
use crate::harness::messages::{ApiVersionsRequest, ProduceRequest};
use crate::harness::*;

const SECOND: Duration = Duration::from_secs(1);

fn request(batch: Batch) -> ProduceRequest {
    requests::produce("t", 0, batch.encode())
}

/// As a client that names its software.
pub async fn connect_named(rig: &Rig) -> Result<Connection> {
    let mut kafka = rig.connect(0).await?;
    let versions = ApiVersionsRequest::default()
        .with_client_software_name(text("librdkafka"))
        .with_client_software_version(text("2"));
    check(kafka.call(3, &versions).await?.error_code)?;
    Ok(kafka)
}

/// Closes behind a request that waits for all earlier ones, and more than the gateway reads meanwhile.
async fn close_behind_backlog(mut kafka: Connection) -> Result<()> {
    for _ in 0..1000 {
        kafka.send(3, &ApiVersionsRequest::default()).await?;
    }
    Ok(())
}

async fn until_stored(rig: &Rig, batch: Batch) -> Result<i64> {
    until("the batch is stored", LONG, async || {
        rig.connect(0)
            .await?
            .produce("t", 0, &batch)
            .await
            .map(Some)
    })
    .await
}

/// The values of the topic, sorted.
async fn letters(rig: &Rig) -> Result<String> {
    let mut values = Vec::new();
    for record in rig.read("t").await? {
        values.push(record.value_str()?.to_owned());
    }
    values.sort();
    Ok(values.concat())
}

/// As librdkafka after each timeout: another connection, the next epoch, and the same record.
fn replace_batches(brokers: usize) -> Result<()> {
    let setup = Setup {
        brokers,
        gateways: 2,
        ..Setup::default()
    };
    setup.run(async move |rig| {
        rig.create_topic("t", 1).await?;
        rig.connect(1).await?.leaders("t").await?;
        until_stored(rig, Batch::of(["a"]).stamped(7, 0, 0)).await?;
        let leader = rig.leader("t", 0).await?.host.ip;
        let victims = Vec::from_iter(
            rig.cluster
                .machines
                .iter()
                .filter(|it| brokers == 1 || it.host.ip != leader),
        );
        for victim in &victims {
            victim.kill();
        }
        let unanswered = request(Batch::of(["c"])).with_acks(0);
        rig.connect(0).await?.send(9, &unanswered).await?;
        let replaced = |epoch| Batch::of(["b"]).stamped(7, epoch, 0);
        for (epoch, gateway) in [(1, 0), (2, 1)] {
            let mut kafka = rig.connect(gateway).await?;
            kafka.send(9, &request(replaced(epoch))).await?;
            sleep(SECOND / 4).await;
        }
        // The close of a connection can get lost.
        let (mut old, mut new) = (rig.connect(0).await?, rig.connect(0).await?);
        let pending = old.send(9, &request(replaced(3))).await?;
        sleep(SECOND / 4).await;
        new.send(9, &request(replaced(4))).await?;
        assert!(timeout(SECOND, old.produced(pending)).await?.is_err());
        drop(new);
        for victim in &victims {
            victim.start()?;
        }
        // An earlier write would fence the old epochs.
        sleep(20 * SECOND).await;
        until_stored(rig, replaced(5)).await?;
        assert_eq!(letters(rig).await?, "abc");
        Ok(())
    })
}

#[test]
fn replaced_batches_are_not_stored_when_the_broker_returns() -> Result<()> {
    replace_batches(1)
}

#[test]
fn replaced_batches_do_not_reach_a_leader_without_a_quorum() -> Result<()> {
    replace_batches(3)
}

#[test]
fn offline_partition_has_no_leader_and_holds_up_no_answer() -> Result<()> {
    let setup = Setup {
        brokers: 3,
        ..Setup::default()
    };
    setup.run(async |rig| {
        let topic = TopicSpec::new("t").partitions(3).replicas(1);
        rig.client.create_topic(topic).await?;
        let (leader, mut kafka) = (rig.leader("t", 0).await?, rig.connect(0).await?);
        kafka.leaders("t").await?;
        leader.kill();
        let first = Batch::of(["a"]).stamped(7, 0, 0);
        let refused = timeout(7 * SECOND, kafka.produce("t", 0, &first)).await?;
        assert_eq!(error_of(&refused), Some(NotLeaderOrFollower));
        let promptly = async {
            kafka
                .send(9, &request(Batch::of(["b"])).with_acks(0))
                .await?;
            for batch in [first.clone(), Batch::of(["refused"])] {
                let refused = kafka.produce("t", 0, &batch).await;
                assert_eq!(error_of(&refused), Some(NotLeaderOrFollower));
            }
            kafka.produce("t", 1, &Batch::of(["c"])).await?;
            kafka.call(12, &requests::metadata(&["t"])).await
        };
        let answer = timeout(SECOND, promptly).await??;
        let partitions = answer.topics[0].partitions.iter();
        let leaders = Vec::from_iter(partitions.map(|it| (it.leader_id.0, check(it.error_code))));
        assert_eq!(leaders[..2], [(-1, Err(LeaderNotAvailable)), (1, Ok(()))]);

        leader.start()?;
        until("a leader", LONG, async || Ok(kafka.leaders("t").await.ok())).await?;
        kafka.produce("t", 0, &first).await?;
        until("all is stored once", LONG, async || {
            Ok((letters(rig).await? == "abc").then_some(()))
        })
        .await
    })
}

#[test]
fn stopping_gateway_drops_the_batches_of_a_closed_connection() -> Result<()> {
    simulate(async |rig| {
        rig.create_topic("t", 1).await?;
        until_stored(rig, Batch::of(["a"]).stamped(7, 0, 0)).await?;
        let mut kafka = rig.connect(0).await?;
        rig.cluster.machines[0].kill();
        kafka
            .send(9, &request(Batch::of(["b"]).stamped(7, 0, 1)))
            .await?;
        sleep(SECOND / 4).await;
        let give_up = async {
            sleep(SECOND / 4).await;
            drop(kafka);
            sleep(SECOND).await;
            rig.cluster.machines[0].start()
        };
        tokio::try_join!(rig.gateways[0].stop(), give_up)?;
        rig.cluster.ready().await?;
        assert_eq!(letters(rig).await?, "a");
        Ok(())
    })
}

#[test]
fn batch_is_not_stored_after_a_close_that_a_backlog_hides() -> Result<()> {
    simulate(async |rig| {
        rig.create_topic("t", 1).await?;
        let broker = &rig.cluster.machines[0];
        // The first batch waits for the lookup of its topic, and the second one for a leader.
        for (id, value) in [(7, "a"), (8, "b")] {
            let batch = |epoch| Batch::of([value]).stamped(id, epoch, 0);
            let mut kafka = connect_named(rig).await?;
            broker.set_frozen(true);
            kafka.send(9, &request(batch(0))).await?;
            close_behind_backlog(kafka).await?;
            sleep(3 * SECOND).await;
            broker.set_frozen(false);
            sleep(10 * SECOND).await;
            until_stored(rig, batch(1)).await?;
        }
        assert_eq!(letters(rig).await?, "ab");
        Ok(())
    })
}

#[test]
fn leaderless_partition_delays_neither_idempotent_writes_nor_fetches_for_long() -> Result<()> {
    let setup = Setup {
        brokers: 3,
        ..Setup::default()
    };
    setup.run(async |rig| {
        let topic = TopicSpec::new("t").partitions(3).replicas(1);
        rig.client.create_topic(topic).await?;
        let mut kafka = connect_named(rig).await?;
        kafka.produce("t", 1, &Batch::of(["a"])).await?;
        rig.leader("t", 0).await?.kill();
        let batch = Batch::of(["b"]).stamped(7, 0, 0);
        let healthy = requests::produce("t", 1, batch.encode());
        let stuck = kafka.send(9, &request(batch)).await?;
        let healthy = kafka.send(9, &healthy).await?;
        let refused = timeout(5 * SECOND / 2, kafka.produced(stuck)).await?;
        assert_eq!(error_of(&refused), Some(NotLeaderOrFollower));
        assert_eq!(kafka.produced(healthy).await?, 1);

        let fetch = |offset| requests::fetch("t", &[(0, 0), (1, offset)]).with_max_bytes(1);
        kafka.call(12, &fetch(0)).await?;
        // What was read ahead is due for a check.
        sleep(2 * SECOND).await;
        timeout(SECOND / 5, kafka.call(12, &fetch(1))).await??;
        Ok(())
    })
}

#[test]
fn batches_with_an_unknown_outcome_fail_together() -> Result<()> {
    simulate(async |rig| {
        rig.create_topic("t", 1).await?;
        let mut kafka = rig.connect(0).await?;
        kafka.produce("t", 0, &Batch::of(["a"])).await?;
        rig.cluster.machines[0].set_frozen(true);
        let first = kafka.send(9, &request(Batch::of(["b"]))).await?;
        sleep(4 * SECOND).await;
        let second = kafka.send(9, &request(Batch::of(["c"]))).await?;
        assert!(timeout(7 * SECOND, kafka.produced(first)).await?.is_err());
        assert!(timeout(SECOND, kafka.produced(second)).await?.is_err());
        Ok(())
    })
}

#[test]
fn batch_does_not_overtake_one_whose_refusal_was_held_up() -> Result<()> {
    simulate(async |rig| {
        rig.create_topic("t", 1).await?;
        let mut kafka = rig.connect(0).await?;
        kafka.produce("t", 0, &Batch::of(["a"])).await?;
        rig.cluster.machines[0].set_frozen(true);
        let sent = kafka.send(9, &request(Batch::of(["b"]))).await?;
        sleep(13 * SECOND / 2).await;
        let refused = kafka.send(9, &request(Batch::of(["c"]))).await?;
        let barrier = kafka.send(3, &ApiVersionsRequest::default()).await?;
        let later = kafka.send(9, &request(Batch::of(["d"]))).await?;
        sleep(3 * SECOND / 2).await;
        rig.cluster.machines[0].set_frozen(false);
        kafka.receive(sent).await?;
        assert!(kafka.produced(refused).await.is_err());
        kafka.receive(barrier).await?;
        assert!(kafka.produced(later).await.is_err());
        Ok(())
    })
}

#[test]
fn busy_producer_with_acks_0_is_slowed_by_an_outage_and_loses_nothing() -> Result<()> {
    let setup = Setup {
        configure: |it| it.limits.memory_bytes = 4 << 20,
        ..Setup::default()
    };
    setup.run(async |rig| {
        rig.create_topic("t", 1).await?;
        let mut kafka = rig.connect(0).await?;
        kafka.produce("t", 0, &Batch::of(["a"])).await?;
        rig.cluster.machines[0].kill();
        let unanswered = request(Batch::of([vec![7; 10_000]]))
            .with_acks(0)
            .with_timeout_ms(120_000);
        for _ in 0..80 {
            kafka.send(9, &unanswered).await?;
        }
        sleep(15 * SECOND).await;
        rig.cluster.machines[0].start()?;
        let mut other = rig.connect(0).await?;
        until("all is stored", LONG, async || {
            let end = other.list_offset("t", 0, requests::LATEST).await?;
            Ok((end == 81).then_some(()))
        })
        .await
    })
}

#[test]
fn lone_gateway_without_a_majority_is_ready_but_degraded() -> Result<()> {
    let setup = Setup {
        brokers: 3,
        // The gateway has no right to any topic then.
        tls: true,
        ..Setup::default()
    };
    setup.run(async |rig| {
        let (monitor, machines) = (rig.gateways[0].monitor()?, &rig.cluster.machines);
        machines[0].kill();
        sleep(20 * SECOND).await;
        assert_eq!((monitor.ready(), monitor.degraded()), (Ok(()), None));
        machines[1].kill();
        sleep(10 * SECOND).await;
        for _ in 0..3 {
            assert_eq!(monitor.ready(), Ok(()));
            assert!(monitor.degraded().is_some());
            sleep(15 * SECOND).await;
        }
        machines[0].start()?;
        until("the controller is back", LONG, async || {
            Ok(monitor.degraded().is_none().then_some(()))
        })
        .await
    })
}
