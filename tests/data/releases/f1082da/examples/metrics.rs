//! Sends readings that may be lost, but must never make the program wait.
//!
//! ```sh
//! qute topic create metrics
//! cargo run --example metrics
//! ```

use std::time::Duration;

use qute_client::{Client, Producer, ProducerConfig, Record};

fn observe(producer: &Producer, name: &str, value: f64) -> bool {
    let record = Record::to("metrics").key(name).value(value.to_be_bytes());
    producer.try_enqueue(record).is_ok()
}

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    let producer = Client::from_env()
        .await?
        .producer(ProducerConfig::default())?;
    let mut accepted = 0;
    for reading in 0..50 {
        // The first ones are not accepted, because the client has yet to look the topic up.
        accepted += u32::from(observe(&producer, "temperature", f64::from(reading)));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    producer.flush().await?;
    println!("{accepted} of 50 readings stored");
    Ok(())
}
