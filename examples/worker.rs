//! A member of a group, with state, retries, dead letters and a graceful stop.
//!
//! ```sh
//! qute topic create orders
//! qute topic create orders-failed
//! cargo run --example worker
//! echo '{"id": "7"}' | qute produce orders -k ann
//! ```

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use qute_client::{Client, Failure, Message, Topic, shutdown_signal};

#[derive(serde::Deserialize, serde::Serialize)]
struct Order {
    id: String,
}

const ORDERS: Topic<Order> = Topic::json("orders");

/// Stands for a payment service, which is closed while a file exists.
struct Bank {
    closed_sign: PathBuf,
}

/// An error is retried for an hour, and holds up only the orders with the same key. A value that is no `Order` never gets
/// here: it becomes a dead letter at once.
async fn charge(order: Message<Order>, bank: Arc<Bank>) -> anyhow::Result<()> {
    if tokio::fs::try_exists(&bank.closed_sign).await? {
        let pause = Duration::from_secs(60);
        return Err(Failure::retry_after(pause, "the bank is closed").into());
    }
    println!("charged {}", order.id);
    Ok(())
}

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    tracing_subscriber::fmt().init();
    let client = Client::from_env().await?;
    let closed_sign = "bank-is-closed".into();
    let report = client
        .group(ORDERS, "billing")
        .state(Arc::new(Bank { closed_sign }))
        .concurrency(64)
        .dead_letters("orders-failed")
        // On SIGTERM or ctrl-c, it finishes what has begun, commits, and leaves the group.
        .run(charge, shutdown_signal())
        .await?;
    println!("{report:?}");
    Ok(())
}
