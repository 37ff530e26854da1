//! What the typed API costs: the same work by typed and by untyped handlers, in turn.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::Args;
use qute_client::{
    Client, CodecError, ConsumedRecord, Message, ProducerConfig, RunPolicy, RunReport, Topic,
};
use qute_load::latency::rounded;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::sync::Notify;

use crate::target;

const ORDERS: Topic<Order> = Topic::json("bench-orders");

/// One worker whose handlers only decode JSON and count.
#[derive(Args, Clone, Debug)]
pub struct TypedArgs {
    /// Records that each run of a group handles
    #[arg(long, default_value_t = 500_000, value_parser = clap::value_parser!(u64).range(2..))]
    pub records: u64,
    /// Jobs that each run of a queue handles
    #[arg(long, default_value_t = 50_000, value_parser = clap::value_parser!(u64).range(2..))]
    pub jobs: u64,
    /// How often each kind runs
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..))]
    pub rounds: u32,
}

#[derive(Serialize, Deserialize)]
struct Order {
    id: u64,
    customer: String,
    cents: u64,
}

/// The state of the handlers. It times them from the first call to the last, so joining and leaving do not count.
#[derive(Default)]
struct Tally {
    wanted: u64,
    handled: AtomicU64,
    began: OnceLock<Instant>,
    ended: OnceLock<Instant>,
    done: Notify,
}

impl Tally {
    fn count(&self, order: &Order) {
        std::hint::black_box(order);
        self.began.get_or_init(Instant::now);
        if self.handled.fetch_add(1, Relaxed) + 1 == self.wanted {
            self.ended.get_or_init(Instant::now);
            self.done.notify_one();
        }
    }

    #[allow(clippy::cast_precision_loss, reason = "figures for people")]
    fn rate(&self) -> Option<f64> {
        let took = *self.ended.get()? - *self.began.get()?;
        Some(self.wanted as f64 / took.as_secs_f64())
    }
}

async fn typed(order: Message<Order>, tally: Arc<Tally>) -> Result<(), CodecError> {
    tally.count(&order);
    Ok(())
}

async fn untyped(order: ConsumedRecord, tally: Arc<Tally>) -> Result<(), CodecError> {
    tally.count(&order.json()?);
    Ok(())
}

/// The median rates of both kinds of handler, and the median of their ratios, in a group and in a queue.
///
/// # Errors
/// When the cluster misbehaves.
pub fn measure(args: &TypedArgs) -> Result<Value> {
    let cluster = target::own(1)?;
    cluster.create_topic(ORDERS.name(), 1, 1)?;
    let (bootstrap, args) = (cluster.bootstrap(), args.clone());
    let runtime = Runtime::new()?;
    let report = runtime.block_on(runtime.spawn(async move {
        let client = Client::connect(&bootstrap).await?;
        fill(&client, args.records.max(args.jobs)).await?;
        let group = compare(&client, false, args.records, args.rounds).await?;
        let queue = compare(&client, true, args.jobs, args.rounds).await?;
        anyhow::Ok(json!({"bench": "typed", "group": group, "queue": queue}))
    }))??;
    cluster.stop()?;
    Ok(report)
}

async fn fill(client: &Client, records: u64) -> Result<()> {
    let producer = client.producer(ProducerConfig::default())?;
    for id in 0..records {
        let order = Order {
            id,
            customer: format!("customer-{}", id % 10_000),
            cents: 1999,
        };
        let record = ORDERS.record(&order)?.key(order.customer);
        drop(producer.enqueue(record).await?);
    }
    Ok(producer.flush().await?)
}

async fn compare(client: &Client, is_queue: bool, wanted: u64, rounds: u32) -> Result<Value> {
    let (mut untyped, mut typed) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        // Each kind comes first in every other round.
        for is_typed in [round % 2 == 0, round % 2 == 1] {
            let name = format!("bench-{is_queue}-{is_typed}-{round}");
            let tally = Arc::new(Tally {
                wanted,
                ..Tally::default()
            });
            let report = run(client, &name, is_queue, is_typed, &tally).await?;
            ensure!(report.failed_attempts == 0, "handlers have failed");
            let rate = tally.rate().context("the run has ended early")?;
            eprintln!("queue: {is_queue}, typed: {is_typed}: {rate:.0} a second");
            (if is_typed { &mut typed } else { &mut untyped }).push(rate);
        }
    }
    let ratios = typed.iter().zip(&untyped);
    let ratio = median(ratios.map(|(typed, untyped)| typed / untyped).collect());
    Ok(json!({
        "untyped_per_s": rounded(median(untyped)),
        "typed_per_s": rounded(median(typed)),
        "ratio": (ratio * 1000.0).round() / 1000.0,
    }))
}

async fn run(
    client: &Client,
    name: &str,
    is_queue: bool,
    is_typed: bool,
    tally: &Arc<Tally>,
) -> qute_client::Result<RunReport> {
    let (stop, state) = (tally.done.notified(), Arc::clone(tally));
    let consumer = match (is_typed, is_queue) {
        (true, false) => {
            return client
                .group(ORDERS, name)
                .state(state)
                .run(typed, stop)
                .await;
        }
        (true, true) => {
            return client
                .queue(ORDERS, name)
                .state(state)
                .run(typed, stop)
                .await;
        }
        (false, false) => client.consumer(ORDERS).group(name),
        (false, true) => client.consumer(ORDERS).queue(name),
    };
    let handler = move |order| untyped(order, Arc::clone(&state));
    let consumer = consumer.open().await?;
    consumer.run(RunPolicy::default(), handler, stop).await
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
