//! Reads one partition from its leader, whichever gateway that is.

use anyhow::{Context as _, Result, ensure};

use crate::{Batch, Bootstrap, Connection, Record, requests};

/// The attribute of a batch whose records no program gets.
const CONTROL: i16 = 0x20;

pub struct Reader {
    /// The next offset to fetch.
    pub position: i64,
    /// Of one answer.
    pub bytes_max: i32,
    /// How often it has set out to connect.
    pub connects: usize,
    bootstrap: Bootstrap,
    topic: String,
    partition: i32,
    connection: Option<Connection>,
}

impl Reader {
    #[must_use]
    pub fn new(bootstrap: &Bootstrap, topic: &str, partition: i32, position: i64) -> Self {
        Self {
            position,
            bytes_max: 1 << 20,
            connects: 0,
            bootstrap: bootstrap.clone(),
            topic: topic.to_owned(),
            partition,
            connection: None,
        }
    }

    /// The records of one fetch; none after a retriable error.
    pub async fn poll(&mut self) -> Result<Vec<Record>> {
        let mut records = Vec::new();
        match self.fetch().await {
            Ok(batches) => {
                for batch in batches {
                    let next = batch.next_offset();
                    ensure!(
                        next > self.position,
                        "a batch ends at {next}, before offset {}",
                        self.position
                    );
                    records.extend(batch.records.into_iter().filter(|it| {
                        it.offset >= self.position && batch.attributes & CONTROL == 0
                    }));
                    self.position = next;
                }
            }
            Err(error) => {
                let what = || {
                    format!(
                        "a fetch of {}/{} at {}",
                        self.topic, self.partition, self.position
                    )
                };
                Bootstrap::back_off(error).await.with_context(what)?;
            }
        }
        Ok(records)
    }

    /// As [`Connection::list_offset`], but retries for ever.
    pub async fn list_offset(&mut self, timestamp: i64) -> Result<i64> {
        loop {
            let attempt = async {
                let mut connection = self.connect().await?;
                let offset = connection
                    .list_offset(&self.topic, self.partition, timestamp)
                    .await?;
                self.connection = Some(connection);
                anyhow::Ok(offset)
            };
            match attempt.await {
                Ok(offset) => return Ok(offset),
                Err(error) => Bootstrap::back_off(error).await?,
            }
        }
    }

    async fn fetch(&mut self) -> Result<Vec<Batch>> {
        let mut connection = self.connect().await?;
        let request = requests::fetch(&self.topic, &[(self.partition, self.position)])
            .with_max_bytes(self.bytes_max);
        let pending = connection.send(12, &request).await?;
        let batches = connection.fetched(pending).await?;
        self.connection = Some(connection);
        Ok(batches)
    }

    async fn connect(&mut self) -> Result<Connection> {
        match self.connection.take() {
            Some(connection) => Ok(connection),
            None => {
                self.connects += 1;
                self.bootstrap.leader(&self.topic, self.partition).await
            }
        }
    }
}
