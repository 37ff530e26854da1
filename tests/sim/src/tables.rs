//! Tables of a compacted topic under busy writers, with two compactors that are killed and frozen, outages and short retention.
//! The oracle is the history of acknowledged writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use parking_lot::Mutex;
use qute_client::table::Table;
use qute_client::{
    Client, ClientConfig, OffsetSpec, ProducerConfig, Record, TopicChanges, TopicSpec, raw,
};
use qute_env::random::rng;
use rand::RngExt as _;
use tokio::time::{Instant, sleep};

use crate::jobs::{one_of, up_to};
use crate::world::net::CallFault;
use crate::world::{Process, World};
use crate::{Cluster, until};

const TOPIC: &str = "prices";
const SNAPSHOTS: &str = "prices.snapshot";
const KEYS: usize = 24;
const WRITERS: usize = 2;
/// Two records fill a batch of a snapshot.
const VALUE_BYTES: usize = 350;

/// A key has one writer, and a value is the index of its write.
#[derive(Clone)]
struct History {
    /// Whether each write has set a value. The first one stands for the time before any.
    writes: Vec<bool>,
    acknowledged: usize,
}

struct Run {
    cluster: Arc<Cluster>,
    client: Client,
    partitions: u32,
    history_ms: Option<u64>,
    /// The partition and offset of each acknowledged write, and when it began.
    written: Mutex<Vec<(u32, u64, Instant)>>,
    keys: Mutex<Vec<History>>,
    counts: Mutex<BTreeMap<String, u64>>,
}

/// Repeats a call through outages. Any other error is a violation.
async fn insist<T, F: Future<Output = qute_client::Result<T>>>(call: impl Fn() -> F) -> Result<T> {
    loop {
        match call().await {
            Err(error) if error.is_retriable() => sleep(Duration::from_secs(1)).await,
            result => return Ok(result?),
        }
    }
}

/// Returns the counts of the run, or its violation.
pub(crate) async fn run(world: &Arc<World>) -> Result<BTreeMap<String, u64>> {
    let cluster = Cluster::started(world, one_of([1, 1, 3]), &[]).await?;
    let run = Arc::new(Run {
        client: cluster.client().await?,
        cluster,
        partitions: one_of([1, 2]),
        history_ms: one_of([None, None, Some(0), Some(15_000)]),
        written: Mutex::default(),
        keys: Mutex::new(vec![
            History {
                writes: vec![false],
                acknowledged: 0
            };
            KEYS
        ]),
        counts: Mutex::default(),
    });
    let topic = TopicSpec::new(TOPIC)
        .partitions(run.partitions)
        .config("batch_bytes", "1024");
    let topic = topic
        .config("retention_ms", one_of(["1", "2000"]))
        .config("segment_bytes", "4096");
    run.create(topic).await?;

    let reader = run.cluster.program("reader");
    let client = reader.enter(|| run.new_client())?;
    let table = reader.spawn(client.table(TOPIC).open()).await??;
    let mut watch = table.watch();
    let mut watched = BTreeMap::new();
    let watching = async {
        while let Some(change) = watch.next().await {
            let Ok(change) = change else { continue };
            let old = match change.new {
                Some(new) => watched.insert(change.key, new),
                None => watched.remove(&change.key),
            };
            ensure!(old == change.old, "a change does not continue from {old:?}");
            sleep(up_to(one_of([0, 0, 200]))).await;
        }
        anyhow::bail!("the table has stopped: {:?}", table.error())
    };
    let work = async {
        let writers = try_join_all((0..WRITERS).map(|it| run.write(it)));
        let compactors = try_join_all([run.keep_compactor(), run.keep_compactor()]);
        tokio::select! {
            biased;
            ended = async { tokio::try_join!(writers, run.cause_outages(), run.freeze_and_check(&reader, &table)) } => drop(ended?),
            failed = async { tokio::try_join!(compactors, run.keep_opening()) } => drop(failed?),
        }
        run.judge(&table).await
    };
    tokio::select! {
        biased;
        failed = watching => return failed,
        ended = Box::pin(work) => ended?,
    }
    ensure!(
        watched.into_values().eq(table.iter()?),
        "the changes do not add up to the table"
    );
    Ok(run.counts.lock().clone())
}

