//! A client whose brokers are all gone.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::future::join_all;
use qute_client::{Client, ClientConfig, Producer, ProducerConfig, Record, TopicSpec};

use crate::harness::*;

const TOPIC: &str = "t";

async fn send_to(producer: &Producer, partition: u32, value: &'static str) -> Result<Option<u64>> {
    let record = Record::to(TOPIC).partition(partition).value(value);
    Ok(producer.send(record).await?.offset)
}

/// Every ticket resolves by its deadline, no more than the buffer is taken in.
#[test]
fn all_brokers_down_fails_at_the_deadline_within_the_buffer() -> Result<()> {
    scenario(async |world| {
        const VALUE_BYTES: usize = 16 << 10;
        const BUFFER_BYTES: usize = 8 << 20;
        const DEADLINE: Duration = Duration::from_secs(2);

        const SLACK: Duration = Duration::from_secs(1);
        let cluster = Cluster::start(&world, 1).await?;
        cluster.create_topic(TOPIC, 4, 1).await?;
        let config = ClientConfig::new(&cluster.bootstrap())?.call_timeout(DEADLINE);

        let client = Client::connect_with(config.clone()).await?;
        let settings = ProducerConfig::default()
            .buffer_bytes(BUFFER_BYTES)
            .delivery_timeout(DEADLINE);
        let producer = client.producer(settings)?;
        send_to(&producer, 0, "before").await?;

        cluster.machines[0].kill();

        let begun = Instant::now();
        // Three times the buffer, from many tasks at once.
        // Taken in before the first has its fate: then room is made, and more comes in.
        let held = Arc::new(AtomicUsize::new(0));
        let fated = Arc::new(AtomicBool::new(false));
        let sends = (0..3 * BUFFER_BYTES / VALUE_BYTES).map(|number| {
            let (producer, held, fated) = (producer.clone(), Arc::clone(&held), Arc::clone(&fated));
            qute_env::task::spawn(async move {
                let record = Record::to(TOPIC).key(number.to_string());
                let ticket = producer.enqueue(record.value(vec![0; VALUE_BYTES])).await?;
                if !fated.load(Ordering::SeqCst) {
                    held.fetch_add(VALUE_BYTES, Ordering::SeqCst);
                }
                let fate = ticket.await;
                fated.store(true, Ordering::SeqCst);
                fate
            })
        });
        let sends: Vec<_> = sends.collect();
        for sent in join_all(sends).await {
            let Err(error) = sent? else {
                bail!("written without a broker");
            };
            // What was on its way behind a batch that ran out of time falls with it, a little early.
            let code = error.cause().code();
            ensure!(matches!(code, "timeout" | "producer_reset"), "{error}");
        }
        let held = held.load(Ordering::SeqCst);
        ensure!(held <= BUFFER_BYTES, "{held} bytes held");
        ensure!(held >= BUFFER_BYTES / 8, "only {held} bytes held");
        // Calls, too, and a client that has yet to begin: with each endpoint's cause.
        let Err(error) = client.list_topics().await else {
            bail!("a list without a broker");
        };
        ensure!(error.is_retriable(), "{error}");
        let Err(error) = Client::connect_with(config).await else {
            bail!("a connection without a broker");
        };
        ensure!(
            error.code() == "unreachable" && error.endpoints().len() == 1,
            "{error}"
        );
        let spec = TopicSpec::new("other");
        ensure!(client.create_topic(spec).await.is_err());
        // Twice for a record (room, then delivery), and three calls.
        let took = begun.elapsed();
        ensure!(took <= 5 * DEADLINE + SLACK, "{took:?}");

        cluster.stop().await
    })
}

/// `close` returns by its deadline and lists what is left.
#[test]
fn close_with_the_cluster_down_returns_in_time_and_lists_what_is_left() -> Result<()> {
    scenario(async |world| {
        const LIMIT: Duration = Duration::from_secs(1);
        const SLACK: Duration = Duration::from_secs(1);
        let cluster = Cluster::start(&world, 1).await?;
        cluster.create_topic(TOPIC, 2, 1).await?;
        let client = cluster.client().await?;

        let producer = client.producer(ProducerConfig::default())?;
        send_to(&producer, 0, "before").await?;

        cluster.machines[0].kill();

        for number in 0..30 {
            let record = Record::to(TOPIC).partition(u32::from(number % 3 == 0));
            drop(producer.enqueue(record.value("x")).await?);
        }
        let begun = Instant::now();
        let Err(report) = producer.close(LIMIT).await else {
            bail!("written without a broker");
        };
        let took = begun.elapsed();
        ensure!(took <= LIMIT + SLACK, "{took:?}");
        let left = |partition: u32| -> u64 {
            let of = report.partitions.iter();
            let of = of.filter(|left| left.partition == (TOPIC, partition).into());
            of.map(|left| left.records).sum()
        };
        ensure!((left(0), left(1)) == (20, 10), "{report:?}");

        // Nothing of it comes later.
        cluster.start_all().await?;
        poll::until_true("the topic to be served", LONG, async || {
            Ok(cluster.consume(TOPIC).await?.lines().count() == 1)
        })
        .await?;
        cluster.stop().await
    })
}
