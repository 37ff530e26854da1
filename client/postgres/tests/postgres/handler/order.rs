//! S42: one effect for each record, in any order and however often it comes.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use qute_client::group::JobFilter;
use qute_client::{Handled, HandlerError, Next};
use sqlx::Connection as _;
use tower::{Service as _, ServiceExt as _};

use super::link::link;
use super::*;

/// The first record finishes after all others.
async fn wait_if_first(number: i64, pool: &PgPool) -> Result<()> {
    let has_last = "SELECT EXISTS (SELECT FROM effects WHERE number = 19)";
    while number == 0
        && !sqlx::query_scalar::<_, bool>(has_last)
            .fetch_one(pool)
            .await?
    {
        tokio::time::sleep(QUICKLY).await;
    }
    Ok(())
}

#[tokio::test]
async fn records_that_finish_out_of_order_count_where_a_stored_offset_loses_them() -> Result<()> {
    async fn behind_offset(number: Message<i64>, pool: PgPool) -> Result<()> {
        wait_if_first(*number, &pool).await?;
        let guarded = "WITH raised AS (UPDATE stored SET next = $1 + 1 WHERE next <= $1 RETURNING $1) INSERT INTO effects TABLE raised";
        sqlx::query(guarded).bind(*number).execute(&pool).await?;
        Ok(())
    }
    async fn in_transaction(
        tx: &mut PgTransaction<'_>,
        number: Message<i64>,
        pool: PgPool,
    ) -> Result<()> {
        wait_if_first(*number, &pool).await?;
        with_sqlx(tx, number).await
    }

    let shop = Shop::new(1).await?;
    shop.send(0..20, 1).await?;
    shop.db
        .run("CREATE TABLE stored AS SELECT 0::bigint next")
        .await?;
    let naive = shop
        .client
        .group(NUMBERS, "naive")
        .state(shop.db.pool.clone())
        .until(qute_client::Position::End);
    assert_eq!(
        naive
            .run(behind_offset, std::future::pending())
            .await?
            .handled,
        20
    );
    assert_eq!(
        shop.db
            .number("SELECT count(*) FROM effects WHERE number = 0")
            .await?,
        0
    );

    shop.db.run("TRUNCATE effects").await?;
    let group = shop.group().state(shop.db.pool.clone());
    let running =
        Running::start(|stop| group.run_in_transaction(shop.db.pool.clone(), in_transaction, stop));
    shop.until_read().await?;
    shop.until_count("qute_handled", 1).await?;
    assert_eq!(running.stop().await?.handled, 20);
    assert!(!shop.has_warned("qute_postgres::"));
    shop.assert_effects(0..20).await
}

#[tokio::test]
async fn workers_of_both_drivers_count_once_through_expiries_growth_and_lost_commits() -> Result<()>
{
    for is_queue in [false, true] {
        let shop = Shop::new(2).await?;
        let (pool, connector) = (shop.db.pool.clone(), shop.db.connector());
        shop.send(0..1, 1).await?;
        let first = Running::start(|stop| match is_queue {
            true => shop
                .queue()
                .crashes_max(100)
                .run_in_transaction(pool, with_sqlx, stop),
            false => shop.group().run_in_transaction(pool, with_sqlx, stop),
        });
        shop.until_read().await?;
        let restore = shop.fake.snapshot_groups();
        shop.send(1..100, 2).await?;
        let second = Running::start(|stop| match is_queue {
            true => shop
                .queue()
                .concurrency(4)
                .crashes_max(100)
                .run_in_transaction(connector, with_tokio_postgres, stop),
            false => {
                shop.group()
                    .concurrency(4)
                    .run_in_transaction(connector, with_tokio_postgres, stop)
            }
        });
        shop.client.admin().add_partitions("t", 3).await?;
        shop.send(100..200, 3).await?;
        shop.fake.expire_all(GROUP);
        shop.until_read().await?;
        restore();
        shop.fake.expire_all(GROUP);
        shop.send(200..250, 4).await?;
        shop.until_read().await?;
        shop.until_count("qute_handled", 3).await?;
        let handled = first.stop().await?.handled + second.stop().await?.handled;
        assert!(
            handled > 250 && shop.has_warned("were skipped"),
            "{handled}"
        );
        assert!(!shop.has_warned("database has gone back"));
        shop.assert_effects(0..250).await?;
    }
    Ok(())
}

