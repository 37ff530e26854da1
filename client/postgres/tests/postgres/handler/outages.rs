//! Waits that are not a record's fault.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};

use qute_client::{Failure, HandlerError};
use tokio::time::{Instant, sleep};

use super::link::link;
use super::*;

#[tokio::test]
async fn database_that_falls_silent_during_a_statement_uses_up_no_attempt() -> Result<()> {
    let shop = Shop::new(1).await?;
    let (url, faults) = link(&shop.db.url).await?;
    let shared = Arc::clone(&faults);
    let is_first = Arc::new(AtomicBool::new(true));
    let freeze = async move |tx: &mut tokio_postgres::Transaction<'_>, number: Message<i64>| {
        shared.is_frozen.store(is_first.swap(false, SeqCst), SeqCst);
        with_tokio_postgres(tx, number).await
    };
    shop.send(0..1, 1).await?;
    let group = shop
        .group()
        .attempts_max(1)
        .attempt_timeout(Duration::from_secs(5));
    let connector = qute_postgres::Connector::new(url.parse()?, tokio_postgres::NoTls);
    let running = Running::start(|stop| group.run_in_transaction(connector, freeze, stop));
    until("the record waits for the silent database", async || {
        let waits = faults.is_frozen.load(SeqCst) && shop.has_warned("this uses up no attempt");
        Ok(waits || running.1.is_finished())
    })
    .await?;
    faults.is_frozen.store(false, SeqCst);
    assert_eq!(shop.finish(running).await?.failed_attempts, 0);
    shop.assert_effects([0]).await
}

/// The record fails, is released for longer than `retry_for`, fails again, and succeeds.
async fn fail_around_releases(is_queue: bool) -> Result<()> {
    const RETRY_FOR: Duration = Duration::from_secs(8);
    let shop = Shop::new(1).await?;
    let first = Arc::new(std::sync::OnceLock::new());
    let handler =
        async move |tx: &mut PgTransaction<'_>, number: Message<i64>| -> Result<(), HandlerError> {
            let elapsed = first.get_or_init(Instant::now).elapsed();
            match number.attempt() {
                2 if elapsed <= RETRY_FOR => {
                    sleep(RETRY_FOR / 8).await;
                    Err(Failure::release("an outage").into())
                }
                1 | 2 => Err("a failure".into()),
                _ => Ok(with_sqlx(tx, number).await?),
            }
        };
    shop.send(0..1, 1).await?;
    let pool = shop.db.pool.clone();
    let running = Running::start(|stop| match is_queue {
        true => shop
            .queue()
            .retry_for(RETRY_FOR)
            .run_in_transaction(pool, handler, stop),
        false => shop
            .group()
            .retry_for(RETRY_FOR)
            .run_in_transaction(pool, handler, stop),
    });
    assert_eq!(shop.finish(running).await?.failed_attempts, 2);
    shop.assert_effects([0]).await
}

#[tokio::test]
async fn released_time_of_a_record_does_not_count_towards_retry_for() -> Result<()> {
    fail_around_releases(false).await
}

#[tokio::test]
async fn released_time_of_a_job_does_not_count_towards_retry_for() -> Result<()> {
    fail_around_releases(true).await
}

#[tokio::test]
async fn timeout_of_the_pool_in_a_handler_uses_up_no_attempt() -> Result<()> {
    let shop = Shop::new(1).await?;
    let calls = Arc::new(AtomicU32::new(0));
    let handler = async move |tx: &mut PgTransaction<'_>, number: Message<i64>| match calls
        .fetch_add(1, SeqCst)
    {
        0 => Err(sqlx::Error::PoolTimedOut.into()),
        _ => with_sqlx(tx, number).await,
    };
    shop.send(0..1, 1).await?;
    let group = shop.group().attempts_max(1);
    let running =
        Running::start(|stop| group.run_in_transaction(shop.db.pool.clone(), handler, stop));
    assert_eq!(shop.finish(running).await?.failed_attempts, 0);
    shop.assert_effects([0]).await
}

#[tokio::test]
async fn connector_closes_the_idle_connections_of_handlers() -> Result<()> {
    let shop = Shop::new(1).await?;
    shop.send(0..10, 1).await?;
    let config = format!("{}?application_name=worker", shop.db.url).parse()?;
    let connector = qute_postgres::Connector::new(config, tokio_postgres::NoTls);
    let group = shop.group().concurrency(3);
    let running =
        Running::start(|stop| group.run_in_transaction(connector, with_tokio_postgres, stop));
    shop.until_read().await?;
    // That of the pruner stays.
    let open =
        "pg_stat_activity WHERE datname = current_database() AND application_name = 'worker'";
    shop.until_count(open, 1).await?;
    running.stop().await.map(drop)
}
