//! Keeps the latest price of each product in memory, and prints the changes.
//!
//! ```sh
//! qute topic create prices --config cleanup=compact
//! cargo run --example table
//! ```

use qute_client::{Client, ProducerConfig, Record, Topic};

const PRICES: Topic<f64> = Topic::json("prices");

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    let client = Client::from_env().await?;
    let prices = client.table(PRICES).open().await?;

    let producer = client.producer(ProducerConfig::default())?;
    producer.send(PRICES.record(&2.7)?.key("tea")).await?;
    // A record without a value deletes its key.
    producer.send(Record::to(PRICES).key("milk")).await?;
    prices.caught_up().await?;
    if let Some(tea) = prices.get("tea")? {
        let tea = PRICES.decode(&tea)?;
        println!("{} prices, and tea costs {}", prices.len()?, *tea);
    }

    let mut changes = prices.watch();
    while let Some(change) = changes.next().await {
        let change = change?;
        match change.new {
            Some(price) => println!("{} = {}", price.key_str()?, *PRICES.decode(&price)?),
            None => println!("{} is deleted", change.key.escape_ascii()),
        }
    }
    Ok(())
}