#[tokio::test]
async fn groups_share_the_table_and_not_their_records() -> Result<()> {
    let shop = Shop::new(1).await?;
    shop.send(0..2, 1).await?;
    shop.catch_up().await?;
    let other = shop
        .client
        .group(NUMBERS, "other")
        .until(qute_client::Position::End);
    let double = async |tx: &mut tokio_postgres::Transaction<'_>, number: Message<i64>| {
        tx.execute(INSERT, &[&(*number + 2)]).await.map(drop)
    };
    other
        .run_in_transaction(shop.db.connector(), double, std::future::pending())
        .await?;
    shop.assert_effects(0..4).await
}

/// The zombie's snapshot is older than the range that replaces its successor's row.
#[tokio::test]
async fn zombie_that_wakes_after_the_pruning_has_no_effect_at_any_isolation() -> Result<()> {
    for isolation in [
        "SET application_name = zombie",
        "SET application_name = zombie; SET default_transaction_isolation = 'repeatable read'",
        "SET application_name = zombie; SET default_transaction_isolation = serializable",
    ] {
        let shop = Shop::new(1).await?;
        let freeze = "
            CREATE FUNCTION freezes() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0
            AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NEW; END';
            CREATE TRIGGER freezes BEFORE INSERT ON qute_handled FOR EACH ROW
            WHEN (current_setting('application_name') = 'zombie' AND NEW.kind = 'record') EXECUTE FUNCTION freezes()";
        shop.db.run(freeze).await?;
        let mut ice = sqlx::PgConnection::connect(&shop.db.url).await?;
        sqlx::query("SELECT pg_advisory_lock(1)")
            .execute(&mut ice)
            .await?;
        shop.send(0..1, 1).await?;

        // Its brokers are a copy, which never takes the record away from it.
        let copy = Fake::start(1, 1).await;
        let log = shop.fake.change(|state| state.partition(0).clone());
        copy.change(|state| *state.partition(0) = log);
        let (group, pool) = (
            copy.client().await.group(NUMBERS, GROUP),
            shop.pool(2, isolation)?,
        );
        let zombie = Running::start(|stop| group.run_in_transaction(pool, with_sqlx, stop));
        let frozen =
            "pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'";
        shop.until_count(frozen, 1).await?;

        let successor = Running::start(|stop| {
            shop.group()
                .run_in_transaction(shop.db.pool.clone(), with_sqlx, stop)
        });
        shop.until_read().await?;
        shop.until_pruned().await?;
        ice.close().await?;
        until("the zombie is done", async || Ok(copy.is_read_by(GROUP))).await?;
        assert_eq!(
            (
                zombie.stop().await?.handled,
                successor.stop().await?.handled
            ),
            (1, 1)
        );
        shop.assert_effects([0]).await?;
    }
    Ok(())
}

#[tokio::test]
async fn open_transaction_of_a_frozen_worker_ends_and_costs_its_successor_no_attempt() -> Result<()>
{
    let shop = Shop::new(1).await?;
    let (url, faults) = link(&shop.db.url).await?;
    let shared = Arc::clone(&faults);
    let freeze = async move |tx: &mut PgTransaction<'_>, number: Message<i64>| -> Result<()> {
        with_sqlx(tx, number).await?;
        shared.is_frozen.store(true, SeqCst);
        std::future::pending().await
    };
    shop.send(0..1, 1).await?;
    let (group, pool) = (
        shop.group().attempt_timeout(Duration::from_secs(3)),
        PgPool::connect(&url).await?,
    );
    let frozen = Running::start(|stop| group.run_in_transaction(pool, freeze, stop));
    until("the worker is frozen", async || {
        Ok(faults.is_frozen.load(SeqCst))
    })
    .await?;
    frozen.1.abort();

    shop.send(1..5, 2).await?;
    let group = shop.group().attempts_max(1).concurrency(1);
    let successor = Running::start(|stop| {
        group.run_in_transaction(shop.db.connector(), with_tokio_postgres, stop)
    });
    assert_eq!(shop.finish(successor).await?.failed_attempts, 0);
    shop.assert_effects(0..5).await
}

