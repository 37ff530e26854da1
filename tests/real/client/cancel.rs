//! Reads and administrative calls, dropped after k polls for each k until they complete: no record is
//! skipped, none comes twice, no handle is stuck. Writes are in `client/tests/scripted/producer_cancel.rs`.
//!
//! Each call is made again and again, with one poll more each time before it is dropped, until it
//! is done before that. A poll happens when the future asks for it, so the drops hit every state
//! that the future waits in.

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use qute_client::{Client, Event, OffsetSpec, Position, ProducerConfig, Record, TopicSpec};

use super::rig::{connect, embedded, within_limit};

const TOPIC: &str = "t";
/// No call takes more polls.
const POLLS_MAX: usize = 500;

/// Polls so often; `None`: dropped before it was done.
async fn polled<F: Future>(future: F, polls: usize) -> Option<F::Output> {
    let mut future = pin!(future);
    let mut left = polls;
    poll_fn(|cx| {
        if left == 0 {
            return Poll::Ready(None);
        }
        left -= 1;
        match future.as_mut().poll(cx) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending if left == 0 => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

/// Makes the call with 0, 1, 2... polls until it is done; gives what it came to. The call gets the
/// number of its attempt.
async fn dropped_at_each_poll<T>(
    what: &str,
    mut call: impl AsyncFnMut(usize) -> Result<T, qute_client::Error>,
) -> Result<T> {
    for polls in 0..POLLS_MAX {
        if let Some(done) = polled(call(polls), polls).await {
            return done.with_context(|| format!("{what} after {polls} polls"));
        }
    }
    bail!("{what} is not done after {POLLS_MAX} polls")
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_dropped_at_each_poll_skip_and_double_nothing() -> Result<()> {
    const RECORDS: u64 = 50;
    let cluster = embedded(1, TOPIC, 2).await?;
    let client = connect(&cluster.bootstrap()).await?;
    within_limit(async {
        let producer = client.producer(ProducerConfig::default().batch_bytes(1024))?;
        let write = async |from: u64| {
            for number in from..from + RECORDS {
                producer
                    .send(Record::to(TOPIC).key(number.to_string()))
                    .await?;
            }
            anyhow::Ok(())
        };
        write(0).await?;
        let open = || client.consumer(TOPIC).start(Position::Start).open();
        let mut reader = dropped_at_each_poll("open", async |_| open().await).await?;
        let control = reader.control();
        let mut next: BTreeMap<u32, u64> = BTreeMap::new();
        let mut check = |partition: u32, offset: u64| {
            let wanted = next.entry(partition).or_default();
            ensure!(
                offset == *wanted,
                "{partition}: {offset} instead of {wanted}"
            );
            *wanted += 1;
            Ok(())
        };
        for _ in 0..RECORDS / 2 {
            let next = async |_| Ok(reader.next().await.transpose()?);
            let record = dropped_at_each_poll("next record", next).await?;
            let record = record.context("the stream has ended")?;
            check(record.partition, record.offset)?;
        }
        let mut read = RECORDS / 2;
        while read < RECORDS {
            let next = async |_| Ok(reader.next_batch(10, Duration::ZERO).await.transpose()?);
            let batch = dropped_at_each_poll("next batch", next).await?;
            for record in batch.context("the stream has ended")?.iter() {
                check(record.partition, record.offset)?;
                read += 1;
            }
        }
        let mut events = open().await?;
        let mut of_events: BTreeMap<u32, u64> = BTreeMap::new();
        while of_events.values().sum::<u64>() < RECORDS {
            let next = async |_| Ok(events.next_event().await.transpose()?);
            let event = dropped_at_each_poll("next event", next).await?;
            let batch = match event.context("the stream has ended")? {
                Event::Batch(batch) => batch,
                Event::Assigned(_) => continue,
                other => bail!("{other:?}"),
            };
            for record in batch.iter() {
                let wanted = of_events.entry(record.partition).or_default();
                ensure!(record.offset == *wanted, "{record:?} instead of {wanted}");
                *wanted += 1;
            }
        }
        dropped_at_each_poll("caught_up", async |_| control.caught_up().await).await?;
        let progress = control.partitions();
        ensure!(
            progress.values().all(|partition| partition.lag == 0),
            "{progress:?}"
        );
        // Back to the start: dropped or not, each seek has taken place whole or not at all.
        for partition in [0, 1] {
            let seek = async |_| control.seek((TOPIC, partition), Position::Start).await;
            dropped_at_each_poll("seek", seek).await?;
        }
        let mut again: BTreeMap<u32, u64> = BTreeMap::new();
        while again.values().sum::<u64>() < RECORDS {
            let record = reader.next().await.context("the stream has ended")??;
            let wanted = again.entry(record.partition).or_default();
            ensure!(record.offset == *wanted, "{record:?} instead of {wanted}");
            *wanted += 1;
        }
        Ok(())
    })
    .await?;
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_dropped_at_each_poll_can_be_made_again() -> Result<()> {
    let cluster = embedded(1, TOPIC, 2).await?;
    let client = connect(&cluster.bootstrap()).await?;
    let bootstrap = cluster.bootstrap();
    within_limit(async {
        dropped_at_each_poll("connect", async |_| Client::connect(&bootstrap).await).await?;
        let client = &client;
        let topics = dropped_at_each_poll("list_topics", async |_| client.list_topics().await);
        ensure!(topics.await?.len() == 1);
        dropped_at_each_poll("describe_topic", async |_| {
            client.describe_topic(TOPIC).await
        })
        .await?;
        dropped_at_each_poll("cluster_info", async |_| client.cluster_info().await).await?;
        dropped_at_each_poll("brokers", async |_| client.brokers().await).await?;
        let listed = dropped_at_each_poll("list_offsets", async |_| {
            client.list_offsets(TOPIC, &[(0, OffsetSpec::End)]).await
        });
        ensure!(listed.await?.len() == 1);

        // What changes something: a dropped call may have gone through.
        dropped_at_each_poll("create_topic", async |_| {
            let created = client
                .create_topic(TopicSpec::new("made").partitions(1))
                .await;
            tolerate(created.map(drop), "topic_exists")
        })
        .await?;
        let other = connect(&bootstrap).await?;
        let index = client.cluster_index();
        dropped_at_each_poll("wait_for_index", async |_| {
            other.wait_for_index(index).await
        })
        .await?;
        ensure!(other.cluster_index() >= index);
        dropped_at_each_poll("add_partitions", async |_| {
            client.add_partitions("made", 2).await.map(drop)
        })
        .await?;
        ensure!(client.describe_topic("made").await?.partitions.len() == 2);
        dropped_at_each_poll("delete_topic", async |_| {
            tolerate(client.delete_topic("made").await, "unknown_topic")
        })
        .await?;
        ensure!(client.list_topics().await?.len() == 1);
        Ok(())
    })
    .await?;
    cluster.stop().await;
    Ok(())
}

fn tolerate(outcome: Result<(), qute_client::Error>, kind: &str) -> Result<(), qute_client::Error> {
    match outcome {
        Err(error) if error.code() == kind => Ok(()),
        outcome => outcome,
    }
}
