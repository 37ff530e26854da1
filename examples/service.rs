//! A whole service beside PostgreSQL. Each order is counted exactly once, wherever the service or its database is killed.
//!
//! ```text
//!  POST /orders -> outbox -> orders -> group `totals` -> outbox -> jobs -> queue `mailer` -> mails
//! ```
//!
//! It takes `QUTE_BOOTSTRAP`, `DATABASE_URL` and `LISTEN` from the environment. Start as many copies as you like.
//!
//! ```sh
//! for topic in orders mails failed; do qute topic create $topic; done
//! qute topic create jobs --config retention_groups=mailer
//! DATABASE_URL=postgres://localhost/shop cargo run --example service
//! curl -H 'content-type: application/json' -d '{"customer": "ann", "cents": 250}' localhost:8080/orders
//! curl localhost:8080/totals/ann
//! ```

use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, Result};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use qute_client::{
    Client, ClientConfig, Message, Periodic, Producer, ProducerConfig, Schedule, Topic,
    shutdown_signal,
};
use qute_postgres::RunInTransaction as _;
use qute_postgres::outbox::{self, Outbox};
use serde::{Deserialize, Serialize};
use sqlx::postgres::{PgPool, PgPoolOptions, PgTransaction};
use tokio::time::timeout;
use tracing::{error, info, instrument, warn};

const ORDERS: Topic<Order> = Topic::json("orders");
const JOBS: Topic<Job> = Topic::json("jobs");
const MAILS: Topic<String> = Topic::text("mails");

/// The lock lets several copies start at once.
const TABLES: &str = "
    SELECT pg_advisory_xact_lock(hashtext('shop'));
    CREATE TABLE IF NOT EXISTS orders (id bigserial PRIMARY KEY, customer text NOT NULL, cents bigint NOT NULL);
    CREATE TABLE IF NOT EXISTS totals (customer text PRIMARY KEY, cents bigint NOT NULL)";

#[derive(Serialize, Deserialize)]
struct Order {
    customer: String,
    cents: u32,
}

#[derive(Serialize, Deserialize)]
enum Job {
    Thank { customer: String, total: i64 },
    Newsletter,
}

#[derive(Clone)]
struct Shop {
    pool: PgPool,
    outbox: Outbox,
}

/// The row and the record are committed together, also while Qute is down.
async fn place(
    State(shop): State<Shop>,
    Json(order): Json<Order>,
) -> Result<StatusCode, Unavailable> {
    let mut tx = shop.pool.begin().await?;
    let insert = sqlx::query("INSERT INTO orders (customer, cents) VALUES ($1, $2)");
    insert
        .bind(&order.customer)
        .bind(i64::from(order.cents))
        .execute(&mut *tx)
        .await?;
    let record = ORDERS.record(&order)?.key(&order.customer);
    shop.outbox.push(&mut tx, record).await?;
    tx.commit().await?;
    Ok(StatusCode::CREATED)
}

async fn total(
    State(shop): State<Shop>,
    Path(customer): Path<String>,
) -> Result<Json<i64>, Unavailable> {
    let select = sqlx::query_scalar("SELECT cents FROM totals WHERE customer = $1");
    let cents = select.bind(customer).fetch_optional(&shop.pool).await?;
    Ok(Json(cents.unwrap_or(0)))
}

/// The sum and the job are committed once for each order.
#[instrument(skip_all, fields(customer = order.customer))]
async fn count(tx: &mut PgTransaction<'_>, order: Message<Order>, outbox: Outbox) -> Result<()> {
    let Order { customer, cents } = order.into_value();
    let add = sqlx::query_scalar(
        "INSERT INTO totals VALUES ($1, $2) ON CONFLICT (customer) DO UPDATE SET cents = totals.cents + $2 RETURNING cents",
    );
    let total = add
        .bind(&customer)
        .bind(i64::from(cents))
        .fetch_one(&mut **tx)
        .await?;
    outbox
        .push(tx, JOBS.record(&Job::Thank { customer, total })?)
        .await?;
    info!(total, "counted an order");
    Ok(())
}

/// It has no transaction, so a crash can repeat a mail.
async fn write_mail(job: Message<Job>, producer: Producer) -> Result<()> {
    let text = match &*job {
        Job::Thank { customer, total } => format!("Thank you, {customer}: {total} cents so far."),
        Job::Newsletter => "New teas have arrived.".to_owned(),
    };
    producer.send(MAILS.record(&text)?).await?;
    Ok(())
}

