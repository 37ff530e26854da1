//! A producer without idempotence. It has more requests in flight than a partition takes, so the gateway merges their batches.
//!
//! It sends no record twice, so every duplicate is the gateway's. After any error but a timeout, the record must not be stored.

use anyhow::Result;
use qute_kafka_testing::ResponseError::RequestTimedOut;
use qute_kafka_testing::{Batch, Bootstrap, error_of, is_retriable, requests};
use tokio::time::sleep;

use super::{Run, TOPIC};
use crate::jobs::{one_of, up_to};

/// `id` names it to the checker. It is negative, unlike those of idempotent producers.
pub(super) async fn produce(run: &Run, id: i64, partition: i32) -> Result<()> {
    let mut values = (0_u32..).map(|it| format!("{id} {it}"));
    while run.goes_on() {
        let batches =
            (0..one_of([1, 8, 16])).map(|_| Vec::from_iter(values.by_ref().take(one_of([1, 3]))));
        let batches = Vec::from_iter(batches);
        let mut open = batches.as_slice();
        if let Err(error) = send(run, id, partition, &mut open).await {
            open.iter().for_each(|it| doubt(run, partition, it));
            Bootstrap::back_off(error).await?;
        }
        sleep(up_to(4000)).await;
    }
    Ok(())
}

/// Leaves the batches without an answer in `open`.
async fn send(run: &Run, id: i64, partition: i32, open: &mut &[Vec<String>]) -> Result<()> {
    let mut connection = run.bootstrap.leader(TOPIC, partition).await?;
    let (batches, mut in_flight) = (*open, Vec::new());
    run.burst.notify_waiters();
    for batch in batches {
        // Batches with different deadlines get merged.
        let timeout = run.bootstrap.timeout * one_of([1, 3]) / 4;
        let request = requests::produce(TOPIC, partition, Batch::of(batch).encode())
            .with_timeout_ms(timeout.as_millis().try_into()?);
        in_flight.push(connection.send(9, &request).await?);
    }
    for (pending, batch) in in_flight.into_iter().zip(batches) {
        let answer = connection.produced(pending).await;
        match (error_of(&answer), answer) {
            (Some(RequestTimedOut), _) => doubt(run, partition, batch),
            (Some(_), Err(error)) if is_retriable(&error) => {
                run.count("anonymous.refused", batch.len())
            }
            (_, answer) => {
                for (offset, value) in (answer?..).zip(batch) {
                    run.records
                        .lock()
                        .acknowledge(id, (partition, offset), value.clone())?;
                }
                run.count("anonymous.acknowledged", batch.len());
            }
        }
        open.split_off_first();
    }
    Ok(())
}

fn doubt(run: &Run, partition: i32, batch: &[String]) {
    for value in batch {
        run.records.lock().doubt(partition, value.clone());
    }
    run.count("anonymous.in_doubt", batch.len());
}
