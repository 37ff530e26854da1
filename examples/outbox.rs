//! A transactional outbox in PostgreSQL: the record of an order is sent if the order commits, and only then.
//!
//! ```sh
//! qute topic create orders
//! DATABASE_URL=postgres://localhost/shop cargo run --example outbox
//! ```
//!
//! Eight writers commit at the same time, so their rows become visible out of order, and every tenth order is rolled back.
//! `docs/POSTGRES.md` has the guarantees.

use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::try_join_all;
use qute_client::{Client, Record};
use qute_postgres::outbox::{self, Outbox};
use sqlx::PgPool;
use tokio::sync::oneshot;

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt::init();
    let url = std::env::var("DATABASE_URL").context("set DATABASE_URL")?;
    shop(&Client::from_env().await?, &PgPool::connect(&url).await?).await?;
    println!("see the orders with `qute consume orders -o start -e`");
    Ok(())
}

/// Takes 400 orders, and waits until their records are sent.
pub async fn shop(client: &Client, pool: &PgPool) -> Result<()> {
    let orders = "CREATE TABLE IF NOT EXISTS outbox_example (id bigserial PRIMARY KEY, customer text NOT NULL)";
    sqlx::query(orders).execute(pool).await?;
    qute_postgres::create_tables(pool).await?;
    let outbox = Outbox::open(client, pool).await?;

    // A service would pass `shutdown_signal()`.
    let (stop, stopped) = oneshot::channel::<()>();
    let relay = outbox::relay(client, pool.clone(), async { _ = stopped.await });
    let work = async {
        try_join_all((0..8).map(|customer| take_orders(&outbox, pool, customer))).await?;
        let waiting = "SELECT EXISTS (SELECT FROM qute_outbox)";
        while sqlx::query_scalar(waiting).fetch_one(pool).await? {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        drop(stop);
        anyhow::Ok(())
    };
    tokio::try_join!(async { Ok(relay.await?) }, work)?;
    Ok(())
}

async fn take_orders(outbox: &Outbox, pool: &PgPool, customer: u32) -> Result<()> {
    let customer = format!("customer-{customer}");
    for number in 1..=50 {
        let mut transaction = pool.begin().await?;
        let insert = "INSERT INTO outbox_example (customer) VALUES ($1) RETURNING id";
        let insert = sqlx::query_scalar(insert).bind(&customer);
        let id: i64 = insert.fetch_one(&mut *transaction).await?;
        let record = Record::to("orders").key(&customer).value(id.to_string());
        outbox.push(&mut transaction, record).await?;
        match number % 10 {
            0 => transaction.rollback().await?,
            _ => transaction.commit().await?,
        }
    }
    Ok(())
}
