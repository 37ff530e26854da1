//! Loads a topic into memory, says when it is complete, and follows it from then on.
//!
//! ```sh
//! qute topic create prices
//! cargo run --example table
//! ```

use std::collections::HashMap;

use qute_client::Client;

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    let client = Client::from_env().await?;
    let mut prices = client.consumer("prices").open().await?;
    let control = prices.control();
    tokio::spawn(async move { control.caught_up().await.map(|()| println!("ready")) });
    let mut table = HashMap::new();
    while let Some(price) = prices.next().await {
        let (price, _) = price?.split();
        // A key without a value is deleted.
        match price.value {
            Some(value) => table.insert(price.key, value),
            None => table.remove(&price.key),
        };
        println!("{} prices", table.len());
    }
    Ok(())
}
