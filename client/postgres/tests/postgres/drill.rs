//! Sixteen writers commit orders, while relays, handlers, PostgreSQL and leaders are killed and the topic grows.
//!
//! ```text
//!  writers -> outbox -> orders -+-> group `totals` -> sums, outbox -> receipts
//!                               '-> queue `bills`  -> sums
//! ```
//!
//! Relays and handlers are copies of this program. With `TEST_QUTE_PROGRAMS`, one relay is the `qute` of that folder.
//! `TEST_QUTE_FULL=1` makes it 100,000 orders, and `TEST_QUTE_SEED` chooses other faults.

use std::env::var;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use qute_client::{Client, Message, Position, Topic};
use qute_postgres::outbox::{self, Outbox};
use qute_postgres::{Connector, RunInTransaction as _};
use qute_testkit::Cluster;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use sqlx::postgres::{PgPool, PgPoolOptions, PgTransaction};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::harness::{Db, PATIENCE, Server, until};
use crate::process::Process;

const NAME: &str = "drill::totals_are_exact_through_kills_of_everything";
const ROLE: &str = "TEST_QUTE_DRILL_ROLE";
const ROLES: [&str; 6] = [
    "relay sqlx",
    "relay other",
    "totals sqlx",
    "totals other",
    "bills sqlx",
    "bills other",
];

/// The id of an order, its customer and its cents.
type Order = (i64, i64, i64);
const ORDERS: Topic<Order> = Topic::json("orders");
const RECEIPTS: Topic<Order> = Topic::json("receipts");

const TABLES: &str = "
    CREATE TABLE orders (id bigserial PRIMARY KEY, customer bigint, cents bigint);
    CREATE TABLE sums (name text, customer bigint, orders bigint, cents bigint, PRIMARY KEY (name, customer))";
const ADD: &str = "
    INSERT INTO sums VALUES ($1, $2, 1, $3) ON CONFLICT (name, customer) DO UPDATE SET orders = sums.orders + 1, cents = sums.cents + $3";
const WRONG_SUMS: &str = "
    SELECT count(*) FROM sums FULL JOIN (
        SELECT name, customer, count(*) orders, sum(cents) cents FROM orders, unnest('{totals, bills}'::text[]) name GROUP BY 1, 2
    ) expected USING (name, customer)
    WHERE (sums.orders, sums.cents) IS DISTINCT FROM (expected.orders, expected.cents)";

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill(usize),
    KillRelays,
    /// For longer than its session.
    Freeze(usize),
    KillDatabase,
    KillLeader,
    Grow,
}

