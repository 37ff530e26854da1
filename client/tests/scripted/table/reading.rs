//! What a program sees of a table.

use std::time::Duration;

use futures::FutureExt as _;
use qute_client::table::Watch;
use qute_client::testing::Cluster;
use qute_client::{
    Client, ClientConfig, ConsumedRecord, ErrorKind, HandlerError, Interceptor, ProducerConfig,
    Received, Record,
};
use tokio::time::sleep;

use super::{PRICES, Rig, SNAPSHOTS, spec, text, within};
use crate::fake::tick;

/// The changes that are ready, as `key:old>new`.
fn taken(watch: &mut Watch) -> String {
    let changes = std::iter::from_fn(|| watch.next().now_or_never().flatten()).map(|change| {
        let change = change.unwrap();
        let [old, new] = [&change.old, &change.new]
            .map(|it| it.as_ref().map_or("", |it| it.value_str().unwrap()));
        format!("{}:{old}>{new}", change.key.escape_ascii())
    });
    Vec::from_iter(changes).join(" ")
}

#[tokio::test(start_paused = true)]
async fn table_and_compactor_work_in_the_cluster_for_unit_tests() {
    let cluster = Cluster::new().compacted_topic(PRICES, 3).topic("plain", 1);
    let client = cluster.client();
    let table = within(client.table(PRICES).open()).await.unwrap();
    assert!(table.is_empty().unwrap());
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for key in ["eu/tea", "us/tea", "eu/milk", "e"] {
        producer
            .send(Record::to(PRICES).key(key).value("1"))
            .await
            .unwrap();
    }
    within(table.caught_up()).await.unwrap();
    assert_eq!(
        table.get("us/tea").unwrap().unwrap().value_str().unwrap(),
        "1"
    );
    assert_eq!(table.get("eu").unwrap(), None);
    let european = table
        .with_prefix("eu/")
        .unwrap()
        .map(|it| it.key.clone().unwrap());
    assert_eq!(Vec::from_iter(european), ["eu/milk", "eu/tea"]);

    cluster.lose_answers(2, true);
    let compactor = client.compactor(PRICES);
    let compacted = within(tokio::spawn(async move { compactor.compact().await })).await;
    assert_eq!(
        compacted
            .unwrap()
            .unwrap()
            .iter()
            .map(|it| it.keys)
            .sum::<u64>(),
        4
    );
    for (topic, kind) in [
        ("plain", ErrorKind::Invalid),
        ("missing", ErrorKind::NotFound),
    ] {
        assert_eq!(client.table(topic).open().await.unwrap_err().kind(), kind);
        assert_eq!(
            client.compactor(topic).compact().await.unwrap_err().kind(),
            kind
        );
    }
    client.close(Duration::from_secs(1)).await.unwrap();
    tick().await;
    assert_eq!(table.len().unwrap_err().kind(), ErrorKind::Closed);
}

#[tokio::test(start_paused = true)]
async fn watcher_gets_the_present_keys_and_then_merged_changes() {
    let rig = Rig::new(1).await;
    rig.write("b=1 a=1").await;
    let table = rig.open().await.unwrap();
    let mut watch = table.watch();
    assert_eq!(taken(&mut watch), "a:>1 b:>1");
    rig.write("b=2 c=1 a b=3 c unknown").await;
    within(table.caught_up()).await.unwrap();
    assert_eq!(taken(&mut watch), "b:1>3 a:1>");
    drop(table);
    let next = tokio::spawn(async move { watch.next().await });
    rig.write("d=1").await;
    assert_eq!(within(next).await.unwrap().unwrap().unwrap().key, "d");
    tick().await;
    assert_eq!(rig.fake.state.lock().fetch.sessions, 0);
}

#[tokio::test(start_paused = true)]
async fn overtaken_table_drops_the_keys_that_were_deleted_meanwhile() {
    let rig = Rig::new(2).await;
    rig.write("a=1 b=1 c=1").await;
    rig.write_to(1, "z=1").await;
    let table = rig.open().await.unwrap();
    rig.delay_fetches(2);
    let mut watch = table.watch();
    taken(&mut watch);
    rig.write("a b=2").await;
    rig.delay_fetches(0);
    rig.compact().await.unwrap();
    assert_eq!(text(&table), "a=1 b=1 c=1 z=1");
    within(table.caught_up()).await.unwrap();
    assert_eq!(text(&table), "b=2 c=1 z=1");
    assert_eq!(taken(&mut watch), "a:1> b:1>2");
}