impl Run {
    fn count(&self, what: &str) {
        *self
            .counts
            .lock()
            .entry(format!("tables.{what}"))
            .or_default() += 1;
    }

    fn new_client(&self) -> qute_client::Result<Client> {
        Client::lazy(
            ClientConfig::new(&self.cluster.bootstrap())?.call_timeout(Duration::from_secs(5)),
        )
    }

    /// Some tables were logs whose records have been deleted.
    async fn create(&self, topic: TopicSpec) -> Result<()> {
        self.client.create_topic(topic).await?;
        if one_of([false, false, true]) {
            let producer = self.client.producer(ProducerConfig::default())?;
            let stored = producer
                .send(Record::to(TOPIC).key("0").value("deleted"))
                .await?;
            self.client.trim(TOPIC, stored.partition, 1).await?;
            self.count("converted");
        }
        let mut changes = TopicChanges::new().set("cleanup", "compact");
        if let Some(ms) = self.history_ms {
            changes = changes.set("history_ms", ms.to_string());
        }
        self.client.alter_topic(TOPIC, changes).await?;
        let topic = raw::Topic::open(&self.client, TOPIC).await?;
        insist(|| topic.begin_table(&self.client)).await
    }

    /// The log has the records within `history_ms`, with a margin for the brokers' clocks.
    async fn check_history(&self) -> Result<()> {
        let kept = Duration::from_millis(self.history_ms.unwrap_or(0) * 2 / 3);
        let queries = Vec::from_iter((0..self.partitions).map(|it| (it, OffsetSpec::End)));
        let listed = self.client.list_offsets(TOPIC, &queries).await;
        for log in listed.unwrap_or_default() {
            for &(partition, offset, began) in self.written.lock().iter() {
                ensure!(
                    partition != log.partition
                        || offset >= log.log_start_offset
                        || began.elapsed() >= kept,
                    "offset {offset} of partition {partition} is deleted within history_ms"
                );
            }
        }
        Ok(())
    }

    async fn write(&self, writer: usize) -> Result<()> {
        let producer = self.client.producer(ProducerConfig::default())?;
        for round in 0..70 {
            // Some keys are written so rarely that only snapshots have them.
            let own = if round < KEYS / WRITERS {
                round
            } else {
                rng().random_range(0..one_of([4, KEYS / WRITERS]))
            };
            let (key, has_value) = (own * WRITERS + writer, rng().random_ratio(3, 4));
            let index = self.keys.lock()[key].writes.len();
            self.keys.lock()[key].writes.push(has_value);
            let mut record = Record::to(TOPIC).key(key.to_string());
            record.value = has_value.then(|| format!("{index:0VALUE_BYTES$}").into());
            let began = Instant::now();
            let stored = producer.send(record).await?;
            self.written
                .lock()
                .extend(stored.offset.map(|it| (stored.partition, it, began)));
            self.keys.lock()[key].acknowledged = index;
            sleep(up_to(one_of([0, 20, 2000]))).await;
        }
        Ok(())
    }

    async fn keep_compactor(&self) -> Result<()> {
        let host = self.cluster.new_client_host();
        self.cluster.world.network.expose_calls(host.ip);
        loop {
            let process = Process::new(&host, "compactor");
            let client = process.enter(|| self.new_client())?;
            // The tiny budgets hold 5 and 12 keys, and also have to finish the snapshots of the large one.
            let compactor = client
                .compactor(TOPIC)
                .force(one_of([true, true, false]))
                .bytes_max_exactly(one_of([128, 300, 1 << 20]));
            let round = process.spawn(async move { compactor.compact().await });
            let records = one_of([1, 4, 10, 20, u64::MAX]);
            // A fault at a random time would rarely hit a snapshot.
            while !round.is_finished() && client.stats().records_sent < records {
                sleep(Duration::from_millis(5)).await;
            }
            if !round.is_finished() && one_of([true, true, false]) {
                self.count("compactors_killed");
            } else {
                process.set_frozen(true);
                sleep(up_to(one_of([0, 4000]))).await;
                process.set_frozen(false);
                match round.await? {
                    Ok(_) => self.count("rounds"),
                    Err(error) => ensure!(error.is_retriable(), "a compactor has failed: {error}"),
                }
            }
            process.kill();
            self.check_snapshots(2).await?;
            self.check_history().await?;
            sleep(up_to(3000)).await;
        }
    }

