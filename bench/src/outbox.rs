//! The outbox in PostgreSQL: what `NOTIFY` would cost its writers, whether the relay keeps up, and its delay.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use qute_client::{Client, Record};
use qute_load::latency::rounded;
use qute_postgres::outbox::{self, Outbox};
use serde_json::{Value, json};
use sqlx::postgres::{PgPool, PgPoolOptions};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};

use crate::target;

const ORDERS: &str = "bench-orders";
const TIMED: &str = "bench-timed";
const PARTITIONS: u32 = 6;
const PATIENCE: Duration = Duration::from_secs(300);

/// Writers that each commit one order and its record at a time, and three brokers.
#[derive(Args, Clone, Debug)]
pub struct OutboxArgs {
    /// A database in which the schema `qute_bench` is created and dropped; `tests/postgres/run` sets the variable
    #[arg(
        long,
        env = "TEST_QUTE_POSTGRES",
        hide_env_values = true,
        value_name = "URL"
    )]
    pub database: String,
    /// Writers, each with a connection of its own
    #[arg(long, default_value_t = 16)]
    pub writers: u32,
    /// How often the writers run with NOTIFY and without, in turn
    #[arg(long, default_value_t = 3)]
    pub turns: u32,
    /// How long each run of the writers takes; the delay is measured for three times that
    #[arg(long, value_parser = humantime::parse_duration, default_value = "5s")]
    pub duration: Duration,
    /// The rows that wait for a relay that starts
    #[arg(long, default_value_t = 200_000)]
    pub backlog: u32,
}

#[derive(Clone)]
struct Shop {
    client: Client,
    pool: PgPool,
    outbox: Outbox,
    orders: Arc<AtomicU64>,
}

/// Runs the parts in turn.
///
/// # Errors
/// When the cluster or the database misbehaves.
pub fn measure(args: &OutboxArgs) -> Result<Value> {
    let cluster = target::own(3)?;
    cluster.create_topic(ORDERS, PARTITIONS, 3)?;
    cluster.create_topic(TIMED, PARTITIONS, 3)?;
    let report = Runtime::new()?.block_on(async {
        let shop = Shop::open(&cluster.bootstrap(), args).await?;
        let report = shop.measure(args).await;
        shop.run("DROP SCHEMA qute_bench CASCADE").await?;
        report
    })?;
    cluster.stop()?;
    Ok(report)
}

#[allow(clippy::cast_precision_loss, reason = "figures for people")]
impl Shop {
    async fn open(bootstrap: &str, args: &OutboxArgs) -> Result<Self> {
        let options: sqlx::postgres::PgConnectOptions = args.database.parse()?;
        let pool = PgPoolOptions::new().max_connections(args.writers + 2);
        let pool = pool.test_before_acquire(false);
        let pool = (pool.connect_with(options.options([("search_path", "qute_bench")]))).await?;
        let tables = "CREATE SCHEMA qute_bench; CREATE TABLE orders (id bigint PRIMARY KEY, customer text NOT NULL)";
        sqlx::raw_sql(tables).execute(&pool).await?;
        qute_postgres::create_tables(&pool).await?;
        let client = Client::connect(bootstrap).await?;
        Ok(Self {
            outbox: Outbox::open(&client, &pool).await?,
            client,
            pool,
            orders: Arc::default(),
        })
    }

    async fn run(&self, statement: &'static str) -> Result<()> {
        sqlx::raw_sql(statement).execute(&self.pool).await?;
        Ok(())
    }

    async fn measure(&self, args: &OutboxArgs) -> Result<Value> {
        let fsync: String = sqlx::query_scalar("SHOW fsync")
            .fetch_one(&self.pool)
            .await?;
        let fill = "INSERT INTO qute_outbox (topic, key, value)
            SELECT $1, ('customer-' || n % 1000)::bytea, repeat('o', 100)::bytea FROM generate_series(1, $2) n";
        let fill = sqlx::query(fill).bind(ORDERS).bind(i64::from(args.backlog));
        fill.execute(&self.pool).await?;

        let (stop, stopped) = oneshot::channel::<()>();
        let (client, pool) = (self.client.clone(), self.pool.clone());
        let relay = async move { outbox::relay(&client, pool, async { _ = stopped.await }).await };
        let relay = tokio::spawn(relay);
        eprintln!("relaying a backlog");
        let drained = self.drain().await?;
        let (mut polling, mut notifying) = (Vec::new(), Vec::new());
        for _ in 0..args.turns {
            eprintln!("writing with NOTIFY, and then without");
            notifying.push(self.write(args, true).await?);
            polling.push(self.write(args, false).await?);
        }
        eprintln!("measuring the delay");
        let delay = self.delay(args.duration * 3).await?;
        drop(stop);
        relay.await??;
        Ok(json!({
            "bench": "outbox",
            "fsync": fsync,
            "writers": args.writers,
            "backlog_rows_per_s": rounded(f64::from(args.backlog) / drained.as_secs_f64()),
            "with_notify": notifying,
            "polling_alone": polling,
            "delay_at_100_per_s": delay,
        }))
    }

