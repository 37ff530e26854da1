//! What clients that take more than their part cost the others.
//!
//! One broker, and a producer at a fixed rate. In the second half, other clients open 1,100 silent
//! connections again and again, send 8 MiB of empty messages to every call, and leave the answers of
//! 100 streams unread. They have threads of the lowest priority, because they stand for other machines. The figures: the producer's p99 before and meanwhile (promise: within twice), and
//! how much the broker's memory grows (promise: less than 64 MiB).

use std::convert::Infallible;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use qute_client::{Client, Record, TopicSpec};
use qute_e2e::{abuse, procfs};
use qute_load::latency::rounded;
use qute_load::{Control, Load};
use serde_json::{Value, json};

use crate::target;

const TOPIC: &str = "bench-abuse";
const UNREAD_TOPIC: &str = "bench-abuse-unread";
const SILENT_CONNECTIONS: usize = 1100;
const UNREAD_STREAMS: usize = 100;

/// How to measure.
#[derive(Args, Clone, Debug)]
pub struct AbuseArgs {
    /// Records per second
    #[arg(long, default_value_t = 1000.0)]
    pub rate: f64,
    /// Phase length: baseline, then abuse
    #[arg(long, value_parser = humantime::parse_duration, default_value = "10s")]
    pub each: Duration,
}

/// Measures a producer without and with abuse.
///
/// # Errors
/// When the broker misbehaves, or a write fails.
pub fn measure(args: &AbuseArgs) -> Result<Value> {
    let mut cluster = target::own(1)?;
    let address = cluster.bootstrap();
    let pid = cluster.node(0)?.process()?.pid();
    let runtime = tokio::runtime::Runtime::new()?;
    let abusing = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .on_thread_start(|| {
            if let Err(error) = rustix::process::nice(19) {
                eprintln!("the abusers have the priority of the others: {error}");
            }
        })
        .enable_all()
        .build()?;
    let (before, during, grown) = runtime.block_on(async {
        let client = Client::connect(&address).await?;
        client.create_topic(TopicSpec::new(TOPIC)).await?;
        let spec = TopicSpec::new(UNREAD_TOPIC).partitions(1);
        let unread = client.create_topic(spec).await?.id.to_wire();
        let producer = client.producer(qute_client::ProducerConfig::default())?;
        for _ in 0..32 {
            let value = vec![b'x'; 512 << 10];
            producer.send(Record::to(UNREAD_TOPIC).value(value)).await?;
        }
        let load = Load {
            rate: Some(args.rate),
            duration: Some(args.each),
            ..Load::new(TOPIC)
        };
        let before = qute_load::produce(&client, &load, &Control::new()).await?;
        let memory = procfs::peak_resident_bytes(pid)?;
        let control = Control::new();
        let mut abusers = abusing.spawn(abuse_for_ever(address.clone(), unread));
        let during = tokio::select! {
            during = qute_load::produce(&client, &load, &control) => during?,
            failed = &mut abusers => {
                let Err(failed) = failed?;
                return Err(failed);
            }
        };
        let grown = procfs::peak_resident_bytes(pid)? - memory;
        anyhow::Ok((before, during, grown))
    })?;
    abusing.shutdown_background();
    cluster.stop()?;
    let [before, during] =
        [before, during].map(|report| json!(report.latency.map(|it| it.to_json())));
    let p99 = |latency: &Value| latency["p99"].as_f64().unwrap_or(0.0);
    Ok(json!({
        "bench": "abuse",
        "settings": { "rate": args.rate, "each_s": args.each.as_secs_f64() },
        "p99_ratio": rounded(p99(&during) / p99(&before).max(0.001)),
        "latency_ms_before": before,
        "latency_ms_during": during,
        "memory_grown_bytes": grown,
    }))
}

/// Ends only if an abuser fails.
async fn abuse_for_ever(address: String, topic_id: bytes::Bytes) -> Result<Infallible> {
    let _unread = abuse::unread_streams(&address, &topic_id, UNREAD_STREAMS).await?;
    tokio::select! {
        failed = send_huge_requests(&address) => failed,
        failed = open_silent_connections(&address) => failed,
    }
}

async fn send_huge_requests(address: &str) -> Result<Infallible> {
    loop {
        abuse::huge_requests(address).await?;
    }
}

async fn open_silent_connections(address: &str) -> Result<Infallible> {
    loop {
        let address = address.to_owned();
        let open = move || abuse::silent_connections(&address, SILENT_CONNECTIONS);
        let _silent = tokio::task::spawn_blocking(open).await??;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
