//! Doubles the partitions of a topic between two steps of each parcel, and reads the steps in their order.
//!
//! ```sh
//! qute topic create tracking
//! cargo run --example grow
//! ```

use qute_client::{Client, Position, ProducerConfig, Record};

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    let client = Client::from_env().await?;
    let producer = client.producer(ProducerConfig::default())?;
    let report = async |step: &'static str| {
        for parcel in 0..8 {
            let record = Record::to("tracking").key(format!("parcel-{parcel}"));
            producer.send(record.value(step)).await?;
        }
        qute_client::Result::<()>::Ok(())
    };

    report("packed").await?;
    let present = client.describe_topic("tracking").await?.key_ranges;
    let grown = client
        .grow_topic("tracking", 2 * present.partitions())
        .await?;
    for (added, source) in grown.key_ranges.sources() {
        println!("partition {added} continues {source:?}");
    }
    report("shipped").await?;

    let steps = client.consumer("tracking").start(Position::Start);
    let mut steps = steps.until(Position::End).open().await?;
    while let Some(step) = steps.next().await {
        let step = step?;
        println!(
            "{} is {} (partition {})",
            step.key_str()?,
            step.value_str()?,
            step.partition
        );
    }
    Ok(())
}
