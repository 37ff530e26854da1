//! Bytes that change on their way between brokers.

use anyhow::{Context, Result, ensure};
use qute_broker::Broker;

use crate::harness::*;

const TOPIC: &str = "t";

/// S3: the checksum of an entry's content travels with it, so no follower stores another content.
#[test]
fn entry_that_changes_on_its_way_to_a_follower_is_refused_and_sent_again() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::prepare(&world, 3);
        let net = PeerNet::before(&cluster)?;
        cluster.start_all().await?;
        cluster.create_topic(TOPIC, 1, 3).await?;

        net.corrupt(b"lorem ipsum");
        let input = ("lorem ipsum ".repeat(2000) + "\n").repeat(20);
        cluster.produce(TOPIC, &input).await?;

        // Both followers have met it, so the next leader is one of them.
        poll::until_true("two refused entries", LONG, async || {
            let refused = cluster
                .machines
                .iter()
                .map(|it| it.sum("qute_raft_corrupt_entries_total"));
            Ok(refused.sum::<f64>() >= 2.0)
        })
        .await?;
        let leader = cluster.busiest_leader(TOPIC).await?;
        let place = cluster.place_of(leader)?;
        cluster.machines[place].kill();
        cluster.wait_led(TOPIC, Some(leader)).await?;
        ensure!(
            cluster.consume(TOPIC).await? == input,
            "other records came back"
        );
        cluster.stop().await
    })
}

/// Its heartbeats arrive, but its followers refuse its entries.
#[test]
fn s15_leader_that_cannot_commit_gives_way_and_is_reported() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::prepare(&world, 3);
        let net = PeerNet::before(&cluster)?;
        cluster.start_all().await?;
        cluster
            .run("topic create t --partitions 1 --config segment_bytes=64KiB")
            .await?;
        cluster.produce(TOPIC, &large_line(0)).await?;
        let place = cluster.place_of(cluster.busiest_leader(TOPIC).await?)?;

        net.corrupt_from(place, b"lorem ipsum");
        let record = "lorem ipsum ".repeat(100) + "\n";
        cluster.produce(TOPIC, &record).await?;
        let machine = &cluster.machines[place];
        poll::until_true("the stall in the metrics", LONG, async || {
            let labels = [("topic", TOPIC), ("condition", "stalled")];
            Ok(machine.metric("qute_replica_condition", &labels) == Some(1.0))
        })
        .await?;
        poll::until_true("the stall in /readyz and /healthz", LONG, async || {
            let health = machine
                .with_broker(Broker::health)
                .context("it has ended")?;
            Ok(!machine.is_ready()
                && health.is_ok_and(|notes| notes.concat().contains("could not commit")))
        })
        .await?;
        let doctor = cluster.qute(["doctor"]).await?;
        ensure!(
            doctor.text().contains("could not commit"),
            "{}",
            doctor.text()
        );
        ensure!(
            cluster.consume(TOPIC).await? == large_line(0) + &record,
            "other records came back"
        );
        cluster.stop().await
    })
}
