//! Readers at the tail, behind it and from the start, while a topic is written at a steady rate.
//!
//! ```text
//!  writer, reader at the tail  |-------------------------------------------|
//!  reader that stays behind                          |--------|
//!  reader from the start                                      |----|
//!  the same, after a leader has stopped                                     |----|
//! ```
//!
//! Followers give their pages back, so the last reader gets a part of the records from the disk.

use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::Args;
use qute_client::{Client, Position};
use qute_load::{Control, Latencies, Load};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};

use crate::target;

const TOPIC: &str = "bench-readers";
/// The reader that stays behind takes what is due this often.
const TICK: Duration = Duration::from_millis(10);

/// How fast to write, and how far to stay behind.
#[derive(Args, Clone, Debug)]
pub struct ReadersArgs {
    /// Records of 1 KiB per second
    #[arg(long, default_value_t = 30_000)]
    pub rate: u32,
    /// How far the second reader stays behind
    #[arg(long, value_parser = humantime::parse_duration, default_value = "60s")]
    pub behind: Duration,
    /// How long it reads
    #[arg(long, value_parser = humantime::parse_duration, default_value = "10s")]
    pub duration: Duration,
}

/// Measures all readers on three brokers of its own.
///
/// # Errors
/// When the cluster misbehaves.
pub fn measure(args: &ReadersArgs) -> Result<Value> {
    let mut cluster = target::own(3)?;
    cluster.create_topic(TOPIC, 6, 3)?;
    let runtime = tokio::runtime::Runtime::new()?;
    let client = runtime.block_on(Client::connect(&cluster.bootstrap()))?;
    let mut report = runtime.block_on(read_while_writing(&client, args))?;
    let leader = cluster.busiest_leader(TOPIC)?;
    let place = cluster.place_of(&leader)?;
    cluster.node(place)?.terminate()?;
    cluster.wait_led(TOPIC, Some(&leader))?;
    let again = runtime.block_on(qute_load::consume(&client, TOPIC, None, &Control::new()))?;
    report["from_start_with_new_leaders"] = again.to_json("consume", json!({}));
    cluster.stop()?;
    Ok(report)
}

async fn read_while_writing(client: &Client, args: &ReadersArgs) -> Result<Value> {
    let mut load = Load::new(TOPIC);
    load.rate = Some(f64::from(args.rate));
    load.records = Some(u64::MAX);
    let (writing, start) = (Control::new(), Instant::now());
    let readers = {
        let (client, args, writing) = (client.clone(), args.clone(), writing.clone());
        tokio::spawn(async move {
            let read = async {
                let behind = stay_behind(&client, &args, start + args.behind).await?;
                let from_start = qute_load::consume(&client, TOPIC, None, &Control::new()).await?;
                anyhow::Ok((behind, from_start))
            };
            let read = read.await;
            writing.stop();
            read
        })
    };
    let tail = qute_load::end_to_end(client, &load, &writing).await?;
    let (behind, from_start) = readers.await??;
    Ok(json!({
        "bench": "readers",
        "rate": args.rate,
        "behind_s": args.behind.as_secs_f64(),
        "tail": tail.to_json("end-to-end", json!({})),
        "behind_late_ms": behind.to_json(),
        "from_start": from_start.to_json("consume", json!({})),
    }))
}

/// Reads from the start at the writer's rate. Returns how much later than due it had the records of each tick.
async fn stay_behind(client: &Client, args: &ReadersArgs, start: Instant) -> Result<Latencies> {
    sleep_until(start).await;
    let mut consumer = client.consumer(TOPIC).start(Position::Start).open().await?;
    let mut late = Latencies::new()?;
    let (mut due, mut read) = (start, 0_u128);
    while due < start + args.duration {
        due += TICK;
        sleep_until(due).await;
        while read < (due - start).as_millis() * u128::from(args.rate) / 1000 {
            let record = consumer.next().await.context("the stream has ended")?;
            record.map_err(qute_client::Error::from)?;
            read += 1;
        }
        late.record(due.elapsed());
    }
    Ok(late)
}
