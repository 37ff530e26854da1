//! Brokers that freeze, fall silent or move.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use qute_client::{Client, ClientConfig, Position, Producer, ProducerConfig, Record};
use qute_e2e::cluster::{Cluster, Node};
use qute_testkit::Proxy;
use tokio::runtime::Runtime;

use super::rig::{embedded, limited, read_all, within_limit};
use crate::bins;

const TOPIC: &str = "t";
const PARTITIONS: u32 = 6;

async fn send_to(producer: &Producer, partition: u32, value: &'static str) -> Result<Option<u64>> {
    let record = Record::to(TOPIC).partition(partition).value(value);
    Ok(producer.send(record).await?.offset)
}

/// A frozen broker costs only its own partitions, and keyless records avoid it.
#[test]
fn broker_frozen_costs_only_its_own_partitions_and_keyless_records_avoid_it() -> Result<()> {
    // A replica each, so that nobody takes over: the partitions stay frozen, too.
    let mut cluster = Cluster::start(&bins(), 3)?;
    cluster.create_topic(TOPIC, PARTITIONS, 1)?;
    let frozen_id = cluster.busiest_leader(TOPIC)?;
    let place = cluster.place_of(&frozen_id)?;
    let leaders = cluster.leaders(TOPIC)?;
    let is_frozen = |partition: u32| {
        let leader = leaders.get(&u64::from(partition));
        leader.and_then(Option::as_deref) == Some(frozen_id.as_str())
    };
    let (frozen, others): (BTreeSet<u32>, BTreeSet<u32>) =
        (0..PARTITIONS).partition(|&partition| is_frozen(partition));
    ensure!(!frozen.is_empty() && !others.is_empty(), "{leaders:?}");

    let runtime = Runtime::new()?;
    let bootstrap = cluster.bootstrap();
    let (client, producer) = limited(&runtime, async {
        let client = Client::connect(&bootstrap).await?;
        let producer = client.producer(ProducerConfig::default().buffer_bytes(8 << 20))?;
        for partition in 0..PARTITIONS {
            send_to(&producer, partition, "before").await?;
        }
        Ok((client, producer))
    })?;
    cluster.node(place)?.pause()?;
    let stuck = limited(&runtime, async {
        // As much for the frozen ones as they take; the buffer is not theirs alone.
        let flood = {
            let producer = producer.clone();
            let frozen: Vec<u32> = frozen.iter().copied().collect();
            tokio::spawn(async move {
                let mut tickets = Vec::new();
                for &partition in frozen.iter().cycle().take(200) {
                    let record = Record::to(TOPIC).partition(partition);
                    tickets.push(producer.enqueue(record.value(vec![0; 64 << 10])).await?);
                }
                anyhow::Ok(tickets)
            })
        };
        for _ in 0..20 {
            for &partition in &others {
                send_to(&producer, partition, "meanwhile").await?;
            }
        }
        // Rounds of keyless records, until they have found out; then they stay away.
        let mut stuck = Vec::new();
        let mut clean_rounds = 0;
        while clean_rounds < 5 {
            let mut tickets = Vec::new();
            for _ in 0..50 {
                let record = Record::to(TOPIC).value("keyless");
                tickets.push(producer.enqueue(record).await?);
            }
            let (bad, good): (Vec<_>, Vec<_>) = tickets
                .into_iter()
                .partition(|t| frozen.contains(&t.partition()));
            try_join_all(good).await?;
            clean_rounds = if bad.is_empty() { clean_rounds + 1 } else { 0 };
            stuck.extend(bad);
        }
        Ok((stuck, flood))
    })?;
    cluster.node(place)?.resume()?;
    limited(&runtime, async {
        let (stuck, flood) = stuck;
        try_join_all(stuck).await?;
        try_join_all(flood.await??).await?;
        let records = read_all(&client, TOPIC).await?;
        let delivered = client.stats().records_acked;
        ensure!(
            records.len() as u64 == delivered,
            "{} of {delivered}",
            records.len()
        );
        Ok(())
    })?;
    cluster.stop()
}

