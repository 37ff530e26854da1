//! Writes records as JSON, prints what has come within the last hour, and ends.
//!
//! ```sh
//! qute topic create prices
//! cargo run --example until_end
//! ```

use std::time::{Duration, SystemTime};

use qute_client::{Client, Position, ProducerConfig, Record};

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    let client = Client::from_env().await?;
    let producer = client.producer(ProducerConfig::default())?;
    let price = Record::to("prices").key("tea").json(&2.5)?;
    producer.send(price).await?;

    let hour_ago = SystemTime::now() - Duration::from_secs(3600);
    let prices = client.consumer("prices").start(Position::Time(hour_ago));
    let mut prices = prices.until(Position::End).open().await?;
    while let Some(price) = prices.next().await {
        let price = price?;
        match price.json::<f64>() {
            Ok(amount) => println!("{} costs {amount}", price.key_str()?),
            // Also a key without a value, which deletes the price.
            Err(error) => println!("offset {} is no price: {error}", price.offset),
        }
    }
    Ok(())
}
