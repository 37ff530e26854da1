//! An idempotent producer for one partition, with five requests in flight.
//!
//! It retries for ever, so its caller needs a deadline. It never raises its epoch by itself: an error that would make a real client do so
//! fails it, also behind a batch that has failed retriably.

use std::collections::VecDeque;

use anyhow::{Context as _, Result};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::ProduceRequest;

use crate::{Batch, Bootstrap, Connection, Record, is_retriable, requests};

const IN_FLIGHT_MAX: usize = 5;

pub struct Producer {
    pub id: i64,
    /// Of the next record. It wraps at 2^31.
    pub sequence: i32,
    /// How often a batch was sent without being acknowledged.
    pub retries: usize,
    epoch: i16,
    bootstrap: Bootstrap,
    pub(crate) topic: String,
    pub(crate) partition: i32,
    connection: Option<Connection>,
}

impl Producer {
    pub async fn new(bootstrap: &Bootstrap, topic: &str, partition: i32) -> Result<Self> {
        let (id, epoch) = loop {
            match async { bootstrap.any().await?.init_producer_id().await }.await {
                Ok(granted) => break granted,
                Err(error) => Bootstrap::back_off(error).await?,
            }
        };
        Ok(Self {
            id,
            sequence: 0,
            retries: 0,
            epoch,
            bootstrap: bootstrap.clone(),
            topic: topic.to_owned(),
            partition,
            connection: None,
        })
    }

    /// The address that it is connected to.
    #[must_use]
    pub fn gateway(&self) -> Option<&str> {
        Some(&self.connection.as_ref()?.address)
    }

    /// Disconnects and begins the next epoch, which it returns. This may follow a cancelled [`Self::send`].
    pub fn raise_epoch(&mut self) -> i16 {
        self.connection = None;
        self.sequence = 0;
        self.epoch += 1;
        self.epoch
    }

    /// Stores these batches, and returns the first offset of each.
    pub async fn send(&mut self, batches: &[Vec<Record>]) -> Result<Vec<i64>> {
        // The gateway gives up first, so that its errors are seen too.
        let timeout_ms = i32::try_from(self.bootstrap.timeout.as_millis() * 3 / 4)?;
        let mut all = Vec::new();
        for records in batches {
            let batch = Batch::new(records.clone()).stamped(self.id, self.epoch, self.sequence);
            all.push(
                requests::produce(&self.topic, self.partition, batch.encode())
                    .with_timeout_ms(timeout_ms),
            );
            self.sequence = self.sequence.wrapping_add(records.len().try_into()?) & i32::MAX;
        }
        let mut offsets = Vec::new();
        while let Err(error) = self.attempt(&all[offsets.len()..], &mut offsets).await {
            let what = || {
                format!(
                    "producer {} of {}/{} before sequence {}",
                    self.id, self.topic, self.partition, self.sequence
                )
            };
            Bootstrap::back_off(error).await.with_context(what)?;
        }
        Ok(offsets)
    }

    async fn attempt(&mut self, requests: &[ProduceRequest], offsets: &mut Vec<i64>) -> Result<()> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.bootstrap.leader(&self.topic, self.partition).await?,
        };
        let (mut unsent, mut in_flight, mut refusal) = (requests.iter(), VecDeque::new(), None);
        loop {
            while refusal.is_none()
                && in_flight.len() < IN_FLIGHT_MAX
                && let Some(request) = unsent.next()
            {
                self.retries += 1;
                in_flight.push_back(connection.send(9, request).await?);
            }
            let Some(pending) = in_flight.pop_front() else {
                break;
            };
            match connection.produced(pending).await {
                Ok(offset) if refusal.is_none() => {
                    self.retries -= 1;
                    offsets.push(offset);
                }
                Ok(_) => {}
                Err(error) if error.is::<ResponseError>() && is_retriable(&error) => {
                    refusal = Some(error)
                }
                Err(error) => return Err(error),
            }
        }
        // After a refusal, the leader can be the same gateway or another one.
        if refusal.is_none() || qute_env::random::random() {
            self.connection = Some(connection);
        }
        refusal.map_or(Ok(()), Err)
    }
}