#[derive(Default)]
struct Progress {
    committed: AtomicU64,
    rolled_back: AtomicU64,
    held_open: AtomicU64,
    /// Writers slow down here until the next fault is over, so that each fault meets work.
    allowed: AtomicU64,
    is_over: AtomicBool,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn totals_are_exact_through_kills_of_everything() -> Result<()> {
    if let Ok(role) = var(ROLE) {
        return play(&role).await;
    }
    let (orders, rounds) = if var("TEST_QUTE_FULL").is_ok() {
        (100_000, 6)
    } else {
        (1500, 1)
    };
    let seed = var("TEST_QUTE_SEED").map_or(Ok(1), |seed| seed.parse())?;
    eprintln!("TEST_QUTE_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut drill = Drill::start().await?;
    let (progress, mut writers) = (Arc::<Progress>::default(), JoinSet::new());
    let pool = PgPoolOptions::new()
        .max_connections(16)
        .connect(&drill.db.url)
        .await?;
    let outbox = Outbox::open(&drill.client, &pool).await?;
    for _ in 0..16 {
        let rng = StdRng::seed_from_u64(rng.random());
        writers.spawn(write(
            pool.clone(),
            outbox.clone(),
            Arc::clone(&progress),
            rng,
        ));
    }

    let mut faults = Vec::new();
    for _ in 0..rounds {
        faults.extend((2..ROLES.len()).map(Fault::Kill));
        faults.extend([
            Fault::Kill(rng.random_range(0..2)),
            Fault::KillRelays,
            Fault::Freeze(rng.random_range(2..ROLES.len())),
        ]);
        faults.extend([Fault::KillDatabase, Fault::KillLeader, Fault::Grow]);
    }
    faults.shuffle(&mut rng);
    let share = orders / faults.len() as u64;
    for (fault, done) in faults.into_iter().zip(0..) {
        progress.allowed.store((done + 1) * share, SeqCst);
        // Handlers are at work when the fault comes, and not all far behind.
        drill
            .until_rises(
                "SELECT coalesce(sum(orders), 0)::bigint FROM sums",
                2 * done * share + share / 2,
            )
            .await?;
        eprintln!("{fault:?} after {} orders", progress.committed.load(SeqCst));
        drill.cause(fault, &mut rng).await?;
    }
    progress.allowed.store(orders, SeqCst);
    drill
        .until_rises("SELECT count(*) FROM orders", orders)
        .await?;
    progress.is_over.store(true, SeqCst);
    writers.join_all().await;
    let (rolled_back, held_open) = (
        progress.rolled_back.load(SeqCst),
        progress.held_open.load(SeqCst),
    );
    eprintln!(
        "{rolled_back} transactions were rolled back, and {held_open} stayed open for seconds"
    );
    ensure!(rolled_back > 0 && held_open > 0);
    drill.check().await
}

async fn write(pool: PgPool, outbox: Outbox, progress: Arc<Progress>, mut rng: StdRng) {
    while !progress.is_over.load(SeqCst) {
        if progress.committed.load(SeqCst) >= progress.allowed.load(SeqCst) {
            sleep(Duration::from_millis(500)).await;
        }
        let (customer, cents) = (rng.random_range(0..500), rng.random_range(1..10_000));
        let (is_slow, commits) = (rng.random_ratio(1, 200), rng.random_ratio(9, 10));
        let place = async {
            let mut tx = pool.begin().await?;
            let insert = sqlx::query_scalar(
                "INSERT INTO orders (customer, cents) VALUES ($1, $2) RETURNING id",
            );
            let id = insert
                .bind(customer)
                .bind(cents)
                .fetch_one(&mut *tx)
                .await?;
            outbox
                .push(
                    &mut tx,
                    ORDERS
                        .record(&(id, customer, cents))?
                        .key(customer.to_string()),
                )
                .await?;
            if is_slow {
                sleep(Duration::from_secs(3)).await;
                progress.held_open.fetch_add(1, SeqCst);
            }
            match commits {
                true => tx
                    .commit()
                    .await
                    .map(|()| progress.committed.fetch_add(1, SeqCst))?,
                false => tx
                    .rollback()
                    .await
                    .map(|()| progress.rolled_back.fetch_add(1, SeqCst))?,
            };
            anyhow::Ok(())
        };
        // The table `orders` says what became of it.
        if place.await.is_err() {
            sleep(Duration::from_millis(100)).await;
        }
    }
}

struct Drill {
    processes: Vec<Process>,
    client: Client,
    cluster: Cluster,
    partitions: u32,
    db: Db,
    server: Server,
}

impl Drill {
    async fn start() -> Result<Self> {
        let (server, cluster) = (Server::start().await?, Cluster::start(3).await?);
        let db = server.database().await?;
        db.run(TABLES).await?;
        qute_postgres::create_tables(&db.pool).await?;
        cluster.create_topic("orders", 2).await?;
        cluster.create_topic("receipts", 1).await?;
        let mut processes = Vec::new();
        for role in ROLES {
            let mut command = Command::new(std::env::current_exe()?);
            command
                .args(["--exact", NAME, "--nocapture"])
                .env(ROLE, role);
            if let (Ok(programs), "relay other") = (var("TEST_QUTE_PROGRAMS"), role) {
                let root = std::path::Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
                command = Command::new(root.join(programs).join("qute"));
                command.arg("relay");
            }
            command
                .env("QUTE_BOOTSTRAP", cluster.bootstrap())
                .env("DATABASE_URL", &db.url);
            processes.push(Process::start(command)?);
        }
        let client = cluster.client().await?;
        Ok(Self {
            processes,
            client,
            cluster,
            partitions: 2,
            db,
            server,
        })
    }

    /// Waits until the query returns at least this. Only a wait without any progress is too long.
    async fn until_rises(&mut self, query: &str, goal: u64) -> Result<()> {
        let mut reached = 0;
        while reached < goal {
            let (before, what) = (reached, format!("`{query}` rises from {reached} to {goal}"));
            until(&what, async || {
                self.processes.iter_mut().try_for_each(Process::check)?;
                sleep(Duration::from_millis(100)).await;
                reached = self.db.number(query).await?.cast_unsigned();
                Ok(reached > before)
            })
            .await?;
        }
        Ok(())
    }

    async fn cause(&mut self, fault: Fault, rng: &mut StdRng) -> Result<()> {
        match fault {
            Fault::Kill(role) => self.processes[role].restart()?,
            Fault::KillRelays => self.processes[..2]
                .iter_mut()
                .try_for_each(Process::restart)?,
            Fault::Freeze(role) => {
                self.processes[role].signal("STOP")?;
                sleep(SESSION * 2).await;
                self.processes[role].signal("CONT")?;
            }
            Fault::KillDatabase => self.server.restart().await?,
            Fault::KillLeader => {
                let leader = self
                    .cluster
                    .leader_of("orders", rng.random_range(0..2))
                    .await?;
                self.cluster.kill(leader).await?;
                sleep(Duration::from_secs(2)).await;
                self.cluster.restart(leader).await?;
            }
            Fault::Grow => {
                self.partitions += 1;
                // It is refused until the last growth has its barriers.
                let admin = self.client.admin();
                until("the topic has grown", async || {
                    _ = admin.add_partitions("orders", self.partitions).await;
                    Ok(admin.describe_topic("orders").await?.partitions.len()
                        == self.partitions as usize)
                })
                .await?;
            }
        }
        Ok(())
    }

    async fn check(mut self) -> Result<()> {
        let committed = sqlx::query_as::<_, Order>("SELECT * FROM orders ORDER BY id");
        let committed = committed.fetch_all(&self.db.pool).await?;
        self.until_rises(
            "SELECT sum(orders)::bigint FROM sums",
            2 * committed.len() as u64,
        )
        .await?;
        // After this, nothing is left that could be counted again.
        until("everything is relayed, finished and pruned", async || {
            self.processes.iter_mut().try_for_each(Process::check)?;
            let mut open = self
                .db
                .number("SELECT count(*) FROM qute_outbox")
                .await?
                .cast_unsigned();
            for group in ["totals", "bills"] {
                let lags = self.client.groups().lag(group).await?;
                open += lags
                    .iter()
                    .map(|partition| partition.lag.unwrap_or(1))
                    .sum::<u64>();
            }
            let rows = self.db.number("SELECT count(*) FROM qute_handled").await?;
            Ok(open == 0 && rows <= 2 * i64::from(self.partitions))
        })
        .await?;
        assert_eq!(self.db.number(WRONG_SUMS).await?, 0);
        for topic in [ORDERS, RECEIPTS] {
            let mut reader = self
                .client
                .reader(topic.clone())
                .until(Position::End)
                .open()
                .await?;
            let mut read = Vec::new();
            while let Some(order) = tokio::time::timeout(PATIENCE, reader.next()).await? {
                read.push(order?.into_value());
            }
            read.sort_unstable();
            let difference = read
                .iter()
                .zip(&committed)
                .find(|(read, committed)| read != committed);
            assert_eq!(
                (read.len(), difference),
                (committed.len(), None),
                "{topic:?}"
            );
        }
        eprintln!(
            "{} orders are stored once, and counted once by the group and by the queue",
            committed.len()
        );
        self.processes.clear();
        self.cluster.stop().await;
        Ok(())
    }
}

const SESSION: Duration = Duration::from_secs(2);

/// The group's handlers have an outbox.
type Books = (&'static str, Option<Outbox>);

async fn with_sqlx(
    tx: &mut PgTransaction<'_>,
    order: Message<Order>,
    (name, outbox): Books,
) -> Result<()> {
    let (_, customer, cents) = *order;
    sqlx::query(ADD)
        .bind(name)
        .bind(customer)
        .bind(cents)
        .execute(&mut **tx)
        .await?;
    if let Some(outbox) = outbox {
        outbox.push(tx, RECEIPTS.record(&order)?).await?;
    }
    Ok(())
}

async fn with_other(
    tx: &mut tokio_postgres::Transaction<'_>,
    order: Message<Order>,
    (name, outbox): Books,
) -> Result<()> {
    let (_, customer, cents) = *order;
    tx.execute(ADD, &[&name, &customer, &cents]).await?;
    if let Some(outbox) = outbox {
        outbox.push(tx, RECEIPTS.record(&order)?).await?;
    }
    Ok(())
}

/// The work of a copy of this program, until the drill has ended.
async fn play(role: &str) -> Result<()> {
    tracing_subscriber::fmt()
        .with_max_level(tracing::Level::WARN)
        .with_ansi(false)
        .init();
    std::thread::spawn(|| {
        _ = std::io::stdin().read_line(&mut String::new());
        std::process::exit(0)
    });
    let client = Client::from_env().await?;
    loop {
        match work(&client, role).await {
            // A start fails while PostgreSQL is down.
            Err(error)
                if matches!(
                    error.downcast_ref(),
                    Some(qute_postgres::Error::Database { .. })
                ) =>
            {
                sleep(Duration::from_millis(100)).await;
            }
            ended => bail!("{role} has ended: {ended:?}"),
        }
    }
}

async fn work(client: &Client, role: &str) -> Result<()> {
    let (work, driver) = role.split_once(' ').context("no driver")?;
    let mut url = var("DATABASE_URL")?;
    if work != "relay" {
        // A crash of PostgreSQL loses such commits, unless the handler's transaction overrides this.
        url += "?options=-c%20synchronous_commit%3Doff";
    }
    let (pool, connector) = (
        PgPool::connect_lazy(&url)?,
        Connector::new(url.parse()?, tokio_postgres::NoTls),
    );
    let books = ("totals", Some(Outbox::open(client, &pool).await?));
    // One failed attempt ends the process, and with it the drill.
    let group = client
        .group(ORDERS, "totals")
        .state(books)
        .session_timeout(SESSION)
        .attempts_max(1)
        .concurrency(8);
    let queue = client
        .queue(ORDERS, "bills")
        .state(("bills", None))
        .session_timeout(SESSION)
        .attempts_max(1)
        .concurrency(8);
    let (queue, never) = (queue.crashes_max(100), std::future::pending());
    match (work, driver) {
        ("relay", "sqlx") => outbox::relay(client, pool, never).await?,
        ("relay", _) => outbox::relay(client, connector, never).await?,
        ("totals", "sqlx") => _ = group.run_in_transaction(pool, with_sqlx, never).await?,
        ("totals", _) => {
            _ = group
                .run_in_transaction(connector, with_other, never)
                .await?
        }
        (_, "sqlx") => _ = queue.run_in_transaction(pool, with_sqlx, never).await?,
        _ => {
            _ = queue
                .run_in_transaction(connector, with_other, never)
                .await?
        }
    }
    Ok(())
}
