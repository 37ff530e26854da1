//! Producers give up and send again while a partition has no leader.

use std::time::Duration;

use anyhow::Result;
use qute_client::TopicSpec;
use tokio::time::{sleep, timeout};

use crate::harness::ResponseError::{LeaderNotAvailable, NotLeaderOrFollower};
use crate::harness::messages::ProduceRequest;
use crate::harness::*;

const SECOND: Duration = Duration::from_secs(1);

fn request(batch: Batch) -> ProduceRequest {
    requests::produce("t", 0, batch.encode())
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
