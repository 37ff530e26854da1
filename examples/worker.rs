//! Handles the records of a topic, with retries, dead letters and a graceful stop.
//!
//! ```sh
//! qute topic create orders
//! qute topic create orders-failed
//! cargo run --example worker
//! ```
//!
//! `QUTE_BOOTSTRAP` names the cluster, as for all programs here that use `Client::from_env`. Without it, it is the one at
//! 127.0.0.1:7700, where `qute dev` listens.

use std::time::Duration;

use qute_client::{
    Client, ConsumedRecord, Failure, HandlerError, RunPolicy, RunReport, shutdown_signal,
};

#[derive(serde::Deserialize)]
struct Order {
    id: String,
}

async fn charge(order: ConsumedRecord) -> Result<(), HandlerError> {
    // An order that does not parse becomes a dead letter at once.
    let order: Order = order.json()?;
    // Any other error is retried for an hour, and blocks only orders with the same key.
    if tokio::fs::try_exists("bank-is-closed").await? {
        let pause = Duration::from_secs(60);
        return Err(Failure::retry_after(pause, "the bank is closed").into());
    }
    println!("charged {}", order.id);
    Ok(())
}

/// Charges orders until `stop` ends. Tests call it as well.
pub async fn billing(
    client: &Client,
    stop: impl Future<Output = ()>,
) -> qute_client::Result<RunReport> {
    let orders = client.consumer("orders").group("billing").open().await?;
    let policy = RunPolicy::default().concurrency(64);
    let policy = policy.dead_letters("orders-failed");
    orders.run(policy, charge, stop).await
}

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    // On SIGTERM or ctrl-c, it finishes what has begun, commits, and leaves the group.
    let report = billing(&Client::from_env().await?, shutdown_signal()).await?;
    println!("{report:?}");
    Ok(())
}
