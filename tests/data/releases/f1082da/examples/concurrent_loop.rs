//! Handles up to 64 records at the same time in the program's own loop, and acknowledges them in any order.
//!
//! ```sh
//! qute topic create mails
//! cargo run --example concurrent_loop
//! ```

use std::time::Duration;

use futures::TryStreamExt;
use qute_client::{Client, ConsumedRecord};

async fn deliver(mail: &ConsumedRecord) {
    println!("{:?}", mail.value_str());
}

#[tokio::main]
async fn main() -> qute_client::Result<()> {
    let client = Client::from_env().await?;
    let mails = client.consumer("mails").group("mailer").open().await?;
    let handled = mails.try_for_each_concurrent(64, async |mail| {
        let limit = Duration::from_secs(5);
        if tokio::time::timeout(limit, deliver(&mail)).await.is_ok() {
            mail.ack();
        } else {
            mail.retry_after(Duration::from_secs(60));
        }
        Ok(())
    });
    Ok(handled.await?)
}
