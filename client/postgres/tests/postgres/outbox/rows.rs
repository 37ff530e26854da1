//! What a program inserts, and what readers get.

use std::future::pending;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use futures::future::try_join_all;
use qute_client::{Client, ClientConfig, Record, TraceContextLayer};
use qute_postgres::Error;
use qute_postgres::outbox::{self, Outbox};
use qute_proto::batch::RecordHeader;
use sqlx::PgPool;
use tokio_postgres::NoTls;

use super::{Relay, Shop, insert_numbers, order};
use crate::harness::{Db, until};

#[tokio::test(flavor = "multi_thread")]
async fn s41_row_that_commits_after_later_ones_is_sent_and_a_rolled_back_one_is_not() -> Result<()>
{
    let shop = Shop::open(1).await?;
    let _relay = shop.relay();
    let mut late = shop.db.pool.begin().await?;
    shop.outbox.push(&mut late, order("late")).await?;
    let mut undone = shop.db.pool.begin().await?;
    shop.outbox.push(&mut undone, order("undone")).await?;
    shop.commit([order("early")]).await?;
    shop.until_rows(0).await?;
    undone.rollback().await?;

    // Each idle renewal takes a second, in which the relay tries to raise the floor of its scans.
    for _ in 0..3 {
        let token = "SELECT token FROM qute_outbox_relay";
        let before = shop.db.number(token).await?;
        let is_renewed = async || Ok(shop.db.number(token).await? != before);
        until("the lease is renewed", is_renewed).await?;
    }
    late.commit().await?;
    shop.commit([order("last")]).await?;
    shop.until_rows(0).await?;
    assert_eq!(shop.values("orders").await?, ["early", "late", "last"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn whole_record_survives_with_either_driver() -> Result<()> {
    let shop = Shop::open(3).await?;
    let time = SystemTime::UNIX_EPOCH - Duration::from_millis(1234);
    let mut full = Record::to("orders")
        .key([0, 255, b'\'', b'\\'])
        .partition(2)
        .timestamp(time)
        .header("twice", "")
        .header("twice", [0, 200])
        .header("\0é'", ",-")
        .deliver_after(Duration::from_secs(60));
    full.headers.push(RecordHeader {
        name: String::new(),
        value: None,
    });
    let empty = Record::to("orders").value("").partition(2).timestamp(time);
    let records = [full, empty];

    shop.commit(records.clone()).await?;
    let relay = Relay::start(&shop.client, shop.db.connector());
    shop.until_rows(0).await?;
    relay.stop().await?;

    let (mut connection, driver) = tokio_postgres::connect(&shop.db.url, NoTls).await?;
    tokio::spawn(driver);
    let outbox = Outbox::open(&shop.client, &shop.db.connector()).await?;
    let mut transaction = connection.transaction().await?;
    for record in records.clone() {
        outbox.push(&mut transaction, record).await?;
    }
    transaction.commit().await?;
    let _relay = shop.relay();
    shop.until_rows(0).await?;

    let read = shop.read("orders").await?;
    let read = read
        .iter()
        .map(|it| it.copy_to("orders").partition(it.partition));
    assert_eq!(Vec::from_iter(read), [records.clone(), records].concat());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn push_runs_the_interceptors_and_refuses_what_no_topic_takes() -> Result<()> {
    let shop = Shop::open(1).await?;
    let config = ClientConfig::new(&shop.cluster.bootstrap())?;
    let traced = Client::lazy(config.interceptor(TraceContextLayer::new()))?;
    let outbox = Outbox::open(&traced, &shop.db.pool).await?;
    let mut transaction = shop.db.pool.begin().await?;
    for (record, code) in [
        (Record::to("no\0name"), "invalid_topic_name"),
        (order("").value(vec![0; 2 << 20]), "record_too_large"),
    ] {
        let refused = outbox.push(&mut transaction, record).await;
        assert!(matches!(refused, Err(Error::Qute(it)) if it.code() == code));
    }
    outbox.push(&mut transaction, order("traced")).await?;
    transaction.commit().await?;
    shop.commit([order("plain")]).await?;

    let _relay = Relay::start(&traced, shop.db.pool.clone());
    shop.until_rows(0).await?;
    let read = shop.read("orders").await?;
    let has_context = read.iter().map(|it| it.trace_context().is_some());
    assert_eq!(Vec::from_iter(has_context), [true, false]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn backlog_of_many_and_of_large_rows_is_sent_in_order() -> Result<()> {
    let shop = Shop::open(4).await?;
    shop.cluster.create_topic("scans", 1).await?;
    shop.commit_numbers(0..9000).await?;
    let scan = |number| Record::to("scans").key([number]).value(vec![7; 900_000]);
    shop.commit((0..6).map(scan)).await?;
    let _relays = [
        shop.relay(),
        Relay::start(&shop.client, shop.db.connector()),
    ];
    shop.expect_numbers(0..9000).await?;
    let scans = shop.read("scans").await?;
    let keys = scans.iter().flat_map(|it| it.key.clone().unwrap());
    assert_eq!(Vec::from_iter(keys), [0, 1, 2, 3, 4, 5]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_are_sent_under_unusual_settings_and_after_a_reset_of_the_ids() -> Result<()> {
    let db = Db::new().await?;
    let name = db.url.rsplit('/').next().unwrap();
    for setting in [
        "default_transaction_isolation = serializable",
        "synchronous_commit = off",
        "standard_conforming_strings = off",
        "bytea_output = escape",
    ] {
        db.run(&format!("ALTER DATABASE {name} SET {setting}"))
            .await?;
    }
    let shop = Shop::with(db, 2).await?;
    shop.db
        .run(
            "CREATE FUNCTION durable() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                ASSERT current_setting('synchronous_commit') = 'on'; RETURN NEW; END $$;
            CREATE TRIGGER durable BEFORE INSERT ON qute_outbox_lanes FOR EACH ROW EXECUTE FUNCTION durable()",
        )
        .await?;
    let relays = [(); 2].map(|()| Relay::start(&shop.client, shop.db.connector()));
    shop.commit_numbers(0..100).await?;
    shop.until_rows(0).await?;
    let reset = "ALTER TABLE qute_outbox ALTER id RESTART";
    shop.db
        .run(&format!("{reset}; {}", insert_numbers(100..150)))
        .await?;
    shop.expect_numbers(0..150).await?;
    assert!(relays.iter().all(|it| !it.log().contains("WARN")));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_table_or_right_and_another_layout_are_named_at_the_start() -> Result<()> {
    let db = Db::new().await?;
    let client = Client::lazy(ClientConfig::new("127.0.0.1:1")?)?;
    let relay = async |pool: &PgPool| {
        let ended = outbox::relay(&client, pool.clone(), pending()).await;
        ended.unwrap_err().to_string()
    };
    let open = async |pool| Outbox::open(&client, pool).await.unwrap_err().to_string();
    for error in [relay(&db.pool).await, open(&db.pool).await] {
        assert!(error.contains("finds no table qute_outbox "), "{error}");
        assert!(error.contains("--print-schema"), "{error}");
    }

    try_join_all((0..4).map(|_| qute_postgres::create_tables(&db.pool))).await?;
    db.run(outbox::SCHEMA).await?;
    assert_eq!(
        db.number("SELECT count(*) FROM qute_outbox_relay").await?,
        1
    );
    let role = db.url.rsplit('/').next().unwrap();
    db.run(&format!(
        "CREATE ROLE {role} LOGIN; GRANT SELECT ON qute_outbox TO {role}"
    ))
    .await?;
    let limited = PgPool::connect(&db.url.replace("postgres@", &format!("{role}@"))).await?;
    qute_postgres::create_tables(&limited).await?;
    let error = open(&limited).await;
    assert!(error.contains("GRANT INSERT ON qute_outbox TO"), "{error}");
    let error = relay(&limited).await;
    assert!(
        error.contains("GRANT UPDATE, DELETE ON qute_outbox TO"),
        "{error}"
    );

    let error = relay(&PgPool::connect_lazy(&format!("{}_not", db.url))?).await;
    assert!(error.contains("does not exist"), "{error}");
    db.run("UPDATE qute_outbox_relay SET layout = 2").await?;
    let error = relay(&db.pool).await;
    assert!(error.contains("has layout 2"), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn start_names_a_closed_schema_all_grants_and_a_refused_connection() -> Result<()> {
    let db = Db::new().await?;
    let client = Client::lazy(ClientConfig::new("127.0.0.1:1")?)?;
    qute_postgres::create_tables(&db.pool).await?;
    let name = db.url.rsplit('/').next().unwrap();
    db.run(&format!(
        r#"CREATE ROLE "J ""q"" o'{name}" LOGIN; REVOKE ALL ON SCHEMA public FROM PUBLIC"#
    ))
    .await?;
    let options = (*db.pool.connect_options()).clone();
    let role = options.clone().username(&format!(r#"J "q" o'{name}"#));
    let limited = PgPool::connect_with(role).await?;
    let refusal = async || {
        let ended = outbox::relay(&client, limited.clone(), pending()).await;
        let error = ended.unwrap_err().to_string();
        error[error.find("GRANT").unwrap()..].to_owned()
    };
    let usage = refusal().await;
    assert!(usage.starts_with("GRANT USAGE ON SCHEMA public"), "{usage}");
    db.run(usage.split(';').next().unwrap()).await?;
    let grants = refusal().await;
    assert_eq!(grants.matches("GRANT").count(), 4, "{grants}");
    db.run(&grants).await?;
    let soon = tokio::time::sleep(Duration::from_secs(1));
    outbox::relay(&client, limited.clone(), soon).await?;

    let closed = sqlx::postgres::PgPoolOptions::new()
        .acquire_timeout(Duration::from_millis(100))
        .connect_lazy_with(options.port(1));
    let error = Outbox::open(&client, &closed).await.unwrap_err();
    let error = error.to_string();
    assert!(error.contains("no connection to 127.0.0.1:1"), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_needs_only_the_rights_that_it_names_and_no_data_in_its_tables() -> Result<()> {
    let shop = Shop::open(1).await?;
    let role = shop.db.url.rsplit('/').next().unwrap();
    shop.db.run(&format!("CREATE ROLE {role} LOGIN")).await?;
    let url = shop.db.url.replace("postgres@", &format!("{role}@"));
    let limited = PgPool::connect(&url).await?;
    let soon = || tokio::time::sleep(Duration::from_secs(1));
    while let Err(error) = outbox::relay(&shop.client, limited.clone(), soon()).await {
        let error = error.to_string();
        shop.db.run(&error[error.find("GRANT").unwrap()..]).await?;
    }
    shop.commit([order("kept"), Record::to("missing")]).await?;
    // As in a dump that has the data of no table but this one.
    let forget = "TRUNCATE qute_outbox_relay, qute_outbox_lanes; UPDATE qute_outbox SET lane = 7";
    shop.db.run(forget).await?;
    let _relay = Relay::start(&shop.client, limited);
    shop.until_rows(0).await?;
    assert_eq!(shop.values("orders").await?, ["kept"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn example_sends_the_committed_orders() -> Result<()> {
    let shop = Shop::open(3).await?;
    super::example::shop(&shop.client, &shop.db.pool).await?;
    let committed = sqlx::query_scalar("SELECT id::text FROM outbox_example ORDER BY 1");
    let committed: Vec<String> = committed.fetch_all(&shop.db.pool).await?;
    let mut sent = shop.values("orders").await?;
    sent.sort();
    assert_eq!((sent.len(), sent), (360, committed));
    Ok(())
}
