//! Relays that stop, die or freeze, and databases that restart or go back in time.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Result;
use qute_postgres::Connector;
use qute_testkit::{Call, Fault};
use sqlx::{Connection as _, PgConnection, PgPool};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::{Relay, Shop, insert_numbers, order};
use crate::harness::{Db, Server, until};

const TABLES: [&str; 3] = ["qute_outbox", "qute_outbox_lanes", "qute_outbox_relay"];

#[tokio::test(flavor = "multi_thread")]
async fn s41_successor_of_a_dead_relay_repeats_no_stored_batch() -> Result<()> {
    let shop = Shop::open(2).await?;
    let unanswered = shop.inject(Fault::drop_reply(Call::AppendIf));
    shop.commit_numbers(0..100).await?;
    let first = shop.relay();
    until("a batch is stored", async || Ok(unanswered.hits() > 0)).await?;
    let second = Relay::start(&shop.client, shop.db.connector());
    second.until_logged("stands by").await?;
    drop(first);
    unanswered.stop();
    shop.commit_numbers(100..200).await?;
    shop.expect_numbers(0..200).await?;
    assert!(!second.log().contains("twice"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_and_close_end_the_lease() -> Result<()> {
    let shop = Shop::open(1).await?;
    let is_free = "SELECT count(*) FROM qute_outbox_relay WHERE lease_until = '-infinity'";
    let relay = shop.relay();
    relay.until_logged("is active").await?;
    relay.stop().await?;
    assert_eq!(shop.db.number(is_free).await?, 1);

    let mut relay = shop.relay();
    relay.until_logged("is active").await?;
    shop.client.close(Duration::from_secs(10)).await?;
    (&mut relay.task).await??;
    assert_eq!(shop.db.number(is_free).await?, 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn s41_relays_that_take_the_lease_from_each_other_store_each_row_once() -> Result<()> {
    let shop = Shop::open(3).await?;
    let relays = [
        shop.relay(),
        shop.relay(),
        Relay::start(&shop.client, shop.db.connector()),
    ];
    // Each one believes that it has the lease until its next write.
    let no_lease = "CREATE FUNCTION expire() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            NEW.lease_until = '-infinity'; RETURN NEW; END $$;
        CREATE TRIGGER expire BEFORE UPDATE ON qute_outbox_relay FOR EACH ROW EXECUTE FUNCTION expire()";
    shop.db.run(no_lease).await?;
    let _slow = shop.inject(Fault::delay(Call::AppendIf, Duration::from_millis(30)));
    let mut end = 0;
    until("the lease has moved often", async || {
        shop.commit_numbers(end..end + 10).await?;
        end += 10;
        let takeovers = relays
            .iter()
            .map(|it| it.log().matches("is active").count());
        Ok(takeovers.sum::<usize>() > 20)
    })
    .await?;
    shop.db
        .run("DROP TRIGGER expire ON qute_outbox_relay")
        .await?;
    shop.expect_numbers(0..end).await?;
    assert!(relays.iter().all(|it| !it.log().contains("twice")));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn s41_restored_database_skips_no_new_row_and_warns() -> Result<()> {
    let shop = Shop::open(1).await?;
    let relay = shop.relay();
    shop.commit([order("before")]).await?;
    shop.until_rows(0).await?;
    relay.stop().await?;
    shop.commit([order("in flight")]).await?;
    for table in TABLES {
        let backup = format!("CREATE TABLE backup_{table} AS TABLE {table}");
        shop.db.run(&backup).await?;
    }
    let relay = shop.relay();
    shop.until_rows(0).await?;
    shop.commit([order("forgotten")]).await?;
    shop.until_rows(0).await?;

    // The relay keeps running and connected, as it does behind a pooler.
    let restore = TABLES.map(|it| {
        format!("DELETE FROM {it}; INSERT INTO {it} OVERRIDING SYSTEM VALUE TABLE backup_{it};")
    });
    let reset = "SELECT setval(pg_get_serial_sequence('qute_outbox', 'id'), 2)";
    let lock = "LOCK qute_outbox_relay;";
    shop.db
        .run(&format!("{lock} {} {reset}", restore.concat()))
        .await?;
    shop.commit([order("new")]).await?;
    shop.until_rows(0).await?;
    let expected = ["before", "in flight", "forgotten", "in flight", "new"];
    assert_eq!(shop.values("orders").await?, expected);
    relay.until_logged("may be stored twice").await
}

#[tokio::test(flavor = "multi_thread")]
async fn s41_copy_of_the_database_and_its_original_lose_nothing() -> Result<()> {
    let shop = Shop::open(1).await?;
    let copy = Db::new().await?;
    let id = shop
        .db
        .number("SELECT outbox_id FROM qute_outbox_relay")
        .await?;
    copy.run(qute_postgres::outbox::SCHEMA).await?;
    copy.run(&format!("UPDATE qute_outbox_relay SET outbox_id = {id}"))
        .await?;
    let _relays = [shop.relay(), Relay::start(&shop.client, copy.pool.clone())];
    for (db, from) in [&shop.db, &copy].into_iter().cycle().zip([0, 10, 20, 30]) {
        db.run(&insert_numbers(from..from + 10)).await?;
        let rows = "SELECT count(*) FROM qute_outbox";
        until("it is empty", async || Ok(db.number(rows).await? == 0)).await?;
    }
    shop.expect_numbers(0..40).await
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_that_has_lost_its_mark_gets_the_waiting_rows() -> Result<()> {
    let shop = Shop::open(1).await?;
    let relay = shop.relay();
    shop.commit_numbers(0..10).await?;
    shop.until_rows(0).await?;
    relay.stop().await?;
    shop.db
        .run("UPDATE qute_outbox_lanes SET mark = mark + 1000")
        .await?;
    shop.commit_numbers(10..20).await?;
    let relay = shop.relay();
    shop.expect_numbers(0..20).await?;
    relay.until_logged("restore of Qute").await
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_of_postgres_only_delays_and_is_reported() -> Result<()> {
    let mut server = Server::start().await?;
    let shop = Shop::with(server.database().await?, 2).await?;
    let _relay = Relay::start(&shop.client, shop.db.connector());
    shop.commit_numbers(0..10).await?;
    shop.until_rows(0).await?;
    let unanswered = shop.inject(Fault::drop_reply(Call::AppendIf));
    shop.commit_numbers(10..100).await?;
    until("a batch is stored", async || Ok(unanswered.hits() > 0)).await?;
    server.kill();
    unanswered.stop();
    shop.until_task("the task fails", |task| task.is_failing)
        .await?;
    server.restart().await?;
    shop.commit_numbers(100..200).await?;
    shop.expect_numbers(0..200).await?;
    shop.until_task("the task is well", |task| !task.is_failing)
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_connection_is_replaced() -> Result<()> {
    let shop = Shop::open(1).await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let server = address(&shop.db).to_owned();
    let url = shop
        .db
        .url
        .replace(&server, &listener.local_addr()?.to_string());
    let silence = watch::Sender::new(());
    let silenced = silence.clone();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut far = TcpStream::connect(&server).await.unwrap();
            let mut silenced = silenced.subscribe();
            tokio::spawn(async move {
                tokio::select! {
                    _ = copy_bidirectional(&mut near, &mut far) => {}
                    _ = silenced.changed() => std::future::pending().await,
                }
            });
        }
    });
    let relay = Relay::start(&shop.client, PgPool::connect_lazy(&url)?);
    shop.commit_numbers(0..10).await?;
    shop.until_rows(0).await?;
    silence.send_replace(());
    relay.until_logged("no answer").await?;
    shop.commit_numbers(10..20).await?;
    shop.expect_numbers(0..20).await
}

fn address(db: &Db) -> &str {
    db.url.split(['@', '/']).nth(3).unwrap()
}

struct Pooler(Child);

impl Drop for Pooler {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relays_work_through_pgbouncer_in_transaction_mode() -> Result<()> {
    let shop = Shop::open(2).await?;
    let (folder, port) = (tempfile::tempdir()?, qute_testkit::ports::Port::take()?);
    let (_, server_port) = address(&shop.db).split_once(':').unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/postgres/pooler");
    let mut command = Command::new(script);
    command
        .arg(folder.path())
        .args([&port.number().to_string(), server_port]);
    let _pooler = Pooler(command.stdin(Stdio::null()).spawn()?);
    let url = shop.db.url.replace(address(&shop.db), &port.address());
    until("PgBouncer has started", async || {
        Ok(PgConnection::connect(&url).await.is_ok())
    })
    .await?;

    let connector = Connector::new(url.parse()?, tokio_postgres::NoTls);
    let first = Relay::start(&shop.client, PgPool::connect_lazy(&url)?);
    first.until_logged("is active").await?;
    let second = Relay::start(&shop.client, connector);
    second.until_logged("stands by").await?;
    shop.commit_numbers(0..100).await?;
    shop.until_rows(0).await?;
    assert!(!first.log().contains("WARN"));
    first.stop().await?;
    shop.commit_numbers(100..200).await?;
    shop.expect_numbers(0..200).await?;
    assert!(!second.log().contains("WARN"));
    Ok(())
}
