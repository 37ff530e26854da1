//! Sends an order and handles it, and exports both as one trace to the OpenTelemetry collector on this machine.
//!
//! ```sh
//! qute topic create orders
//! cargo run --example otlp
//! ```

use qute_client::{
    Client, HandlerError, Message, Position, ProducerConfig, Topic, shutdown_signal,
};

const ORDERS: Topic<String> = Topic::text("orders");

async fn charge(order: Message<String>) -> Result<(), HandlerError> {
    println!("charged {}", order.key_str()?);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let traces = qute_client::otel::export_otlp("shop")?;
    let client = Client::from_env().await?;
    let producer = client.producer(ProducerConfig::default())?;
    let order = ORDERS.record(&"a book".to_owned())?;
    producer.send(order.key("order-1")).await?;

    let charges = client.group(ORDERS, "charges").until(Position::End);
    charges.run(charge, shutdown_signal()).await?;
    Ok(traces.shutdown()?)
}