    /// Waits for an empty outbox, and returns how long that has taken.
    async fn drain(&self) -> Result<Duration> {
        let began = Instant::now();
        let has_rows = "SELECT EXISTS (SELECT FROM qute_outbox)";
        while sqlx::query_scalar(has_rows).fetch_one(&self.pool).await? {
            ensure!(
                began.elapsed() < PATIENCE,
                "the relay does not empty the outbox"
            );
            sleep(Duration::from_millis(20).max(began.elapsed() / 50)).await;
        }
        Ok(began.elapsed())
    }

    /// Commits an order, and returns the moment before its commit.
    async fn order(&self, topic: &str, notifies: bool) -> Result<(u64, Instant)> {
        let id = self.orders.fetch_add(1, Relaxed);
        let customer = format!("customer-{}", id % 1000);
        let mut transaction = self.pool.begin().await?;
        // It shares a statement, so that only its lock at the commit is measured.
        let insert = match notifies {
            true => "INSERT INTO orders VALUES ($1, $2) RETURNING pg_notify('qute_outbox', '')",
            false => "INSERT INTO orders VALUES ($1, $2)",
        };
        let insert = sqlx::query(insert).bind(id.cast_signed()).bind(&customer);
        insert.execute(&mut *transaction).await?;
        let record = Record::to(topic).key(customer).value(format!("{id:0100}"));
        self.outbox.push(&mut transaction, record).await?;
        let committing = Instant::now();
        transaction.commit().await?;
        Ok((id, committing))
    }

    async fn write(&self, args: &OutboxArgs, notifies: bool) -> Result<Value> {
        let (began, before) = (Instant::now(), self.orders.load(Relaxed));
        let mut writers = JoinSet::new();
        for _ in 0..args.writers {
            let (shop, duration) = (self.clone(), args.duration);
            writers.spawn(async move {
                while began.elapsed() < duration {
                    shop.order(ORDERS, notifies).await?;
                }
                anyhow::Ok(())
            });
        }
        writers
            .join_all()
            .await
            .into_iter()
            .collect::<Result<()>>()?;
        let rate = (self.orders.load(Relaxed) - before) as f64 / began.elapsed().as_secs_f64();
        let count = sqlx::query_scalar("SELECT count(*) FROM qute_outbox");
        let backlog: i64 = count.fetch_one(&self.pool).await?;
        Ok(json!({
            "orders_per_s": rounded(rate),
            "backlog_at_end": backlog,
            "drained_ms": rounded(self.drain().await?.as_secs_f64() * 1000.0),
        }))
    }

    /// From just before the commit until a reader has the record.
    async fn delay(&self, duration: Duration) -> Result<Value> {
        let count = duration.as_millis().div_ceil(10);
        let mut reader = self.client.consumer(TIMED).open().await?;
        let reading = tokio::spawn(async move {
            let mut arrivals = Vec::new();
            for _ in 0..count {
                let record = reader.next().await.context("the reader has ended")??;
                arrivals.push((record.value_str()?.parse::<u64>()?, Instant::now()));
            }
            anyhow::Ok(arrivals)
        });
        let (mut ticks, mut writers) = (interval(Duration::from_millis(10)), JoinSet::new());
        for _ in 0..count {
            ticks.tick().await;
            let shop = self.clone();
            writers.spawn(async move { shop.order(TIMED, false).await });
        }
        let mut commits: Vec<_> = writers
            .join_all()
            .await
            .into_iter()
            .collect::<Result<_>>()?;
        let mut arrivals = timeout(PATIENCE, reading).await???;
        commits.sort_unstable();
        arrivals.sort_unstable();
        let pairs = commits.iter().zip(&arrivals);
        ensure!(
            pairs.clone().all(|(a, b)| a.0 == b.0),
            "an order came twice"
        );
        let mut delays = Vec::from_iter(pairs.map(|(commit, arrival)| arrival.1 - commit.1));
        delays.sort_unstable();
        let ms = |percent: usize| {
            let delay = delays.get(delays.len() * percent / 100);
            delay.map(|it| rounded(it.as_secs_f64() * 1000.0))
        };
        Ok(json!({ "orders": delays.len(), "median_ms": ms(50), "p99_ms": ms(99) }))
    }
}