#[tokio::test]
async fn commit_whose_answer_is_lost_is_neither_repeated_nor_a_failure() -> Result<()> {
    for uses_sqlx in [true, false] {
        let shop = Shop::new(1).await?;
        let (url, faults) = link(&shop.db.url).await?;
        faults.lost_commits.store(5, SeqCst);
        shop.send(0..10, 1).await?;
        let (group, pool) = (shop.group().attempts_max(1), PgPool::connect(&url).await?);
        let connector = qute_postgres::Connector::new(url.parse()?, tokio_postgres::NoTls);
        let running = Running::start(|stop| match uses_sqlx {
            true => group.run_in_transaction(pool, with_sqlx, stop),
            false => group.run_in_transaction(connector, with_tokio_postgres, stop),
        });
        let report = shop.finish(running).await?;
        assert_eq!(
            (report.handled, report.interrupted, report.failed_attempts),
            (10, 5, 0)
        );
        shop.assert_effects(0..10).await?;
    }
    Ok(())
}

#[tokio::test]
async fn reset_brings_only_records_without_an_effect_until_the_rows_are_deleted() -> Result<()> {
    let shop = Shop::new(1).await?;
    shop.send(0..10, 1).await?;
    let picky = async |tx: &mut PgTransaction<'_>, number: Message<i64>| {
        let is_good = *number != 6;
        with_sqlx(tx, number).await?;
        ensure!(is_good, "not this one");
        Ok(())
    };
    let group = shop
        .group()
        .start(qute_client::Position::Offset(3))
        .attempts_max(1)
        .dead_letters("dead");
    shop.finish(Running::start(|stop| {
        group.run_in_transaction(shop.db.pool.clone(), picky, stop)
    }))
    .await?;
    shop.assert_effects([3, 4, 5, 7, 8, 9]).await?;

    shop.reset().await?;
    shop.catch_up().await?;
    shop.assert_effects(0..10).await?;
    assert!(shop.has_warned("were skipped"));

    shop.db
        .run("TRUNCATE effects; DELETE FROM qute_handled WHERE group_name = 'totals'")
        .await?;
    shop.reset().await?;
    shop.catch_up().await?;
    shop.assert_effects(0..10).await
}

/// Every other job is acknowledged without a transaction, and so leaves a gap.
#[tokio::test]
async fn table_stays_bounded_behind_a_delayed_job_and_that_job_still_runs() -> Result<()> {
    static HAS_RUN: AtomicBool = AtomicBool::new(false);
    let shop = Shop::new(1).await?;
    let only_even = tower::layer::layer_fn(|inner: Next<Message<i64>>| {
        tower::service_fn(move |number: Message<i64>| {
            let mut inner = inner.clone();
            async move {
                HAS_RUN.fetch_or(*number == -2, SeqCst);
                match *number % 2 {
                    0 => inner.ready().await?.call(number).await,
                    _ => Ok::<_, HandlerError>(Handled::skipped()),
                }
            }
        })
    });
    let now_ms = qute_env::time::unix_ms();
    shop.send(0..100, now_ms).await?;
    let delayed = NUMBERS
        .record(&-2)?
        .deliver_after(Duration::from_secs(86_400));
    shop.client
        .producer(ProducerConfig::default())?
        .send(delayed)
        .await?;
    shop.send(100..2400, now_ms).await?;
    let start = || {
        Running::start(|stop| {
            shop.queue()
                .layer(only_even)
                .run_in_transaction(shop.db.pool.clone(), with_sqlx, stop)
        })
    };
    let running = start();
    for effects in (100..=1200).step_by(100) {
        let query = format!("SELECT least(count(*), {effects}) FROM effects");
        until(
            &query,
            async || Ok(shop.db.number(&query).await? == effects),
        )
        .await?;
    }
    shop.until_pruned().await?;
    running.stop().await?;

    // A start sweeps the table. One gap more than the newest ones stays, for the delayed job.
    let running = start();
    shop.until_count("qute_handled WHERE kind = 'range'", 1002)
        .await?;
    assert!(!HAS_RUN.load(SeqCst));
    shop.client
        .groups()
        .run_jobs_now(GROUP, JobFilter::job(("t", 0), 100))
        .await?;
    shop.finish(running).await?;
    shop.assert_effects((-2..2400).step_by(2)).await
}
