//! Programs that write and read.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use hyper_util::rt::TokioIo;
use qute_client::{
    Client, Compression, ConsumedRecord, ConsumerBuilder, Position, ProducerConfig, Record,
};
use qute_e2e::writing::Writing;
use qute_env::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

use super::*;

impl Cluster {
    /// Writes each line as a record, without compression. What stands before a tab is its key.
    pub async fn produce(&self, topic: &str, lines: &str) -> Result<()> {
        self.produce_within(Duration::from_secs(50), topic, lines)
            .await
    }

    pub async fn produce_within(&self, timeout: Duration, topic: &str, lines: &str) -> Result<()> {
        let config = ProducerConfig::default().compression(Compression::None);
        let producer = self
            .client()
            .await?
            .producer(config.delivery_timeout(timeout))?;
        let mut tickets = Vec::new();
        for line in lines.lines() {
            let record = match line.split_once('\t') {
                Some((key, value)) => Record::to(topic)
                    .key(key.to_owned())
                    .value(value.to_owned()),
                None => Record::to(topic).value(line.to_owned()),
            };
            tickets.push(producer.enqueue(record).await?);
        }
        try_join_all(tickets).await?;
        Ok(())
    }

    /// The values of all records, one a line.
    pub async fn consume(&self, topic: &str) -> Result<String> {
        let mut text = String::new();
        for record in self.read(topic, |consumer| consumer).await? {
            text += std::str::from_utf8(&record.value.context("no value")?)?;
            text.push('\n');
        }
        Ok(text)
    }

    /// Reads and acknowledges up to the present end.
    pub async fn read(
        &self,
        topic: &str,
        adjust: impl FnOnce(ConsumerBuilder) -> ConsumerBuilder,
    ) -> Result<Vec<ConsumedRecord>> {
        let consumer = self.client().await?.consumer(topic).start(Position::Start);
        let mut consumer = adjust(consumer.until(Position::End)).open().await?;
        let mut records = Vec::new();
        while let Some(delivery) = tokio::time::timeout(LONG, consumer.next()).await? {
            let delivery = delivery?;
            records.push(ConsumedRecord::clone(&delivery));
            delivery.ack();
        }
        consumer.close(LONG).await?;
        Ok(records)
    }
}

/// A numbered record that fills a segment of 64 KiB.
pub fn large_line(number: usize) -> String {
    format!("{number:06} ").repeat(10_000) + "\n"
}

/// A client, and a [`Writing`] that it does meanwhile.
pub struct ClientLoad {
    pub client: Client,
    writing: Writing,
}

impl ClientLoad {
    pub async fn start(cluster: &Cluster, topic: &'static str) -> Result<Self> {
        let client = cluster.client().await?;
        let writing = Writing::start(client.clone(), topic, Duration::from_millis(500)).await?;
        Ok(Self { client, writing })
    }

    /// As [`Writing::end`]. Something was written.
    pub async fn end(self) -> Result<u64> {
        let written = tokio::time::timeout(LONG, self.writing.end()).await??;
        ensure!(written > 0, "nothing was written meanwhile");
        Ok(written)
    }
}

/// A connection for raw gRPC.
pub async fn channel(machine: &Machine) -> Result<Channel> {
    let address = machine.address.parse()?;
    let connect = move |_| async move { TcpStream::connect(address).await.map(TokioIo::new) };
    let endpoint =
        Endpoint::from_shared(format!("http://{address}"))?.executor(qute_env::task::Executor);
    Ok(endpoint
        .connect_with_connector(tower::service_fn(connect))
        .await?)
}
