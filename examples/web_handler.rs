//! Publishes from a web service. Each request has a definite answer within two seconds.
//!
//! ```sh
//! qute topic create orders
//! cargo run --example web_handler
//! curl -i -H 'content-type: application/json' -d '{"id": "7", "item": "tea"}' localhost:8080/orders
//! ```

use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use qute_client::{Client, Producer, ProducerConfig, SendError, Topic, shutdown_signal};

#[derive(serde::Serialize, serde::Deserialize)]
struct Order {
    id: String,
    item: String,
}

const ORDERS: Topic<Order> = Topic::json("orders");

async fn place(State(producer): State<Producer>, Json(order): Json<Order>) -> StatusCode {
    let Ok(record) = ORDERS.record(&order) else {
        return StatusCode::BAD_REQUEST;
    };
    match producer.send(record.key(order.id)).await {
        Ok(_) => StatusCode::CREATED,
        // The caller can safely try again.
        Err(SendError::NotWritten { .. }) => StatusCode::SERVICE_UNAVAILABLE,
        // The order may exist, so the caller must check.
        Err(SendError::MaybeWritten { .. }) => StatusCode::GATEWAY_TIMEOUT,
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let config = ProducerConfig::default().delivery_timeout(Duration::from_secs(2));
    let producer = Client::from_env().await?.producer(config)?;
    let orders = Router::new().route("/orders", post(place));
    let orders = orders.with_state(producer.clone());
    let address = std::env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:8080".to_owned());
    let listener = tokio::net::TcpListener::bind(address).await?;
    let address = listener.local_addr()?;
    // On SIGTERM or ctrl-c, it answers the requests that it has, and then returns.
    let serving = axum::serve(listener, orders).with_graceful_shutdown(shutdown_signal());
    println!("listening on http://{address}");
    serving.await?;
    Ok(producer.close(Duration::from_secs(5)).await?)
}
