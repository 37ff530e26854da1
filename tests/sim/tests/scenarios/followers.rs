//! Followers learn of commits late unless they have readers. No reader may notice that.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use qute_client::{Client, ClientConfig, Consumer, Position};

use crate::harness::*;

/// Some round trips, and far less than a commit waits for a follower without readers.
const DELAY_MAX: Duration = Duration::from_millis(100);
/// Longer than a follower remembers a reader, and than a reader stays away from a follower that has failed.
const QUIET: Duration = Duration::from_secs(120);

/// Each broker has a rack of its own. The topic is on the first three.
async fn start(world: &Arc<World>) -> Result<Cluster> {
    let cluster = Cluster::prepare(world, 4);
    cluster.set_founders(3);
    for (place, machine) in cluster.machines.iter().enumerate() {
        machine.set("rack", format!("r{place}").as_str());
    }
    cluster.start_some(0..3).await?;
    cluster.create_topic("t", 1, 3).await?;
    cluster.run("partition move t 0 --to b0,b1,b2").await?;
    cluster.start_some(3..4).await?;
    sleep(QUIET).await;
    Ok(cluster)
}

async fn leader(cluster: &Cluster) -> Result<usize> {
    cluster.place_of(cluster.busiest_leader("t").await?)
}

async fn reader_at(cluster: &Cluster, place: usize) -> Result<Consumer> {
    let config = ClientConfig::new(&cluster.machines[place].address)?.rack(format!("r{place}"));
    let consumer = Client::connect_with(config).await?.consumer("t");
    let consumer = consumer.nearest_replica(true).start(Position::Start);
    Ok(consumer.open().await?)
}

async fn ensure_next(reader: &mut Consumer, value: &str) -> Result<()> {
    let next = tokio::time::timeout(DELAY_MAX, reader.next()).await;
    let next = next.with_context(|| format!("the record `{value}` is late"))?;
    ensure!(next.context("the stream has ended")??.value.as_deref() == Some(value.as_bytes()));
    Ok(())
}

/// After a quiet time, the follower at `place` serves each new record at once.
async fn ensure_prompt(
    cluster: &Cluster,
    place: usize,
    reader: &mut Consumer,
    when: &str,
) -> Result<()> {
    sleep(QUIET).await;
    ensure!(leader(cluster).await? != place, "{when}: it is no follower");
    let served = || cluster.machines[place].sum("qute_fetch_bytes_total");
    for number in 0..5 {
        let (value, before) = (format!("{when} {number}"), served());
        cluster.produce("t", &value).await?;
        ensure_next(reader, &value).await?;
        ensure!(served() > before, "another replica has served `{value}`");
    }
    Ok(())
}

#[test]
fn first_reader_of_a_follower_gets_the_last_record_at_once() -> Result<()> {
    scenario(async |world| {
        let cluster = start(&world).await?;
        cluster.produce("t", "a").await?;
        cluster.produce("t", "b").await?;
        let mut reader = reader_at(&cluster, 2).await?;
        ensure_next(&mut reader, "a").await?;
        ensure_next(&mut reader, "b").await?;
        ensure_prompt(&cluster, 2, &mut reader, "later").await
    })
}

#[test]
fn reader_of_a_follower_stays_prompt_through_a_restart_a_new_leader_and_a_move() -> Result<()> {
    scenario(async |world| {
        let cluster = start(&world).await?;
        let mut reader = reader_at(&cluster, 2).await?;
        ensure_prompt(&cluster, 2, &mut reader, "at first").await?;

        cluster.machines[2].terminate().await?;
        cluster.start_some(2..3).await?;
        ensure_prompt(&cluster, 2, &mut reader, "after a restart").await?;

        cluster.run("partition move t 0 --to b1,b0,b2").await?;
        ensure_prompt(&cluster, 2, &mut reader, "with a new leader").await?;
        ensure!(leader(&cluster).await? == 1);

        cluster.run("partition move t 0 --to b3,b0,b2").await?;
        ensure_prompt(&cluster, 2, &mut reader, "after a move").await
    })
}
