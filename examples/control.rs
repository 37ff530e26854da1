//! Seeks back by an hour, and pauses a worker while its database is down.
//!
//! ```sh
//! qute topic create orders
//! qute topic create refunds
//! cargo run --example control
//! ```

use std::time::{Duration, SystemTime};

use qute_client::{
    Client, ConsumedRecord, ConsumerControl, Position, RunPolicy, Topics, shutdown_signal,
};

async fn charge(order: ConsumedRecord) -> std::io::Result<()> {
    println!("{}/{}", order.topic, order.offset);
    Ok(())
}

async fn is_database_away() -> bool {
    tokio::fs::try_exists("database-is-away")
        .await
        .unwrap_or(true)
}

async fn pause_without_database(orders: ConsumerControl) {
    loop {
        if is_database_away().await {
            orders.pause(Topics::all());
        } else {
            orders.resume(Topics::all());
        }
        for (partition, progress) in orders.partitions() {
            println!("{partition}: {} to go", progress.lag);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    let client = Client::from_env().await?;
    let orders = client.consumer(["orders", "refunds"]).group("billing");
    let orders = orders.open().await?;
    let hour_ago = SystemTime::now() - Duration::from_secs(3600);
    let control = orders.control();
    control.seek("refunds", Position::Time(hour_ago)).await?;
    tokio::spawn(pause_without_database(control));
    let running = orders.run(RunPolicy::default(), charge, shutdown_signal());
    running.await.map(drop)
}
