//! A program that writes and one that reads, while brokers are stopped, replaced or cut off.

use std::time::Duration;

use anyhow::{Context, Result};
use qute_client::{Client, Position, ProducerConfig, Record};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// Records that are written one after the other, and read by a consumer that has no group.
pub struct Writing {
    stop: oneshot::Sender<()>,
    written: JoinHandle<Result<u64>>,
    total: oneshot::Sender<u64>,
    read: JoinHandle<Result<()>>,
}

impl Writing {
    /// Each record is sent `pace` after the last one was acknowledged.
    pub async fn start(client: Client, topic: &'static str, pace: Duration) -> Result<Self> {
        let producer = client.producer(ProducerConfig::default())?;
        let (stop, mut stopped) = oneshot::channel::<()>();
        let written = qute_env::task::spawn(async move {
            let mut written = 0_u64;
            while stopped.try_recv().is_err() {
                producer.send(Record::to(topic).value("x")).await?;
                written += 1;
                tokio::time::sleep(pace).await;
            }
            Ok(written)
        });
        let (total, told) = oneshot::channel();
        let read = qute_env::task::spawn(read(client, topic, told));
        Ok(Self {
            stop,
            written,
            total,
            read,
        })
    }

    /// Stops, and returns how many records were written. All of them have been read.
    ///
    /// # Errors
    /// Whatever one of the two programs was told.
    pub async fn end(self) -> Result<u64> {
        let _ = self.stop.send(());
        let written = self.written.await?.context("the writer")?;
        let _ = self.total.send(written);
        self.read.await?.context("the reader")?;
        Ok(written)
    }
}

async fn read(client: Client, topic: &'static str, mut told: oneshot::Receiver<u64>) -> Result<()> {
    let consumer = client.consumer(topic).start(Position::Start);
    let mut consumer = consumer.open().await?;
    let (mut read, mut total) = (0, None);
    while total.is_none_or(|total| read < total) {
        tokio::select! {
            delivery = consumer.next() => {
                delivery.context("it has ended")??.ack();
                read += 1;
            }
            written = &mut told, if total.is_none() => total = Some(written?),
        }
    }
    Ok(())
}
