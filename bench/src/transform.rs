//! The flights, keyed anew by carrier: by `transform`, and by a plain loop that is at least once.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use futures::StreamExt as _;
use futures::stream::FuturesOrdered;
use qute_client::{
    Client, ConsumedRecord, Consumer, Event, HandlerError, OffsetSpec, Position, ProducerConfig,
    Record, RunPolicy,
};
use qute_e2e::flights;
use qute_load::latency::rounded;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::target;

const PARTITIONS: u32 = 6;

fn by_carrier(flight: &ConsumedRecord, to: &std::sync::Arc<str>) -> Record {
    let mut result = flight.copy_to(to);
    result.key = flight
        .value
        .as_ref()
        .and_then(|line| Some(line.slice_ref(line.split(|it| *it == b',').nth(9)?)));
    result
}

/// Acknowledges each batch once its results are stored, and reads on meanwhile.
async fn plain(client: &Client, mut flights: Consumer, to: std::sync::Arc<str>) -> Result<()> {
    let (producer, mut sent) = (
        client.producer(ProducerConfig::default())?,
        FuturesOrdered::new(),
    );
    loop {
        let event = tokio::select! {
            Some(stored) = sent.next() => { stored?; continue }
            event = flights.next_event() => event,
        };
        match event.transpose()? {
            None => {
                while sent.next().await.transpose()?.is_some() {}
                return Ok(flights.close(std::time::Duration::from_secs(10)).await?);
            }
            Some(Event::Batch(batch)) => {
                let mut tickets = Vec::with_capacity(batch.len());
                for flight in batch.iter() {
                    tickets.push(producer.enqueue(by_carrier(flight, &to)).await?);
                }
                sent.push_back(async move {
                    for ticket in tickets {
                        ticket.await?;
                    }
                    anyhow::Ok(batch.ack())
                });
            }
            Some(_) => {}
        }
    }
}

/// Runs both in turn, so many times, over so many copies of the flights.
///
/// # Errors
/// When the cluster misbehaves, or results are missing.
#[allow(clippy::cast_precision_loss, reason = "figures for people")]
pub fn measure(pairs: usize, copies: usize) -> Result<Value> {
    let cluster = target::own(3)?;
    cluster.create_topic("flights", PARTITIONS, 3)?;
    for _ in 0..copies {
        cluster
            .qute(["produce", "flights", "-K", "\t"])
            .run_with(flights::text()?)?
            .ok()?;
    }
    let (runtime, records) = (Runtime::new()?, copies * flights::LINES);
    let client = runtime.block_on(Client::connect(&cluster.bootstrap()))?;
    let (mut rows, mut ratios) = (Vec::new(), Vec::new());
    for pair in 0..pairs {
        let mut rates = [0.0; 2];
        for way in [pair % 2, 1 - pair % 2] {
            let name: std::sync::Arc<str> = format!("results-{pair}-{way}").into();
            cluster.create_topic(&name, PARTITIONS, 3)?;
            rates[way] = runtime.block_on(async {
                let member = client
                    .consumer("flights")
                    .group(&name)
                    .until(Position::End)
                    .open()
                    .await?;
                let (began, to) = (Instant::now(), name.clone());
                if way == 0 {
                    plain(&client, member, to).await?;
                } else {
                    let handle = move |flight| {
                        std::future::ready(Ok::<_, HandlerError>([by_carrier(&flight, &to)]))
                    };
                    member
                        .transform(RunPolicy::default(), handle, std::future::pending())
                        .await?;
                }
                let rate = records as f64 / began.elapsed().as_secs_f64();
                let ends = Vec::from_iter((0..PARTITIONS).map(|it| (it, OffsetSpec::End)));
                let stored: u64 = client
                    .list_offsets(&name, &ends)
                    .await?
                    .iter()
                    .map(|it| it.offset)
                    .sum();
                ensure!(
                    stored == u64::try_from(records)?,
                    "{stored} results are stored"
                );
                client.delete_topic(&name).await?;
                Ok(rate.round())
            })?;
        }
        ratios.push(rates[1] / rates[0]);
        rows.push(json!({"plain_per_s": rates[0], "transform_per_s": rates[1]}));
    }
    cluster.stop()?;
    ratios.sort_by(f64::total_cmp);
    Ok(json!({"pairs": rows, "median_ratio": rounded(*ratios.get(pairs / 2).context("no pairs")?)}))
}
