//! States of the database that could stop the rows.

use std::future::pending;

use anyhow::Result;
use qute_postgres::outbox;
use sqlx::PgPool;
use tokio::time::timeout;

use super::{Relay, Shop};
use crate::harness::{PATIENCE, until};

async fn error_at_the_start(shop: &Shop, pool: PgPool) -> Result<String> {
    let ended = timeout(PATIENCE, outbox::relay(&shop.client, pool, pending())).await?;
    Ok(ended.unwrap_err().to_string())
}

/// A pool of a role that has all rights on the tables, and does not own them.
async fn ordinary_role(shop: &Shop) -> Result<PgPool> {
    let role = shop.db.url.rsplit('/').next().unwrap();
    let create =
        format!("CREATE ROLE {role} LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO {role}");
    shop.db.run(&create).await?;
    Ok(PgPool::connect(&shop.db.url.replace("postgres@", &format!("{role}@"))).await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn row_level_security_that_hides_rows_is_named() -> Result<()> {
    let shop = Shop::open(1).await?;
    shop.db
        .run("ALTER TABLE qute_outbox ENABLE ROW LEVEL SECURITY")
        .await?;
    let error = error_at_the_start(&shop, ordinary_role(&shop).await?).await?;
    assert!(error.contains("row-level security"), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn dump_of_another_server_is_loaded_over_the_schema() -> Result<()> {
    let shop = Shop::open(1).await?;
    let load = "INSERT INTO qute_outbox_relay (token, history) VALUES (5, '1/00000001'), (6, NULL)";
    shop.db.run(load).await?;
    let pool = ordinary_role(&shop).await?;
    let error = error_at_the_start(&shop, pool.clone()).await?;
    assert!(error.contains("delete all but one"), "{error}");

    shop.db
        .run("UPDATE qute_outbox_relay SET token = 0 WHERE token = 6")
        .await?;
    shop.commit_numbers(0..10).await?;
    let relay = Relay::start(&shop.client, pool);
    shop.expect_numbers(0..10).await?;
    relay.until_logged("another server or timeline").await
}

#[tokio::test(flavor = "multi_thread")]
async fn old_row_is_reported_although_nothing_fails() -> Result<()> {
    let shop = Shop::open(1).await?;
    let relay = shop.relay();
    relay.until_logged("is active").await?;
    let astray = "INSERT INTO qute_outbox (topic, lane, inserted_at)
        VALUES ('young', 76, now() + interval '1 hour'), ('orders', 77, now() - interval '61 s')";
    shop.db.run(astray).await?;
    shop.until_task("the task names the topic", |task| {
        matches!(&task.failures[..], [it] if it.topic == "orders" && it.error.contains("over a minute"))
    })
    .await?;
    shop.db.run("DELETE FROM qute_outbox").await?;
    (shop.until_task("the task is well", |task| task.failures_total == 0)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn locked_row_is_named_and_only_delays() -> Result<()> {
    let shop = Shop::open(1).await?;
    shop.commit_numbers(0..10).await?;
    let mut operator = shop.db.pool.begin().await?;
    let lock = sqlx::query("SELECT FROM qute_outbox WHERE id = 3 FOR UPDATE");
    lock.execute(&mut *operator).await?;
    let relay = shop.relay();
    relay.until_logged("another transaction has locked").await?;
    shop.until_task("the task fails", |task| task.is_failing)
        .await?;
    operator.rollback().await?;
    shop.expect_numbers(0..10).await
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_covers_a_slow_read() -> Result<()> {
    let shop = Shop::open(1).await?;
    // A view stands for a table whose new rows take longer to read than the shortest lease lasts.
    let slow = "ALTER TABLE qute_outbox RENAME TO fast;
        CREATE FUNCTION slow() RETURNS bool LANGUAGE sql AS $$
            SELECT pg_sleep(CASE WHEN current_query() LIKE '%''row''%' AND EXISTS (SELECT FROM fast WHERE lane = 0) THEN 6 ELSE 0 END) IS NOT NULL $$;
        CREATE VIEW qute_outbox AS SELECT * FROM fast WHERE (SELECT slow())";
    shop.commit_numbers(0..10).await?;
    shop.db.run(slow).await?;
    let _relays = [shop.relay(), shop.relay()];
    let rows = "SELECT count(*) FROM fast";
    until("it is empty", async || Ok(shop.db.number(rows).await? == 0)).await?;
    shop.expect_numbers(0..10).await
}
