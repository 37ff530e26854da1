//! Handles each record in a tracing span of its own.
//!
//! ```sh
//! qute topic create orders
//! cargo run --example spans
//! ```

use qute_client::{Client, ConsumedRecord, RunPolicy, shutdown_signal};
use tracing::Instrument;

async fn charge(_: ConsumedRecord) -> std::io::Result<()> {
    tracing::info!("charged");
    Ok(())
}

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    tracing_subscriber::fmt().init();
    let client = Client::from_env().await?;
    let orders = client.consumer("orders").group("charges").open().await?;
    let handler = |order: ConsumedRecord| {
        let (topic, partition, offset) = (&order.topic, order.partition, order.offset);
        let span = tracing::info_span!("charge", %topic, partition, offset);
        charge(order).instrument(span)
    };
    let running = orders.run(RunPolicy::default(), handler, shutdown_signal());
    running.await.map(drop)
}