/// Silence ends calls by their deadlines, and reading and writing go on where brokers
/// speak.
#[tokio::test(flavor = "multi_thread")]
async fn black_hole_before_a_leader_ends_its_calls_in_time_and_holds_up_no_other() -> Result<()> {
    let cluster = embedded(3, TOPIC, PARTITIONS).await?;
    let lost = cluster.leader_of(TOPIC, 0).await?;
    let mut silent = BTreeSet::new();
    for partition in 0..PARTITIONS {
        if cluster.leader_of(TOPIC, partition).await? == lost {
            silent.insert(partition);
        }
    }
    let others: Vec<u32> = (0..PARTITIONS).filter(|p| !silent.contains(p)).collect();
    let tick = Duration::from_millis(500);
    let config = ClientConfig::new(&cluster.bootstrap())?.keep_alive(tick, tick);
    within_limit(async {
        let client = Client::connect_with(config).await?;
        let hasty = ProducerConfig::default().delivery_timeout(Duration::from_secs(3));
        let (hasty, patient) = (
            client.producer(hasty)?,
            client.producer(ProducerConfig::default())?,
        );
        for partition in 0..PARTITIONS {
            send_to(&hasty, partition, "0").await?;
            send_to(&patient, partition, "1").await?;
        }
        let reader = client.consumer(TOPIC).start(Position::End).open();
        let mut reader = reader.await?;

        cluster.proxy(lost)?.black_hole(true);
        let waiting = {
            let patient = patient.clone();
            tokio::spawn(async move { send_to(&patient, 0, "late").await })
        };
        let Err(error) = hasty.send(Record::to(TOPIC).partition(0).value("x")).await else {
            bail!("written through a black hole");
        };
        ensure!(error.cause().code() == "timeout", "{error}");
        for &partition in &others {
            send_to(&patient, partition, "meanwhile").await?;
        }
        let mut read = 0;
        while read < others.len() {
            let record = reader.next().await.context("the stream has ended")??;
            ensure!(others.contains(&record.partition));
            read += 1;
        }
        ensure!(client.list_topics().await?.len() == 1);
        ensure!(!waiting.is_finished());

        cluster.proxy(lost)?.black_hole(false);
        waiting.await??;
        // What was given up may have been written after all, but only before what came later.
        let late = async {
            loop {
                let record = reader.next().await.context("the stream has ended")??;
                if record.value.as_deref() == Some(&b"late"[..]) {
                    return anyhow::Ok(record.partition);
                }
            }
        };
        ensure!(late.await? == 0);
        Ok(())
    })
    .await?;
    cluster.stop().await;
    Ok(())
}

/// After total loss names are resolved anew; here the bootstrap address leads to brokers
/// none of which is where it was.
#[test]
fn all_brokers_moved_are_found_through_the_bootstrap_address() -> Result<()> {
    let runtime = Runtime::new()?;
    let mut cluster = Cluster::start(&bins(), 3)?;
    cluster.create_topic(TOPIC, PARTITIONS, 3)?;
    let door = runtime.block_on(Proxy::start(cluster.nodes[0].address()))?;
    let (client, producer, mut reader) = limited(&runtime, async {
        let client = Client::connect(&door.address()).await?;
        let producer = client.producer(ProducerConfig::default())?;
        for partition in 0..PARTITIONS {
            send_to(&producer, partition, "before").await?;
        }
        let reader = client.consumer(TOPIC).start(Position::End).open().await?;
        Ok((client, producer, reader))
    })?;
    for node in &mut cluster.nodes {
        node.kill()?;
        node.move_ports()?;
    }
    let seeds: Vec<String> = cluster.nodes.iter().map(Node::address).collect();
    for node in &mut cluster.nodes {
        node.set_seeds(&seeds, None);
    }
    door.set_upstream(seeds[0].as_str());
    cluster.start_all()?;
    limited(&runtime, async {
        for partition in 0..PARTITIONS {
            ensure!(send_to(&producer, partition, "after").await? == Some(1));
        }
        for _ in 0..PARTITIONS {
            let record = reader.next().await.context("the stream has ended")??;
            ensure!(record.value.as_deref() == Some(&b"after"[..]) && record.offset == 1);
        }
        ensure!(client.list_topics().await?.len() == 1);
        Ok(())
    })?;
    cluster.stop()
}
