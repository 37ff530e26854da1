//! Dead letters: orders that a handler cannot read go to a topic of their own. A second group looks at them there, corrects
//! them and sends them back.
//!
//! ```sh
//! cargo run --example dead_letters
//! ```
//!
//! With `QUTE_BOOTSTRAP` it uses that cluster, else a broker of its own.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use qute_client::{
    Client, ConsumedRecord, Consumer, HandlerError, ProducerConfig, Record, RunPolicy,
    shutdown_signal,
};
use qute_examples::{Playground, unused};
use tokio::sync::watch;

const ORDERS: usize = 200;
const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> Result<()> {
    let playground = Playground::open().await?;
    let client = &playground.client;
    let orders = playground.topic("orders", 3).await?;
    let failed = playground.topic("orders-failed", 1).await?;
    let producer = client.producer(ProducerConfig::default())?;
    for number in 0..ORDERS {
        // One in ten comes from a program that writes amounts with a comma.
        let separator = if number % 10 == 0 { ',' } else { '.' };
        let record = Record::to(orders.as_str()).key(format!("customer-{}", number % 7));
        producer
            .send(record.value(format!("{number}{separator}50")))
            .await?;
    }

    // Adds amounts up, in cents.
    let (sum, mut summed) = watch::channel(0);
    let billing = {
        let policy = RunPolicy::default()
            .retry_for(Duration::from_millis(50))
            .backoff(Duration::from_millis(5), Duration::from_millis(20))
            .dead_letters(&failed);
        let charge = move |order: ConsumedRecord| {
            let cents = cents(&order);
            let charged = cents.map(|cents| sum.send_modify(|sum| *sum += cents));
            async move { charged }
        };
        let member = join(client, "billing", &orders).await?;
        tokio::spawn(member.run(policy, charge, shutdown_signal()))
    };

    // Corrects the dead letters.
    let repairing = {
        let (back, producer) = (Arc::<str>::from(orders.as_str()), producer.clone());
        let repair = move |letter: ConsumedRecord| {
            let (back, producer) = (Arc::clone(&back), producer.clone());
            async move { repair(&letter, back, &producer).await }
        };
        let member = join(client, "repairs", &failed).await?;
        tokio::spawn(member.run(RunPolicy::default(), repair, shutdown_signal()))
    };

    let expected: usize = (0..ORDERS).map(|number| number * 100 + 50).sum();
    let all = summed.wait_for(|sum| *sum >= expected);
    let sum = *tokio::time::timeout(PATIENCE, all)
        .await
        .context("orders are missing")??;
    ensure!(sum == expected, "{sum} cents are charged, not {expected}");
    println!("{ORDERS} orders, {sum} cents: each charged once");
    billing.abort();
    repairing.abort();
    playground.close().await;
    Ok(())
}

async fn join(client: &Client, group: &str, topic: &str) -> qute_client::Result<Consumer> {
    let member = client.consumer(topic).group(unused(group));
    let member = member.commit_interval(Duration::from_millis(200));
    member.open().await
}

fn cents(order: &ConsumedRecord) -> Result<usize, HandlerError> {
    let amount = std::str::from_utf8(order.value.as_deref().unwrap_or_default())?;
    let (whole, cents) = amount.split_once('.').ok_or("an amount without a point")?;
    Ok(whole.parse::<usize>()? * 100 + cents.parse::<usize>()?)
}

async fn repair(
    letter: &ConsumedRecord,
    back: Arc<str>,
    producer: &qute_client::Producer,
) -> Result<(), HandlerError> {
    let origin = letter.dead_letter_origin().ok_or("no dead letter")?;
    let amount = std::str::from_utf8(letter.value.as_deref().unwrap_or_default())?;
    println!(
        "{}/{} offset {}: {amount:?} failed {} times: {}",
        origin.topic, origin.partition, origin.offset, origin.attempts, origin.error
    );
    let key = letter.key.clone().ok_or("an order without a customer")?;
    let corrected = Record::to(back).key(key).value(amount.replace(',', "."));
    producer.send(corrected).await?;
    Ok(())
}