#[tokio::test(start_paused = true)]
async fn outage_and_revoked_right_fail_reads_until_the_table_has_caught_up() {
    for is_denial in [false, true] {
        let rig = Rig::new(1).await;
        rig.write("a=1").await;
        let strict = rig.open().await.unwrap();
        let lenient = within(rig.client.table(PRICES).allow_stale(true).open())
            .await
            .unwrap();
        let mut watch = strict.watch();
        taken(&mut watch);
        tick().await;
        rig.partition(PRICES, |it| it.leader = (0, 2));
        rig.fake.change(|state| {
            state.cluster_index += 1;
            state.denied.extend(is_denial.then(|| PRICES.to_owned()));
        });
        let error = within(watch.next()).await.unwrap().unwrap_err();
        assert_eq!(error.kind() == ErrorKind::Denied, is_denial, "{error}");
        sleep(Duration::from_secs(20)).await;
        assert!(strict.get("a").is_err() && lenient.error().is_some());
        assert!(within(lenient.caught_up()).await.is_err());
        assert_eq!(text(&lenient), "a=1");

        rig.partition(PRICES, |it| it.leader = (1, 3));
        rig.fake.change(|state| {
            state.cluster_index += 1;
            state.denied.clear();
        });
        sleep(Duration::from_secs(20)).await;
        assert_eq!(text(&strict), "a=1");
        rig.write("a=2").await;
        within(strict.caught_up()).await.unwrap();
        assert_eq!(taken(&mut watch), "a:1>2");
    }
}

#[tokio::test(start_paused = true)]
async fn recreated_topic_stops_its_tables_and_refuses_the_old_snapshots() {
    let rig = Rig::new(1).await;
    rig.compact().await.unwrap();
    let table = within(rig.client.table(PRICES).allow_stale(true).open())
        .await
        .unwrap();
    let mut watch = table.watch();
    rig.client.delete_topic(PRICES).await.unwrap();
    rig.client.create_topic(spec(1)).await.unwrap();
    let error = within(watch.next()).await.unwrap().unwrap_err();
    assert!(
        matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Recreated),
        "{error}"
    );
    assert!(within(watch.next()).await.is_none() && table.get("a").is_err());
    assert_eq!(rig.open().await.unwrap_err().code(), "invalid_snapshot");
    assert_eq!(rig.compact().await.unwrap_err().code(), "invalid_snapshot");
    rig.client.delete_topic(SNAPSHOTS).await.unwrap();
    assert_eq!(rig.text().await, "");
}

#[tokio::test(start_paused = true)]
async fn limit_of_memory_counts_the_live_keys_of_all_partitions() {
    let rig = Rig::new(2).await;
    let builder = rig.client.table(PRICES).bytes_max(700);
    let table = within(builder.clone().open()).await.unwrap();
    rig.write("a=1 a=2 a=3 b=1 b c=1").await;
    within(table.caught_up()).await.unwrap();
    assert_eq!(
        text(&within(builder.clone().open()).await.unwrap()),
        "a=3 c=1"
    );
    rig.write_to(1, "d=1").await;
    assert_eq!(
        within(table.caught_up()).await.unwrap_err().code(),
        "table_too_large"
    );
    assert_eq!(
        within(builder.open()).await.unwrap_err().code(),
        "table_too_large"
    );
    let compactor = rig.client.compactor(PRICES).bytes_max(400);
    assert_eq!(within(compactor.compact()).await.unwrap()[0].keys, 2);
    assert_eq!(rig.fake.records(SNAPSHOTS, 1).len(), 2);
}

#[tokio::test(start_paused = true)]
async fn key_in_several_partitions_is_reported_and_the_same_in_every_table() {
    let rig = Rig::new(2).await;
    let table = rig.open().await.unwrap();
    for (partition, change, expected, conflicts) in [
        (1, "a=1", "a=1", 0),
        (0, "a=2", "a=2", 1),
        (1, "a=3", "a=3", 1),
        (1, "a", "a=2", 0),
        (0, "a", "", 0),
    ] {
        rig.write_to(partition, change).await;
        within(table.caught_up()).await.unwrap();
        let from_log = rig.open().await.unwrap();
        rig.compact().await.unwrap();
        for table in [&table, &from_log, &rig.open().await.unwrap()] {
            assert_eq!(
                (text(table).as_str(), table.conflicting_keys().len()),
                (expected, conflicts)
            );
        }
    }
}

struct Exclaim;

impl Interceptor for Exclaim {
    fn before_send(&self, _: &mut Record) -> Result<(), HandlerError> {
        Err("nothing may be sent".into())
    }

    fn after_receive(&self, record: &mut ConsumedRecord) -> Result<Received, HandlerError> {
        assert_eq!(&*record.topic, PRICES);
        record.value = match record.value_str()? {
            "skip" => return Ok(Received::Skip),
            "bad" => return Err("it is bad".into()),
            value => Some(format!("{value}!").into()),
        };
        Ok(Received::Deliver)
    }
}

#[tokio::test(start_paused = true)]
async fn interceptors_see_each_record_of_a_table_once_and_none_of_a_compactor() {
    let rig = Rig::new(1).await;
    let client = Client::lazy(
        ClientConfig::new(&rig.fake.bootstrap())
            .unwrap()
            .interceptor(Exclaim),
    )
    .unwrap();
    let table = within(client.table(PRICES).open()).await.unwrap();
    rig.write("a=1 b=1 b=skip").await;
    within(client.compactor(PRICES).compact()).await.unwrap();
    within(table.caught_up()).await.unwrap();
    assert_eq!(text(&table), "a=1!");
    assert_eq!(
        text(&within(client.table(PRICES).open()).await.unwrap()),
        "a=1!"
    );
    assert_eq!(rig.text().await, "a=1 b=skip");
    rig.write("a=bad").await;
    assert_eq!(
        within(table.caught_up()).await.unwrap_err().code(),
        "intercepted"
    );
}
