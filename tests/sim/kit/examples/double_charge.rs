//! Finds the double charge of a handler that is not idempotent.
//!
//! ```sh
//! cargo run --package qute-simkit --example double_charge                 # fails, and prints its seed
//! cargo run --package qute-simkit --example double_charge -- idempotent   # passes
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use qute_client::{Client, Message, ProducerConfig, Topic, TopicSpec};
use qute_simkit::{Cluster, Error, Failure, Simulation, Worker};
use tokio::sync::Mutex;
use tokio::time::sleep;

const ORDERS: Topic<u32> = Topic::json("orders");
const COUNT: u32 = 40;

/// A fake of the payment service. It outlasts the workers.
#[derive(Default)]
struct Bank {
    charges: Mutex<BTreeMap<u32, u32>>,
    keys: Mutex<BTreeSet<u32>>,
}

impl Bank {
    async fn charge(&self, order: u32, idempotency_key: Option<u32>) {
        // Faults strike only while time passes, so both the request and the answer take some.
        sleep(Duration::from_millis(200)).await;
        let (mut charges, mut keys) = (self.charges.lock().await, self.keys.lock().await);
        if idempotency_key.is_none_or(|key| keys.insert(key)) {
            *charges.entry(order).or_default() += 1;
        }
        drop((charges, keys));
        sleep(Duration::from_millis(800)).await;
    }
}

async fn handle(
    order: Message<u32>,
    (bank, is_idempotent): (Arc<Bank>, bool),
) -> Result<(), Error> {
    // Without the key, a worker that dies before its acknowledgement has the next one charge again.
    bank.charge(*order, is_idempotent.then_some(*order)).await;
    Ok(())
}

async fn work(worker: Worker, bank: Arc<Bank>, is_idempotent: bool) -> Result<(), Error> {
    let client = Client::connect(worker.bootstrap()).await?;
    client
        .queue(ORDERS, "billing")
        .state((bank, is_idempotent))
        .concurrency(2)
        .run(handle, worker.shutdown_signal())
        .await?;
    Ok(())
}

async fn each_order_is_charged_once(cluster: Cluster, is_idempotent: bool) -> Result<(), Error> {
    cluster
        .client()
        .admin()
        .create_topic(TopicSpec::new(ORDERS).partitions(1))
        .await?;
    let producer = cluster.client().producer(ProducerConfig::default())?;
    for order in 0..COUNT {
        producer.send(ORDERS.record(&order)?).await?;
    }

    let bank = Arc::new(Bank::default());
    let shared = Arc::clone(&bank);
    cluster.spawn_workers(2, move |worker| {
        work(worker, Arc::clone(&shared), is_idempotent)
    });
    cluster.inject_faults(Duration::from_secs(15)).await?;
    cluster.caught_up("billing").await;

    let charges = bank.charges.lock().await;
    for order in 0..COUNT {
        let times = charges.get(&order).copied().unwrap_or(0);
        if times != 1 {
            return Err(format!("order {order} was charged {times} times").into());
        }
    }
    Ok(())
}

fn simulate(seeds: u64, is_idempotent: bool) -> Result<(), Failure> {
    Simulation::seeds(0..seeds)
        .run(move |cluster| each_order_is_charged_once(cluster, is_idempotent))
}

fn main() -> Result<(), Failure> {
    simulate(10, std::env::args().any(|it| it == "idempotent"))?;
    println!("each order was charged once");
    Ok(())
}

#[test]
fn handler_without_a_key_charges_twice() {
    let failure = simulate(20, false).unwrap_err().to_string();
    assert!(
        ["2 times", "3 times"].iter().any(|it| failure.contains(it)),
        "{failure}"
    );
}

#[test]
fn idempotent_handler_charges_once() -> Result<(), Failure> {
    simulate(2, true)
}
