//! Handlers in a transaction, with scripted brokers. Each record is a number, and its effect is a row of `effects`.

mod failures;
mod history;
mod link;
mod order;
mod outages;
mod redrive;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use qute_client::testing::fake::Fake;
use qute_client::{Client, Group, Message, ProducerConfig, Queue, RunReport, Topic};
use qute_postgres::RunInTransaction as _;
use sqlx::postgres::PgPoolOptions;
use sqlx::{PgPool, PgTransaction};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tracing::Dispatch;
use tracing::subscriber::{DefaultGuard, NoSubscriber};

use crate::harness::{Db, PATIENCE, until};

const NUMBERS: Topic<i64> = Topic::json("t");
const GROUP: &str = "totals";
const INSERT: &str = "INSERT INTO effects VALUES ($1)";
const QUICKLY: Duration = Duration::from_millis(50);

async fn with_sqlx(tx: &mut PgTransaction<'_>, number: Message<i64>) -> anyhow::Result<()> {
    sqlx::query(INSERT).bind(*number).execute(&mut **tx).await?;
    Ok(())
}

async fn with_tokio_postgres(
    tx: &mut tokio_postgres::Transaction<'_>,
    number: Message<i64>,
) -> Result<(), tokio_postgres::Error> {
    tx.execute(INSERT, &[&*number]).await.map(drop)
}

type Stop = futures::future::BoxFuture<'static, ()>;

/// A run in a task of its own.
struct Running(
    oneshot::Sender<()>,
    JoinHandle<qute_postgres::Result<RunReport>>,
);

impl Running {
    fn start<F>(run: impl FnOnce(Stop) -> F) -> Self
    where
        F: Future<Output = qute_postgres::Result<RunReport>> + Send + 'static,
    {
        let (stop, stopped) = oneshot::channel();
        Self(
            stop,
            tokio::spawn(run(Box::pin(async { _ = stopped.await }))),
        )
    }

    async fn stop(self) -> Result<RunReport> {
        drop(self.0);
        Ok(tokio::time::timeout(PATIENCE, self.1).await???)
    }
}

/// The warnings of the test's thread.
#[derive(Clone, Default)]
struct Warnings(Arc<Mutex<Vec<u8>>>);

impl std::io::Write for Warnings {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        eprint!("{}", String::from_utf8_lossy(bytes));
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

struct Shop {
    db: Db,
    fake: Fake,
    client: Client,
    warnings: Warnings,
    /// With a single subscriber, tracing lets the threads of other tests decide which events are wanted.
    _subscribers: (DefaultGuard, Dispatch),
}

impl Shop {
    async fn new(partitions: usize) -> Result<Self> {
        Self::with(Db::new().await?, partitions).await
    }

    async fn with(db: Db, partitions: usize) -> Result<Self> {
        let (second, warnings) = (Dispatch::new(NoSubscriber::new()), Warnings::default());
        let writer = warnings.clone();
        let format = tracing_subscriber::fmt()
            .with_max_level(tracing::Level::WARN)
            .with_ansi(false);
        let subscriber =
            tracing::subscriber::set_default(format.with_writer(move || writer.clone()).finish());
        qute_postgres::create_tables(&db.pool).await?;
        db.run("CREATE TABLE effects (number bigint)").await?;
        let fake = Fake::start(1, partitions).await;
        fake.add_topic("dead", 1);
        let client = fake.client().await;
        Ok(Self {
            db,
            fake,
            client,
            warnings,
            _subscribers: (subscriber, second),
        })
    }

    fn group(&self) -> Group<i64> {
        self.client.group(NUMBERS, GROUP).commit_interval(QUICKLY)
    }

    fn queue(&self) -> Queue<i64> {
        self.client.queue(NUMBERS, GROUP)
    }

    /// Each of its connections runs these statements first.
    fn pool(&self, size: u32, statements: &'static str) -> Result<PgPool> {
        let options =
            PgPoolOptions::new()
                .max_connections(size)
                .after_connect(move |connection, _| {
                    Box::pin(async move {
                        sqlx::Executor::execute(connection, statements)
                            .await
                            .map(drop)
                    })
                });
        Ok(options.connect_lazy(&self.db.url)?)
    }

    /// Stores the numbers with this broker time, each with a key of its own.
    async fn send(&self, numbers: Range<i64>, time_ms: u64) -> Result<()> {
        self.fake.change(|state| state.clock_ms = Some(time_ms));
        let producer = self.client.producer(ProducerConfig::default())?;
        for number in numbers {
            drop(
                producer
                    .enqueue(NUMBERS.record(&number)?.key(number.to_string()))
                    .await?,
            );
        }
        Ok(producer.close(PATIENCE).await?)
    }

    async fn until_read(&self) -> Result<()> {
        until("the group has read everything", async || {
            Ok(self.fake.is_read_by(GROUP))
        })
        .await
    }

    /// Stops the run once the group has read everything.
    async fn finish(&self, running: Running) -> Result<RunReport> {
        until("the group has read everything", async || {
            Ok(self.fake.is_read_by(GROUP) || running.1.is_finished())
        })
        .await?;
        running.stop().await
    }

    /// Runs a group until the last record that exists now.
    async fn catch_up(&self) -> Result<RunReport> {
        let group = self.group().until(qute_client::Position::End);
        let run = group.run_in_transaction(self.db.pool.clone(), with_sqlx, std::future::pending());
        Ok(tokio::time::timeout(PATIENCE, run).await??)
    }

    async fn until_count(&self, rows: &str, count: i64) -> Result<()> {
        let query = format!("SELECT count(*) FROM {rows}");
        until(&format!("{query} is {count}"), async || {
            Ok(self.db.number(&query).await? == count)
        })
        .await
    }

    async fn until_pruned(&self) -> Result<()> {
        self.until_count("qute_handled WHERE kind = 'record'", 0)
            .await
    }

    async fn assert_effects(&self, expected: impl IntoIterator<Item = i64>) -> Result<()> {
        let query = sqlx::query_scalar("SELECT number FROM effects ORDER BY 1");
        let (effects, expected): (Vec<i64>, _) = (
            query.fetch_all(&self.db.pool).await?,
            Vec::from_iter(expected),
        );
        ensure!(
            effects == expected,
            "the effects are {effects:?}, not {expected:?}"
        );
        Ok(())
    }

    fn has_warned(&self, text: &str) -> bool {
        String::from_utf8_lossy(&self.warnings.0.lock()).contains(text)
    }

    async fn until_warned(&self, text: &str) -> Result<()> {
        until(&format!("a warning says `{text}`"), async || {
            Ok(self.has_warned(text))
        })
        .await
    }

    async fn reset(&self) -> Result<()> {
        let plan = qute_client::group::ResetPlan::new(qute_client::group::ResetTo::Start);
        Ok(self
            .client
            .groups()
            .reset(GROUP, plan)
            .await?
            .execute()
            .await?)
    }

    /// The errors of the dead letters, by their numbers.
    fn dead_letters(&self) -> Vec<(i64, String)> {
        let letters = self.fake.records("dead", 0).into_iter();
        let mut letters = Vec::from_iter(
            letters.map(|it| (it.json().unwrap(), it.dead_letter_origin().unwrap().error)),
        );
        letters.sort();
        letters
    }
}