async fn run_mailer(client: &Client, stop: impl Future<Output = ()>) -> Result<()> {
    let schedule = Schedule::every(Duration::from_secs(60))?;
    let newsletter = Periodic::new("newsletter", schedule, JOBS.record(&Job::Newsletter)?);
    let producer = client.producer(ProducerConfig::default())?;
    let mailer = client
        .queue(JOBS, "mailer")
        .state(producer)
        .periodic(newsletter);
    mailer.dead_letters("failed").run(write_mail, stop).await?;
    Ok(())
}

async fn run_totals(client: &Client, shop: Shop) -> Result<()> {
    let totals = client.group(ORDERS, "totals").state(shop.outbox);
    let totals = totals.concurrency(8).dead_letters("failed");
    totals
        .run_in_transaction(shop.pool, count, shutdown_signal())
        .await?;
    Ok(())
}

/// Consumers outlast any outage once they run, but they need a broker to start.
async fn run_consumers(client: &Client, shop: Shop) -> Result<()> {
    let mut stop = pin!(shutdown_signal());
    while let Err(error) = client.list_topics().await
        && error.is_retriable()
    {
        warn!(%error, "the consumers wait for Qute");
        if timeout(Duration::from_secs(1), &mut stop).await.is_ok() {
            return Ok(());
        }
    }
    tokio::try_join!(run_totals(client, shop), run_mailer(client, stop))?;
    Ok(())
}

async fn serve(shop: Shop) -> Result<()> {
    let routes = Router::new()
        .route("/orders", post(place))
        .route("/totals/{customer}", get(total));
    let address = std::env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:8080".to_owned());
    let listener = tokio::net::TcpListener::bind(address).await?;
    let address = listener.local_addr()?;
    let serving =
        axum::serve(listener, routes.with_state(shop)).with_graceful_shutdown(shutdown_signal());
    info!("listening on http://{address}");
    Ok(serving.await?)
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().init();
    let url = std::env::var("DATABASE_URL").context("set DATABASE_URL")?;
    let pool = PgPoolOptions::new()
        .max_connections(16)
        .connect(&url)
        .await
        .context("cannot connect to DATABASE_URL")?;
    sqlx::raw_sql(TABLES).execute(&pool).await?;
    qute_postgres::create_tables(&pool).await?;
    let client = Client::lazy(ClientConfig::from_env()?)?;
    let outbox = Outbox::open(&client, &pool).await?;
    let shop = Shop { pool, outbox };

    // On SIGTERM or ctrl-c, each part finishes what it has begun. Rows that stay in the outbox go to the next relay.
    let ended = tokio::try_join!(
        serve(shop.clone()),
        async { Ok(outbox::relay(&client, shop.pool.clone(), shutdown_signal()).await?) },
        run_consumers(&client, shop.clone()),
    );
    let closed = client.close(Duration::from_secs(10)).await;
    ended?;
    closed?;
    info!("stopped");
    Ok(())
}

/// Logs any error of a request, and answers 503.
struct Unavailable(anyhow::Error);

impl<E: Into<anyhow::Error>> From<E> for Unavailable {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl axum::response::IntoResponse for Unavailable {
    fn into_response(self) -> axum::response::Response {
        error!("a request has failed: {:#}", self.0);
        StatusCode::SERVICE_UNAVAILABLE.into_response()
    }
}

#[cfg(test)]
mod tests {
    use qute_client::testing::Cluster;

    use super::*;

    /// It needs neither brokers nor a database, and its minutes pass at once.
    #[tokio::test(start_paused = true)]
    async fn mailer_thanks_once_and_repeats_the_newsletter() -> Result<()> {
        let cluster = Cluster::new()
            .topic("jobs", 1)
            .topic("mails", 1)
            .topic("failed", 1);
        let client = cluster.client();
        let job = Job::Thank {
            customer: "ann".into(),
            total: 250,
        };
        client
            .producer(ProducerConfig::default())?
            .send(JOBS.record(&job)?)
            .await?;

        run_mailer(&client, tokio::time::sleep(Duration::from_secs(150))).await?;

        let mails = cluster.records("mails");
        let count = |text| {
            mails
                .iter()
                .filter(|mail| mail.value_str().ok() == Some(text))
                .count()
        };
        assert_eq!(count("Thank you, ann: 250 cents so far."), 1);
        assert!(count("New teas have arrived.") >= 2);
        Ok(())
    }
}
