//! Inserts records into a database in batches: up to 500, or what has come within 100 ms.
//!
//! ```sh
//! qute topic create orders
//! cargo run --example batch_insert
//! ```

use std::time::Duration;

use qute_client::{Client, ConsumedRecord, RunPolicy, shutdown_signal};

/// Simulates a multi-row insert.
async fn insert(rows: Vec<ConsumedRecord>) -> std::io::Result<()> {
    println!("{} rows", rows.len());
    Ok(())
}

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    let client = Client::from_env().await?;
    let orders = client.consumer("orders").group("warehouse").open().await?;
    let (policy, wait) = (RunPolicy::default(), Duration::from_millis(100));
    let running = orders.run_batches(policy, 500, wait, insert, shutdown_signal());
    running.await.map(drop)
}
