//! Counts the flights that left New York in 2013 by carrier, in a group of three workers that crash half way
//! and are started again: the result is the published table, to the flight.
//!
//! ```sh
//! cargo run --release --example count_carriers
//! ```
//!
//! With `QUTE_BOOTSTRAP` it uses that cluster, else a broker of its own.
//!
//! A group delivers at least once, yet nothing is counted twice: a worker stores a partition's counts
//! *together with their end offset*, as one record. The partition's next owner loads the counts with the
//! highest offset and skips redelivered records below it. The committed offset only says where to read from,
//! and may lag. Even a disconnected worker that keeps counting does no harm: its counts are correct up to
//! the offset stored with them.

use std::collections::BTreeMap;
use std::io::BufReader;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use qute_client::{
    Client, ConsumedRecord, Consumer, Event, Position, Producer, ProducerConfig, Record,
};
use qute_examples::{Playground, unused};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

#[derive(Parser)]
struct Args {
    /// The flights: key, tab, columns as CSV; packed with xz
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/data/flights.tsv.xz"))]
    file: PathBuf,
}

const PARTITIONS: u32 = 6;
const WORKERS: usize = 3;
const PATIENCE: Duration = Duration::from_secs(120);

/// As published.
const CARRIERS: [(&str, u64); 16] = [
    ("9E", 18_460),
    ("AA", 32_729),
    ("AS", 714),
    ("B6", 54_635),
    ("DL", 48_110),
    ("EV", 54_173),
    ("F9", 685),
    ("FL", 3_260),
    ("HA", 342),
    ("MQ", 26_397),
    ("OO", 32),
    ("UA", 58_665),
    ("US", 20_536),
    ("VX", 5_162),
    ("WN", 12_275),
    ("YV", 601),
];

/// The flights of one partition, up to, not including, an offset.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Counts {
    partition: u32,
    next: u64,
    carriers: BTreeMap<String, u64>,
}

/// What all workers share.
struct Pipeline {
    client: Client,
    producer: Producer,
    group: String,
    flights: String,
    counts: String,
    counted: AtomicUsize,
    came_again: AtomicUsize,
    /// Crash after this many flights.
    crash_at: usize,
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    let flights = unpack(&args.file)?;
    let playground = Playground::open().await?;
    let client = playground.client.clone();
    let topic = playground.topic("flights", PARTITIONS).await?;
    let began = Instant::now();
    let lines = write(&client, &topic, &flights).await?;
    println!("{lines} flights written in {:.1?}", began.elapsed());

    let pipeline = |counts: &str, group: &str, crash_at| -> Result<Arc<Pipeline>> {
        Ok(Arc::new(Pipeline {
            producer: client.producer(ProducerConfig::default())?,
            client: client.clone(),
            group: group.to_owned(),
            flights: topic.clone(),
            counts: counts.to_owned(),
            counted: AtomicUsize::new(0),
            came_again: AtomicUsize::new(0),
            crash_at,
        }))
    };
    let (counts, group) = (playground.topic("counts", 1).await?, unused("carriers"));
    let first = pipeline(&counts, &group, lines / 2)?;
    let crashed = run(&first).await?;
    println!(
        "{crashed} of {WORKERS} workers crashed with {} flights counted",
        first.counted.load(Ordering::Relaxed)
    );

    let second = pipeline(&counts, &group, usize::MAX)?;
    run(&second).await?;
    println!(
        "after the restart {} flights were counted, and {} came again and were left out",
        second.counted.load(Ordering::Relaxed),
        second.came_again.load(Ordering::Relaxed)
    );

    let table = table(&client, &counts).await?;
    for (carrier, flights) in &table {
        println!("{carrier} {flights:>6}");
    }
    let mut expected = BTreeMap::<String, u64>::new();
    for line in flights.lines() {
        *expected.entry(carrier(line)?.to_owned()).or_default() += 1;
    }
    ensure!(table == expected, "the table is not that of the file");
    let published = CARRIERS.map(|(carrier, flights)| (carrier.to_owned(), flights));
    if table == BTreeMap::from(published) {
        println!("as published");
    } else {
        println!("as in the file");
    }
    client.groups().delete(&group).await?;
    playground.close().await;
    Ok(())
}

