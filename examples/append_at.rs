//! Books an amount on an account, unless the balance would become negative. Any number of these can run at once.
//!
//! ```sh
//! qute topic create accounts --partitions 1 --config retention_ms=-1
//! cargo run --example append_at -- ann 100
//! cargo run --example append_at -- ann -70
//! ```

use anyhow::{Context, Result, ensure};
use qute_client::{Append, Client, OffsetSpec, ProducerConfig, Topic};

/// The key is the account, and the value is an amount.
const LEDGER: Topic<i64> = Topic::json("accounts");

#[tokio::main]
async fn main() -> Result<()> {
    let mut words = std::env::args().skip(1);
    let (account, amount) = words
        .next()
        .zip(words.next())
        .context("usage: append_at ACCOUNT AMOUNT")?;
    let amount: i64 = amount.parse().context("the amount is no number")?;
    let client = Client::from_env().await?;
    let producer = client.producer(ProducerConfig::default())?;
    let mut ledger = client
        .reader(LEDGER)
        .topics((LEDGER, 0).into())
        .open()
        .await?;
    let admin = client.admin();
    let ends = admin.list_offsets(LEDGER, &[(0, OffsetSpec::End)]).await?;
    let (mut balance, mut read, mut end) =
        (amount, 0, ends.first().context("no partition")?.offset);
    loop {
        while read < end {
            let event = ledger.next().await.context("the ledger has ended")??;
            if event.key_str()? == account {
                balance += *event;
            }
            read = event.record().offset + 1;
        }
        ensure!(balance >= 0, "{account} lacks {}", -balance);
        let event = LEDGER.record(&amount)?.key(&account);
        match producer.append_at((LEDGER, 0), end, [event]).await? {
            Append::Stored { .. } => break,
            // Somebody else was first, and may have spent the money.
            Append::Conflict { end: later } => end = later,
        }
    }
    println!("{account} has {balance}");
    Ok(())
}
