//! On a slow link, one batch takes longer than the keep-alive of either side, and than the answer to a subscription may.

use std::time::Duration;

use anyhow::{Result, ensure};
use qute_client::Position;
use qute_sim::world::MAIN_HOST;

use crate::harness::*;

const BYTES_PER_SECOND: u32 = 30_000;

/// 2.8 MB, with keys.
fn lines() -> String {
    String::from_iter((0..40).map(|number| format!("{number}\t{}", large_line(number))))
}

fn ensure_each_once(text: &str) -> Result<()> {
    let mut values = Vec::from_iter(text.split_inclusive('\n'));
    values.sort_unstable();
    ensure!(values.into_iter().eq((0..40).map(large_line)));
    Ok(())
}

#[test]
fn producer_gets_large_batches_through() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        cluster.create_topic("t", 3, 1).await?;
        world.network.throttle(MAIN_HOST, BYTES_PER_SECOND);
        let timeout = Duration::from_secs(120);
        cluster.produce_within(timeout, "t", &lines()).await?;
        world.network.throttle(MAIN_HOST, u32::MAX);
        ensure_each_once(&cluster.consume("t").await?)
    })
}

#[test]
fn consumer_gets_large_batches_of_all_partitions() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        cluster.create_topic("t", 3, 1).await?;
        cluster.produce("t", &lines()).await?;
        world.network.throttle(MAIN_HOST, BYTES_PER_SECOND);
        let began = Instant::now();
        ensure_each_once(&cluster.consume("t").await?)?;
        // The bytes alone take 93 s, so hardly any were sent twice.
        let seconds = began.elapsed().as_secs();
        ensure!((90..120).contains(&seconds), "{seconds} s");
        Ok(())
    })
}

/// Restarts the leader, and then moves the partition to these brokers, each in the middle of a batch.
async fn restart_and_move(cluster: &Cluster, to: &str) -> Result<()> {
    tokio::time::sleep(Duration::from_secs(25)).await;
    let leader = cluster.place_of(cluster.busiest_leader("t").await?)?;
    cluster.machines[leader].kill();
    tokio::time::sleep(Duration::from_secs(5)).await;
    cluster.machines[leader].start()?;
    tokio::time::sleep(Duration::from_secs(25)).await;
    cluster
        .run(&format!("partition move t 0 --to {to}"))
        .await?;
    Ok(())
}

#[test]
fn large_batches_arrive_once_across_a_restart_and_a_move() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 4).await?;
        cluster.create_topic("t", 1, 3).await?;
        world.network.throttle(MAIN_HOST, BYTES_PER_SECOND);
        let (lines, timeout) = (lines(), Duration::from_secs(300));
        let produce = cluster.produce_within(timeout, "t", &lines);
        tokio::try_join!(produce, restart_and_move(&cluster, "b0,b1,b2"))?;

        let consume = async {
            let consumer = cluster.client().await?.consumer("t").start(Position::Start);
            let mut consumer = consumer.until(Position::End).open().await?;
            let mut text = String::new();
            while let Some(delivery) = tokio::time::timeout(timeout, consumer.next()).await? {
                let delivery = delivery?;
                text += std::str::from_utf8(delivery.value.as_deref().unwrap_or_default())?;
                text.push('\n');
                delivery.ack();
            }
            ensure_each_once(&text)
        };
        tokio::try_join!(consume, restart_and_move(&cluster, "b1,b2,b3"))?;
        Ok(())
    })
}
