//! A transactional outbox: a relay writes each entry of a program's store to a topic once, however often it
//! is restarted.
//!
//! ```sh
//! cargo run --example outbox
//! ```
//!
//! With `QUTE_BOOTSTRAP` it uses that cluster, else a broker of its own.
//!
//! The store, here a file, numbers its entries. The relay writes each entry with its number in a header, an entry's
//! partition by its key, the next one of a partition only after the one before is acknowledged. So the numbers of a
//! partition rise, and the last one *is* the relay's position: it keeps none of its own, and a relay that starts reads it
//! back from the topic.
//!
//! The relay is right only under these conditions:
//!
//! - **Entries become visible in the order of their numbers.** An entry that appears after a higher one of its partition
//!   was written is never sent, and nothing reports that. A `bigserial` or `AUTO_INCREMENT` column breaks this, because its
//!   numbers are drawn before the commit. Take them from a counter row that the same transaction updates.
//! - The topic's retention keeps the last record of each partition. Otherwise the relay fails at each start.
//! - The topic never grows and has the default partitioner, since the relay computes the partitions itself.
//!
//! Each write is a conditional append at the offset after that record. If a dead relay's write lands late, or two
//! relays run at once, only one of the writes gets the offset, so no entry is stored twice.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use qute_client::{
    Append, Client, ConsumedRecord, Position, Producer, ProducerConfig, Record, partition_of,
};
use qute_examples::Playground;

const PARTITIONS: u32 = 4;
const ENTRIES: u64 = 2_000;
const NUMBER: &str = "outbox-number";

/// An entry of the store: its number and its owner.
struct Entry {
    number: u64,
    customer: String,
}

/// How far a partition is written.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// The number of its last entry.
    number: u64,
    /// The offset after that entry.
    end: u64,
}

#[tokio::main]
async fn main() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let store: PathBuf = dir.path().join("outbox");
    let playground = Playground::open().await?;
    let client = &playground.client;
    let topic = playground.topic("outbox", PARTITIONS).await?;

    put(&store, 1..=ENTRIES / 2)?;
    // Dies in the middle of it, three times.
    for lives in [100, 250, 400] {
        let written = relay(client, &topic, &store, lives).await?;
        println!("a relay wrote {written} entries and died");
    }
    put(&store, ENTRIES / 2 + 1..=ENTRIES)?;
    let written = relay(client, &topic, &store, usize::MAX).await?;
    println!("the last one wrote {written} entries");

    let numbers = read(client, &topic).await?;
    let distinct: std::collections::BTreeSet<_> = numbers.iter().collect();
    ensure!(numbers.len() == distinct.len(), "an entry came twice");
    ensure!(
        distinct.into_iter().copied().eq(1..=ENTRIES),
        "an entry is missing"
    );
    println!("{} entries, each exactly once", numbers.len());
    playground.close().await;
    Ok(())
}

/// Appends entries durably to the store.
fn put(store: &Path, numbers: std::ops::RangeInclusive<u64>) -> Result<()> {
    let mut file = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(store)?;
    for number in numbers {
        writeln!(file, "{number} customer-{}", number % 37)?;
    }
    file.sync_all()?;
    Ok(())
}

fn entries(store: &Path) -> Result<Vec<Entry>> {
    let text = std::fs::read_to_string(store)?;
    let parse = |line: &str| {
        let (number, customer) = line.split_once(' ').context("a line of two words")?;
        Ok(Entry {
            number: number.parse()?,
            customer: customer.to_owned(),
        })
    };
    text.lines().map(parse).collect()
}

/// Writes the entries that the topic lacks, in order per partition and concurrently across them; crashes
/// after the given number in each.
async fn relay(client: &Client, topic: &str, store: &Path, lives: usize) -> Result<usize> {
    let positions = positions(client, topic).await?;
    let progress = |partition: u32| positions.get(&partition).copied().unwrap_or_default();
    let mut rest = BTreeMap::<u32, Vec<Entry>>::new();
    for entry in entries(store)? {
        let partition = partition_of(entry.customer.as_bytes(), PARTITIONS);
        if entry.number > progress(partition).number {
            rest.entry(partition).or_default().push(entry);
        }
    }
    let producer = client.producer(ProducerConfig::default())?;
    let written = rest.into_iter().map(async |(partition, entries)| {
        let mut written = 0;
        for (offset, entry) in (progress(partition).end..).zip(entries.iter().take(lives)) {
            write(&producer, (topic, partition), offset, entry).await?;
            written += 1;
        }
        anyhow::Ok(written)
    });
    let written: Vec<usize> = try_join_all(written).await?;
    Ok(written.into_iter().sum())
}

/// An error ends the relay; the next one checks whether the entry was written.
async fn write(producer: &Producer, to: (&str, u32), offset: u64, entry: &Entry) -> Result<()> {
    let record = Record::to(to.0)
        .key(entry.customer.clone())
        .value(format!("order of {}", entry.customer))
        .header(NUMBER, entry.number.to_string());
    match producer.append_at(to, offset, [record]).await? {
        Append::Stored { .. } => Ok(()),
        Append::Conflict { end } => bail!("another relay has written up to offset {end}"),
    }
}

fn number(record: &ConsumedRecord) -> Result<u64> {
    let header = record.headers.iter().find(|header| header.name == NUMBER);
    let value = header.and_then(|header| header.value.as_deref());
    let value = value.context("a record that is none of the outbox")?;
    Ok(std::str::from_utf8(value)?.parse()?)
}

/// Reads the last entry of each partition.
async fn positions(client: &Client, topic: &str) -> Result<BTreeMap<u32, Progress>> {
    let mut positions = BTreeMap::new();
    let last = client
        .consumer(topic)
        .start(Position::Tail(1))
        .until(Position::End);
    let mut records = last.open().await?;
    while let Some(record) = records.next().await {
        let record = record?;
        let (number, end) = (number(&record)?, record.offset + 1);
        positions.insert(record.partition, Progress { number, end });
    }
    Ok(positions)
}

/// The numbers of all records of the topic.
async fn read(client: &Client, topic: &str) -> Result<Vec<u64>> {
    let mut numbers = Vec::new();
    let mut records = client.consumer(topic).until(Position::End).open().await?;
    while let Some(record) = records.next().await {
        let record = record?;
        numbers.push(number(&record)?);
    }
    Ok(numbers)
}
