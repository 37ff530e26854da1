//! Writes the lines of its standard input, each with a key, a tab and a value. It reads as fast as the cluster accepts
//! records, and no faster. It keeps no tickets, and still misses no error.
//!
//! ```sh
//! seq 100000 | sed 's/.*/customer-&\t{"id": "&"}/' | cargo run --release --example batch_loader
//! ```

use std::io::BufRead;

use anyhow::{Context, Result};
use qute_client::{Client, Compression, Producer, ProducerConfig, Topic, TopicTemplate};

/// The values are stored as they come.
const ORDERS: Topic<String> = Topic::text("orders");

/// Accepts all lines. [`Producer::flush`] says then whether they are stored.
async fn load(producer: &Producer, input: impl BufRead) -> Result<()> {
    for line in input.lines() {
        let line = line?;
        let (key, value) = line.split_once('\t').context("a line without a tab")?;
        let record = ORDERS.record(&value.to_owned())?.key(key);
        // Waits while the buffer is full.
        producer.enqueue(record).await?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::from_env().await?;
    let config = ProducerConfig::default()
        .compression(Compression::Lz4)
        .create_topics(TopicTemplate::default());
    let producer = client.producer(config)?;
    let loaded = load(&producer, std::io::stdin().lock()).await;
    // Also after a bad line. The error says for each partition what is not stored, and why.
    producer.flush().await?;
    println!("{} records stored", client.stats().records_acked);
    loaded
}
