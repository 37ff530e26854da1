//! Counts the records of several topics beside a timer, in the program's own loop.
//!
//! ```sh
//! qute topic create orders.eu
//! cargo run --example select
//! ```

use std::time::Duration;

use qute_client::{Client, Topics, shutdown_signal};

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    let client = Client::from_env().await?;
    // Topics that are created later are read as well.
    let orders = Topics::matching(|name| name.starts_with("orders."));
    let mut orders = client.consumer(orders).group("totals").open().await?;
    let mut every_second = tokio::time::interval(Duration::from_secs(1));
    let mut stop = std::pin::pin!(shutdown_signal());
    let mut total = 0;
    loop {
        tokio::select! {
            order = orders.next() => {
                let Some(order) = order else { break };
                order?.ack();
                total += 1;
            }
            _ = every_second.tick() => println!("{total} orders"),
            () = &mut stop => break,
        }
    }
    orders.close(Duration::from_secs(10)).await
}