    async fn cause_outages(&self) -> Result<()> {
        let (machines, network) = (&self.cluster.machines, &self.cluster.world.network);
        for _ in 0..one_of([0, 1, 2]) {
            let fault = one_of([CallFault::LostAnswer, CallFault::LateRequest]);
            network.set_call_fault(fault, one_of([false, true]));
            sleep(up_to(12_000)).await;
            network.set_call_fault(fault, false);
            let first = rng().random_range(0..machines.len());
            machines[first..].iter().for_each(|it| it.kill());
            sleep(up_to(8000)).await;
            self.cluster.start_all().await?;
        }
        Ok(())
    }

    /// A frozen program's socket would still take the records, so its host is also cut off.
    async fn freeze_and_check(&self, reader: &Process, table: &Table) -> Result<()> {
        for _ in 0..2 {
            for (is_frozen, ms) in [(true, 25_000), (false, 2000)] {
                reader.set_frozen(is_frozen);
                self.cluster
                    .world
                    .network
                    .set_power(reader.host.ip, !is_frozen);
                sleep(up_to(ms)).await;
            }
            self.check(|| async { table.caught_up().await.map(|()| table.clone()) })
                .await?;
        }
        Ok(())
    }

    async fn keep_opening(&self) -> Result<()> {
        let process = self.cluster.program("loader");
        let client = process.enter(|| self.new_client())?;
        loop {
            let (before, builder) = (
                self.keys.lock().clone(),
                client.table(TOPIC).allow_stale(true),
            );
            let opening = process.spawn(insist(move || builder.clone().open()));
            // A load takes a few round trips, and deletions should come between them.
            let latency = self.cluster.world.options.network_latency_max;
            sleep(latency * rng().random_range(2..10)).await;
            process.set_frozen(true);
            sleep(up_to(4000)).await;
            process.set_frozen(false);
            self.compare(&opening.await??, &before)?;
        }
    }

    async fn check<F: Future<Output = qute_client::Result<Table>>>(
        &self,
        current: impl Fn() -> F,
    ) -> Result<()> {
        let before = self.keys.lock().clone();
        self.compare(&insist(current).await?, &before)
    }

    /// Each key has to be as the last write left it that was acknowledged `before`, or as a later one did.
    fn compare(&self, table: &Table, before: &[History]) -> Result<()> {
        for (key, (now, before)) in self.keys.lock().iter().zip(before).enumerate() {
            let first = before.acknowledged;
            match table.get(key.to_string())? {
                None => ensure!(
                    now.writes[first..].contains(&false),
                    "key {key} is missing after write {first}"
                ),
                Some(record) => {
                    let index: usize = record.value_str()?.parse()?;
                    ensure!(
                        index >= first && now.writes.get(index) == Some(&true),
                        "key {key} has the value of write {index} after write {first}"
                    );
                }
            }
        }
        self.count("compared");
        Ok(())
    }

    async fn retained(&self, topic: &str) -> qute_client::Result<u64> {
        let queries = Vec::from_iter((0..self.partitions).map(|it| (it, OffsetSpec::End)));
        let listed = self.client.list_offsets(topic, &queries).await?;
        Ok(listed
            .iter()
            .map(|it| it.high_watermark - it.log_start_offset)
            .sum())
    }

    async fn check_snapshots(&self, snapshots_max: u64) -> Result<()> {
        let with_markers = KEYS as u64 * 3 / 2 + u64::from(self.partitions);
        if let Ok(records) = self.retained(SNAPSHOTS).await {
            ensure!(
                records <= snapshots_max * with_markers,
                "the snapshot topic has {records} records"
            );
        }
        Ok(())
    }

    async fn judge(&self, table: &Table) -> Result<()> {
        let compactor = self.client.compactor(TOPIC).force(true);
        until(
            "retention frees the whole log",
            Duration::from_mins(5),
            async || {
                compactor.compact().await?;
                sleep(Duration::from_secs(5)).await;
                Ok((self.retained(TOPIC).await? == 0).then_some(()))
            },
        )
        .await?;
        self.check_snapshots(1).await?;
        self.check(|| self.client.table(TOPIC).open())
            .await
            .context("a new table")?;
        self.check(|| async { table.caught_up().await.map(|()| table.clone()) })
            .await
    }
}
