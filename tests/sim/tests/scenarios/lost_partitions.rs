//! Partitions without any replica, which begin anew, and the replicas of `__groups`.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::harness::*;

async fn read_as(cluster: &Cluster, group: &str) -> Result<usize> {
    Ok(cluster.read("t", |it| it.group(group)).await?.len())
}

#[test]
fn lost_partitions_of_groups_begin_anew_and_the_others_keep_their_offsets() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 2).await?;
        let controller = cluster.client().await?.cluster_info().await?.controller;
        let kept = cluster.place_of(controller.context("no controller")?)?;
        cluster.create_topic("t", 1, 1).await?;
        cluster.produce("t", "a\n").await?;
        cluster
            .run(&format!("partition move t 0 --to b{kept}"))
            .await?;
        let groups = Vec::from_iter((0..8).map(|it| format!("g{it}")));
        for group in &groups {
            ensure!(read_as(&cluster, group).await? == 1);
        }
        let leaders = cluster.leaders("__groups").await?.into_iter().zip(0..);
        let lost = leaders.filter(|(leader, _)| *leader != controller);
        let lost = Vec::from_iter(lost.map(|(_, it): (_, u32)| it.to_string())).join(",");
        let recreate = ["partition", "recreate", "--unsafe", "__groups", &lost];
        ensure!(cluster.qute(recreate).await?.code == Some(1));

        cluster.machines[1 - kept].replace_disk();
        cluster.machines[1 - kept].start()?;
        sleep(Duration::from_secs(25)).await;
        let doctor = cluster.qute(["doctor", "--output", "raw"]).await?.text();
        ensure!(doctor.contains("all their replicas are lost"), "{doctor}");
        ensure!(doctor.contains("qute partition recreate"), "{doctor}");
        ensure!(!doctor.contains("\tstart b"), "{doctor}");
        cluster.qute(recreate).await?.ok()?;
        let mut repeated = 0;
        for group in &groups {
            repeated += read_as(&cluster, group).await?;
        }
        ensure!((1..groups.len()).contains(&repeated), "{repeated}");

        cluster.stop().await?;
        cluster.start_some(0..2).await?;
        for group in &groups {
            ensure!(read_as(&cluster, group).await? == 0);
        }
        cluster.run("group list").await?;
        poll::until_true("the lost broker to be removed", LONG, async || {
            Ok(cluster.brokers().await?.len() == 2)
        })
        .await
    })
}

/// The group has committed offset 3 of the lost partition, and must not skip three records of the new one.
#[test]
fn recreated_partition_uses_no_offset_again_and_keeps_a_replica_that_returns() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        cluster.create_topic("t", 1, 1).await?;
        let client = cluster.client().await?;
        // The client keeps the leader epoch of the lost partition.
        let send = async |count| -> Result<()> {
            let producer = client.producer(qute_client::ProducerConfig::default())?;
            for _ in 0..count {
                producer
                    .send(qute_client::Record::to("t").value("x"))
                    .await?;
            }
            Ok(())
        };
        send(3).await?;
        cluster.run("partition move t 0 --to b2").await?;
        ensure!(read_as(&cluster, "g").await? == 3);
        let b2 = &cluster.machines[2];
        b2.terminate().await?;
        sleep(Duration::from_secs(15)).await;
        let refusal = client.recreate_partition("t", 0).await.err();
        ensure!(refusal.is_some_and(|it| it.to_string().contains("may return")));
        // It cannot end.
        cluster.qute(["cluster", "drain", "b2"]).await?;
        cluster.run("partition recreate --unsafe t 0").await?;
        send(5).await?;
        ensure!(read_as(&cluster, "g").await? == 5);

        b2.start()?;
        b2.wait_says("diverged").await?;
        cluster.run("cluster undrain b2").await?;
        cluster.run("topic alter t --set replicas=3").await?;
        cluster.run("partition move t 0 --to b2,b0,b1").await?;
        cluster.run("partition lead t 0 --on b2").await?;
        send(1).await?;
        ensure!(cluster.consume("t").await?.lines().count() == 6);
        let topic = cluster.describe_topic("t").await?.id;
        ensure!(b2.replica_dirs(topic).len() == 2 && !b2.is_ready());
        client.delete_topic("t").await?;
        b2.wait_ready().await
    })
}

#[test]
fn partition_whose_three_directories_are_gone_begins_anew_on_the_same_brokers() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        cluster.create_topic("t", 1, 3).await?;
        cluster.produce("t", "old\n").await?;
        let topic = cluster.describe_topic("t").await?.id;
        cluster.stop().await?;
        for machine in &cluster.machines {
            machine.lose_replicas(topic)?;
            machine.start()?;
        }
        sleep(Duration::from_secs(40)).await;
        cluster.run("partition recreate --unsafe t 0").await?;
        cluster.produce("t", "new\n").await?;
        cluster.ready().await?;
        cluster.machines[cluster.place_of(cluster.busiest_leader("t").await?)?].kill();
        ensure!(cluster.consume("t").await? == "new\n");
        Ok(())
    })
}

#[test]
fn three_brokers_with_a_group_become_one() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        cluster.create_topic("t", 1, 1).await?;
        cluster.produce("t", "a\n").await?;
        ensure!(read_as(&cluster, "g").await? == 1);
        let other = ["topic", "alter", "__groups", "--set", "retention_ms=1h"];
        ensure!(cluster.qute(other).await?.stderr.contains("`replicas`"));
        cluster.run("topic alter __groups --set replicas=1").await?;
        for leaving in &cluster.machines[1..] {
            cluster
                .run(&format!("cluster drain {}", leaving.name))
                .await?;
            leaving.terminate().await?;
            cluster
                .run(&format!("cluster remove {}", leaving.name))
                .await?;
        }
        cluster.produce("t", "b\n").await?;
        ensure!(read_as(&cluster, "g").await? == 1);
        Ok(())
    })
}

#[test]
fn first_group_starts_while_one_of_three_brokers_is_drained() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        cluster.run("cluster drain b2").await?;
        cluster.run("topic create t").await?;
        cluster.produce("t", "a\n").await?;
        ensure!(read_as(&cluster, "g").await? == 1);
        Ok(())
    })
}
