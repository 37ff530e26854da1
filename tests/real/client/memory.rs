//! A slow reader of what compresses well: memory is bounded by what batches are once
//! decompressed, not by what they were on the way.

use std::io::Read;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use qute_client::{Compression, Position, ProducerConfig, Record};
use qute_e2e::process::clear_settings;
use qute_e2e::{procfs, wait};

use super::rig::{connect, embedded, within_limit};
use crate::bins;

const TOPIC: &str = "t";
const PARTITIONS: u32 = 64;
const VALUE_BYTES: usize = 256 << 10;
/// Of these, so many do not compress.
const NOISE_BYTES: usize = 4 << 10;
/// Four batches of 1 MiB in each partition: 256 MiB that travel as some four.
const VALUES_EACH: usize = 16;
const BATCH_BYTES: usize = 1 << 20;

/// Killed when dropped.
struct ReaderProcess(Child);

impl Drop for ReaderProcess {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_reader_of_64_compressed_partitions_stays_within_its_bytes() -> Result<()> {
    const PREFETCH_BYTES: usize = 4 << 20;
    const TOTAL_BYTES: usize = PARTITIONS as usize * VALUES_EACH * VALUE_BYTES;
    let cluster = embedded(1, TOPIC, PARTITIONS).await?;
    let client = connect(&cluster.bootstrap()).await?;
    within_limit(async {
        let config = ProducerConfig::default()
            .compression(Compression::Zstd)
            .batch_bytes(BATCH_BYTES)
            .linger(std::time::Duration::from_millis(50));
        let producer = client.producer(config)?;
        let mut tickets = Vec::new();
        let mut values = vec![vec![b'x'; VALUE_BYTES]; VALUES_EACH];
        for value in &mut values {
            value[..NOISE_BYTES].fill_with(rand::random);
        }
        for partition in 0..PARTITIONS {
            for value in &values {
                let record = Record::to(TOPIC).partition(partition).value(value.clone());
                tickets.push(producer.enqueue(record).await?);
            }
        }
        try_join_all(tickets).await?;
        Ok(())
    })
    .await?;

    within_limit(async {
        let consumer = client.consumer(TOPIC).start(Position::Start);
        let consumer = consumer.buffer_bytes(PREFETCH_BYTES).until(Position::End);
        let mut reader = consumer.open().await?;
        let mut values = 0;
        while let Some(record) = reader.next().await {
            values += 1;
            let value = record?.value.as_ref().map(bytes::Bytes::len);
            ensure!(value == Some(VALUE_BYTES));
        }
        ensure!(
            values == PARTITIONS as usize * VALUES_EACH,
            "{values} values"
        );
        Ok(())
    })
    .await?;

    // A program whose output nobody takes.
    let mut command = Command::new(bins().qute);
    command
        .args([
            "-b",
            &cluster.bootstrap(),
            "consume",
            TOPIC,
            "-e",
            "-f",
            "%v",
        ])
        .stdout(Stdio::piped());
    clear_settings(&mut command);
    let mut reader = ReaderProcess(command.spawn()?);
    let pid = reader.0.id();
    // It has filled the pipe, and then uses no more time: all it wants to hold, it holds.
    let mut last = None;
    wait::until_true("the reader to stand still", wait::LONG, || {
        let used = procfs::cpu_time(pid)?;
        let still = last.replace(used) == Some(used);
        Ok(still && !used.is_zero() && procfs::resident_bytes(pid)? > (8 << 20))
    })?;
    let resident = procfs::resident_bytes(pid)?;
    ensure!(
        resident < TOTAL_BYTES as u64 / 2,
        "{resident} bytes in memory"
    );
    let mut output = reader.0.stdout.take().context("no output")?;
    let (mut chunk, mut read, mut most) = (vec![0; 1 << 20], 0, resident);
    loop {
        let count = output.read(&mut chunk)?;
        if count == 0 {
            break;
        }
        read += count;
        // Gone at its end.
        most = most.max(procfs::resident_bytes(pid).unwrap_or(0));
    }
    ensure!(reader.0.wait()?.success());
    ensure!(read == TOTAL_BYTES, "{read} bytes of {TOTAL_BYTES}");
    ensure!(most < TOTAL_BYTES as u64 / 2, "{most} bytes in memory");
    cluster.stop().await;
    Ok(())
}
