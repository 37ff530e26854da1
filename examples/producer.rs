//! Writes keyed records, and prints where each one went. It creates the topic if that is missing.
//!
//! ```sh
//! cargo run --example producer
//! ```
//!
//! `QUTE_BOOTSTRAP` names the cluster, as for all programs here that use `Client::from_env`. Without it, it is the one at
//! 127.0.0.1:7700, where `qute dev` listens.

use std::time::Duration;

use qute_client::{Client, ProducerConfig, Topic, TopicTemplate};

const GREETINGS: Topic<String> = Topic::text("greetings");

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    let client = Client::from_env().await?;
    let config = ProducerConfig::default().create_topics(TopicTemplate::default());
    let producer = client.producer(config)?;
    for number in 0..10 {
        let (name, greeting) = (format!("name-{}", number % 3), format!("hello {number}"));
        let written = producer
            .send(GREETINGS.record(&greeting)?.key(name))
            .await?;
        let (partition, offset) = (written.partition, written.offset);
        println!("{greeting}: partition {partition}, offset {offset:?}");
    }
    Ok(producer.close(Duration::from_secs(10)).await?)
}
