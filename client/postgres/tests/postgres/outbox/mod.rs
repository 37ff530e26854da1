//! The outbox and its relay, against PostgreSQL and an embedded cluster.

#[allow(dead_code, reason = "its `main` is not called")]
#[path = "../../../../../examples/outbox.rs"]
mod example;
mod failures;
mod refusals;
mod rows;
mod stuck;
mod topics;

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Result, ensure};
use qute_client::raw::tasks::{self, Kind, Task};
use qute_client::{Client, ConsumedRecord, Position, Record, TopicSpec};
use qute_postgres::Database;
use qute_postgres::outbox::{self, Outbox};
use qute_testkit::{Cluster, Fault, Injected};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tracing::instrument::WithSubscriber as _;

use crate::harness::{Db, until};

/// A database with an outbox, and a cluster of one broker with the topic `orders`.
struct Shop {
    db: Db,
    cluster: Cluster,
    client: Client,
    outbox: Outbox,
}

impl Shop {
    async fn open(partitions: u32) -> Result<Self> {
        Self::with(Db::new().await?, partitions).await
    }

    async fn with(db: Db, partitions: u32) -> Result<Self> {
        let cluster = Cluster::start(1).await?;
        cluster.create_topic("orders", partitions).await?;
        let client = cluster.client().await?;
        qute_postgres::create_tables(&db.pool).await?;
        let outbox = Outbox::open(&client, &db.pool).await?;
        Ok(Self {
            db,
            cluster,
            client,
            outbox,
        })
    }

    async fn create_topic(&self, spec: TopicSpec) -> Result<()> {
        self.client.admin().create_topic(spec).await?;
        Ok(())
    }

    fn relay(&self) -> Relay {
        Relay::start(&self.client, self.db.pool.clone())
    }

    fn inject(&self, fault: Fault) -> Injected {
        self.cluster.proxy(0).unwrap().inject(fault)
    }

    /// Commits the records in one transaction.
    async fn commit(&self, records: impl IntoIterator<Item = Record>) -> Result<()> {
        let mut transaction = self.db.pool.begin().await?;
        for record in records {
            self.outbox.push(&mut transaction, record).await?;
        }
        Ok(transaction.commit().await?)
    }

    /// Commits orders with these numbers as their values, and 16 keys.
    async fn commit_numbers(&self, numbers: std::ops::Range<u64>) -> Result<()> {
        self.db.run(&insert_numbers(numbers)).await
    }

    async fn rows(&self) -> Result<i64> {
        self.db.number("SELECT count(*) FROM qute_outbox").await
    }

    async fn until_rows(&self, rows: i64) -> Result<()> {
        let what = format!("the outbox has {rows} rows");
        until(&what, async || Ok(self.rows().await? == rows)).await
    }

    async fn end_lease(&self) -> Result<()> {
        let end = "UPDATE qute_outbox_relay SET lease_until = now() - interval '1 s'";
        self.db.run(end).await
    }

    /// All records of the topic. Those of a key are in their order.
    async fn read(&self, topic: &str) -> Result<Vec<ConsumedRecord>> {
        let reader = self.client.consumer(topic).start(Position::Start);
        let mut reader = reader.until(Position::End).open().await?;
        let mut records = Vec::new();
        while let Some(record) = reader.next().await {
            records.push(record?.split().0);
        }
        Ok(records)
    }

    async fn values(&self, topic: &str) -> Result<Vec<String>> {
        let records = self.read(topic).await?;
        let values = records.iter().map(|it| Ok(it.value_str()?.to_owned()));
        values.collect()
    }

    /// Waits for an empty outbox, and checks that `orders` has each of the numbers once, in order for each key.
    async fn expect_numbers(&self, numbers: std::ops::Range<u64>) -> Result<()> {
        self.until_rows(0).await?;
        let (mut all, mut last_of_key) = (Vec::new(), BTreeMap::new());
        for record in self.read("orders").await? {
            let number: u64 = record.value_str()?.parse()?;
            let last = last_of_key.insert(record.key, number);
            ensure!(last < Some(number), "{number} follows {last:?}");
            all.push(number);
        }
        all.sort_unstable();
        assert_eq!(all, Vec::from_iter(numbers));
        Ok(())
    }

    /// Waits until the task of the relay satisfies the condition.
    async fn until_task(&self, what: &str, holds: impl Fn(&Task) -> bool) -> Result<()> {
        until(what, async || {
            let tasks = tasks::list(&self.client).await.tasks;
            Ok(tasks.iter().any(|it| it.kind == Kind::Relay && holds(it)))
        })
        .await
    }
}

fn insert_numbers(numbers: std::ops::Range<u64>) -> String {
    format!(
        "INSERT INTO qute_outbox (topic, key, value)
        SELECT 'orders', ('k' || n % 16)::bytea, n::text::bytea FROM generate_series({}, {} - 1) n",
        numbers.start, numbers.end
    )
}

fn order(value: &str) -> Record {
    Record::to("orders").key("ann").value(value)
}

/// A running relay. It dies when it is dropped.
struct Relay {
    task: JoinHandle<qute_postgres::Result<()>>,
    stop: Option<oneshot::Sender<()>>,
    log: Log,
}

impl Relay {
    fn start(client: &Client, database: impl Database) -> Self {
        Self::with_grace(client, database, Duration::from_secs(1))
    }

    fn with_grace(client: &Client, database: impl Database, grace: Duration) -> Self {
        let (client, log, (stop, stopped)) = (client.clone(), Log::default(), oneshot::channel());
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone());
        let relay = async move {
            outbox::relay_with_grace(&client, database, grace, async { _ = stopped.await }).await
        };
        Self {
            task: tokio::spawn(relay.with_subscriber(subscriber.with_ansi(false).finish())),
            stop: Some(stop),
            log,
        }
    }

    fn log(&self) -> String {
        String::from_utf8_lossy(&self.log.0.lock().unwrap()).into_owned()
    }

    async fn until_logged(&self, text: &str) -> Result<()> {
        let what = format!("the relay has logged `{text}`");
        until(&what, async || Ok(self.log().contains(text))).await
    }

    async fn stop(mut self) -> Result<()> {
        self.stop.take();
        Ok((&mut self.task).await??)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
        eprint!("{}", self.log());
    }
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
