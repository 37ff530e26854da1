//! Sends an order and handles it, and exports both as one trace to the OpenTelemetry collector on this machine.
//!
//! ```sh
//! qute topic create orders
//! cargo run --example otlp
//! ```

use qute_client::{
    Client, ConsumedRecord, HandlerError, Position, ProducerConfig, Record, RunPolicy,
    shutdown_signal,
};

async fn charge(order: ConsumedRecord) -> Result<(), HandlerError> {
    println!("charged {}", order.key_str()?);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let traces = qute_client::otel::export_otlp("shop")?;
    let client = Client::from_env().await?;
    let producer = client.producer(ProducerConfig::default())?;
    producer
        .send(Record::to("orders").key("order-1").value("a book"))
        .await?;

    let orders = client
        .consumer("orders")
        .group("charges")
        .until(Position::End);
    orders
        .open()
        .await?
        .run(RunPolicy::default(), charge, shutdown_signal())
        .await?;
    Ok(traces.shutdown()?)
}