/// Runs workers until they crash, or nothing is left to count. How many crashed.
async fn run(pipeline: &Arc<Pipeline>) -> Result<usize> {
    let (stop, stopped) = watch::channel(false);
    let mut tasks = Vec::new();
    for _ in 0..WORKERS {
        let worker = pipeline.client.consumer(&pipeline.flights);
        let worker = worker.group(&pipeline.group);
        let worker = worker.commit_interval(Duration::from_millis(200));
        let work = work(Arc::clone(pipeline), worker.open().await?, stopped.clone());
        tasks.push(tokio::spawn(work));
    }
    let deadline = Instant::now() + PATIENCE;
    while tasks.iter().all(|task| !task.is_finished()) {
        let partitions = pipeline.client.groups().lag(&pipeline.group).await?;
        let done = partitions.iter().all(|it| it.lag == Some(0));
        if done && partitions.len() == PARTITIONS as usize {
            stop.send_replace(true);
            break;
        }
        ensure!(
            Instant::now() < deadline,
            "the flights are not counted in time"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let mut crashed = 0;
    for task in tasks {
        crashed += usize::from(task.await?? == Ended::Crashed);
    }
    Ok(crashed)
}

#[derive(Debug, PartialEq, Eq)]
enum Ended {
    Done,
    Crashed,
}

async fn work(
    pipeline: Arc<Pipeline>,
    mut worker: Consumer,
    mut stopped: watch::Receiver<bool>,
) -> Result<Ended> {
    let mut states = BTreeMap::<u32, Counts>::new();
    loop {
        let event = tokio::select! {
            event = worker.next_event() => event.context("the stream has ended")??,
            _ = stopped.wait_for(|stop| *stop) => break,
        };
        match event {
            Event::Assigned(partitions) => {
                for it in partitions {
                    states.insert(it.partition, pipeline.load(it.partition).await?);
                }
            }
            Event::Batch(batch) => {
                let first = batch.first().context("an empty batch")?;
                let Some(state) = states.get_mut(&first.partition) else {
                    bail!("a batch of a partition that was not assigned");
                };
                pipeline.count(state, &batch)?;
                pipeline.store(state).await?;
                if pipeline.counted.load(Ordering::Relaxed) >= pipeline.crash_at {
                    // Stored but not acknowledged: redelivered.
                    return Ok(Ended::Crashed);
                }
                batch.ack();
            }
            // What was counted of partitions that are gone is stored; others load it.
            _ => {}
        }
    }
    worker.close(Duration::from_secs(10)).await?;
    Ok(Ended::Done)
}

impl Pipeline {
    fn count(&self, state: &mut Counts, flights: &[ConsumedRecord]) -> Result<()> {
        for record in flights {
            if record.offset < state.next {
                self.came_again.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            let value = record.value.as_deref().unwrap_or_default();
            let carrier = carrier(std::str::from_utf8(value)?)?;
            *state.carriers.entry(carrier.to_owned()).or_default() += 1;
            state.next = record.offset + 1;
            self.counted.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn store(&self, state: &Counts) -> Result<()> {
        let record = Record::to(self.counts.as_str()).key(state.partition.to_string());
        let record = record.value(serde_json::to_vec(state)?);
        self.producer.send(record).await?;
        Ok(())
    }

    /// A partition's counts with the highest offset.
    async fn load(&self, partition: u32) -> Result<Counts> {
        let mut states = farthest(&self.client, &self.counts).await?;
        Ok(states.remove(&partition).unwrap_or(Counts {
            partition,
            ..Counts::default()
        }))
    }
}

fn carrier(flight: &str) -> Result<&str> {
    let column = flight.split(',').nth(9);
    column.context("a flight without a carrier")
}

async fn farthest(client: &Client, counts: &str) -> Result<BTreeMap<u32, Counts>> {
    let mut farthest = BTreeMap::<u32, Counts>::new();
    let mut records = client.consumer(counts).until(Position::End).open().await?;
    while let Some(record) = records.next().await {
        let state: Counts = record?.json()?;
        let known = farthest.entry(state.partition).or_default();
        if state.next >= known.next {
            *known = state;
        }
    }
    Ok(farthest)
}

async fn table(client: &Client, counts: &str) -> Result<BTreeMap<String, u64>> {
    let mut table = BTreeMap::new();
    for state in farthest(client, counts).await?.into_values() {
        for (carrier, flights) in state.carriers {
            *table.entry(carrier).or_default() += flights;
        }
    }
    Ok(table)
}

fn unpack(file: &PathBuf) -> Result<String> {
    let name = || file.display().to_string();
    let packed = std::fs::File::open(file).with_context(name)?;
    let mut text = Vec::new();
    lzma_rs::xz_decompress(&mut BufReader::new(packed), &mut text)?;
    Ok(String::from_utf8(text)?)
}

async fn write(client: &Client, topic: &str, flights: &str) -> Result<usize> {
    let producer = client.producer(ProducerConfig::default().linger(Duration::from_millis(5)))?;
    let mut tickets = Vec::new();
    for line in flights.lines() {
        let (key, value) = line.split_once('\t').context("a line without a key")?;
        let record = Record::to(topic)
            .key(key.to_owned())
            .value(value.to_owned());
        tickets.push(producer.enqueue(record).await?);
    }
    let lines = tickets.len();
    for ticket in tickets {
        ticket.await?;
    }
    Ok(lines)
}
