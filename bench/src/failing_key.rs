//! What one key whose records fail costs the other keys.
//!
//! One broker, records at a fixed rate over 1,001 keys, and a group member that handles them with the default policy. In
//! the second half, every record of one key fails. The figures: how many records of the other keys are handled a second,
//! and how long after they were written, before and meanwhile. In the end, the failing key succeeds: each of its records has
//! to be handled once and in order, and none may become a dead letter.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use anyhow::{Result, bail, ensure};
use clap::Args;
use parking_lot::Mutex;
use qute_client::{Client, ConsumedRecord, RunPolicy, TopicSpec};
use qute_load::latency::rounded;
use qute_load::{Control, Latencies, Load};
use serde_json::{Value, json};
use tokio::sync::oneshot;

use crate::target;

const TOPIC: &str = "bench-failing-key";
const DEAD_LETTERS: &str = "bench-failing-key-failed";
const KEYS: u64 = 1001;
const FAILING: &str = "key7";
/// Every record is handled so soon after the key has succeeded again.
const REST: Duration = Duration::from_secs(60);

/// How to measure.
#[derive(Args, Clone, Debug)]
pub struct FailingKeyArgs {
    /// Records per second
    #[arg(long, default_value_t = 5000.0)]
    pub rate: f64,
    /// Phase length: baseline, then failing key
    #[arg(long, value_parser = humantime::parse_duration, default_value = "60s")]
    pub each: Duration,
}

/// What the handler has done.
struct Handled {
    /// The handled records of the other keys, before and while the key fails.
    others: [Latencies; 2],
    /// The offsets of the failing key's records, in the order in which they succeeded.
    failing: Vec<u64>,
    failed_attempts: u64,
}

struct Handler {
    fails: AtomicBool,
    handled: Mutex<Handled>,
}

impl Handler {
    fn handle(&self, record: &ConsumedRecord) -> Result<()> {
        let fails = self.fails.load(Ordering::Relaxed);
        let mut handled = self.handled.lock();
        if record.key.as_deref() != Some(FAILING.as_bytes()) {
            let written = Duration::from_millis(record.timestamp_ms.unsigned_abs());
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
            let age = now.unwrap_or_default().saturating_sub(written);
            handled.others[usize::from(fails)].record(age);
        } else if fails {
            handled.failed_attempts += 1;
            bail!("the key fails");
        } else {
            handled.failing.push(record.offset);
        }
        Ok(())
    }
}

/// Measures the other keys without and with one that fails.
///
/// # Errors
/// A write fails, or a record of the failing key is lost, repeated or out of order.
pub fn measure(args: &FailingKeyArgs) -> Result<Value> {
    let cluster = target::own(1)?;
    let runtime = tokio::runtime::Runtime::new()?;
    let handled = runtime.block_on(run(&cluster.bootstrap(), args))?;
    cluster.stop()?;
    let seconds = args.each.as_secs_f64();
    let [before, during] = handled.others.each_ref().map(|latencies| {
        #[allow(clippy::cast_precision_loss)]
        let a_second = latencies.count() as f64 / seconds;
        json!({ "records_per_s": rounded(a_second), "latency_ms": latencies.to_json() })
    });
    Ok(json!({
        "bench": "failing-key",
        "settings": { "rate": args.rate, "each_s": seconds, "keys": KEYS },
        "others_before": before,
        "others_during": during,
        "records_of_the_failing_key": handled.failing.len(),
        "failed_attempts": handled.failed_attempts,
    }))
}

async fn run(bootstrap: &str, args: &FailingKeyArgs) -> Result<Handled> {
    let client = Client::connect(bootstrap).await?;
    for topic in [TOPIC, DEAD_LETTERS] {
        client.create_topic(TopicSpec::new(topic)).await?;
    }
    let handler = Arc::new(Handler {
        fails: AtomicBool::new(false),
        handled: Mutex::new(Handled {
            others: [Latencies::new()?, Latencies::new()?],
            failing: Vec::new(),
            failed_attempts: 0,
        }),
    });
    let consumer = client.consumer(TOPIC).group("bench").open().await?;
    let (stop, stopped) = oneshot::channel::<()>();
    let member = tokio::spawn({
        let handler = Arc::clone(&handler);
        let policy = RunPolicy::default().dead_letters(DEAD_LETTERS);
        let handle = move |record: ConsumedRecord| std::future::ready(handler.handle(&record));
        consumer.run(policy, handle, async {
            // The end of this function stops the run as well.
            let _ = stopped.await;
        })
    });
    let load = Load {
        rate: Some(args.rate),
        duration: Some(args.each),
        keys: KEYS,
        ..Load::new(TOPIC)
    };
    let mut written = qute_load::produce(&client, &load, &Control::new())
        .await?
        .records;
    handler.fails.store(true, Ordering::Relaxed);
    eprintln!("the records of one key fail from now on");
    written += qute_load::produce(&client, &load, &Control::new())
        .await?
        .records;
    handler.fails.store(false, Ordering::Relaxed);
    let all = async {
        loop {
            let handled = {
                let handled = handler.handled.lock();
                let others: u64 = handled.others.iter().map(Latencies::count).sum();
                others + u64::try_from(handled.failing.len()).unwrap_or(u64::MAX)
            };
            if handled >= written {
                return handled;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let count = tokio::time::timeout(REST, all).await?;
    ensure!(
        count == written,
        "{written} records were handled {count} times"
    );
    drop(stop);
    let report = member.await??;
    ensure!(report.dead_lettered == 0, "there are dead letters");
    let Some(handler) = Arc::into_inner(handler) else {
        bail!("the handler is still in use");
    };
    let handled = handler.handled.into_inner();
    ensure!(
        handled.failing.is_sorted(),
        "the key's records were handled out of order"
    );
    Ok(handled)
}
