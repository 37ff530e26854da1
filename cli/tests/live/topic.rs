//! `qute topic`: settings, suggestions, what is said and what is printed.

use std::time::Duration;

use qute_testkit::Cluster;

use crate::{one, run, run_with};

#[tokio::test(flavor = "multi_thread")]
async fn unknown_topic_is_answered_with_the_one_that_may_have_been_meant() {
    let cluster = one().await;
    cluster.create_topic("orders", 1).await.unwrap();
    for args in [
        &["topic", "describe", "ordres"][..],
        &["topic", "delete", "ordres"],
        &["topic", "add-partitions", "ordres", "3"],
        &["topic", "config", "ordres"],
        &["topic", "alter", "ordres", "--unset", "cleanup"],
    ] {
        let said = run(&cluster, args).await.expect(1);
        let said = said.says("topic 'ordres' does not exist; did you mean 'orders'?");
        assert_eq!(said.text(), "", "{args:?}");
    }
    let said = run(&cluster, &["topic", "describe", "flights"])
        .await
        .expect(1);
    said.says("topic 'flights' does not exist")
        .says("`qute topic create flights` makes it");
    let reserved = run(&cluster, &["topic", "describe", "__cluster"]).await;
    let reserved = reserved.expect(1).says("qute topic list");
    assert!(!reserved.err.contains("create"), "{reserved:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_are_altered_shown_and_put_back() {
    let cluster = one().await;
    cluster.create_topic("orders", 1).await.unwrap();
    let setting = async |args: &[&str]| {
        let args = [&["topic", "config", "orders"], args, &["--output", "json"]].concat();
        run(&cluster, &args).await.expect(0).json()[0].clone()
    };
    let before = setting(&["retention_ms"]).await;
    assert_eq!(
        (&before["source"], &before["value"]),
        (&"default".into(), &"604800000".into())
    );
    let altered = run(
        &cluster,
        &["topic", "alter", "orders", "--set", "retention_ms=1h"],
    )
    .await;
    altered.expect(0).says("retention_ms is 3600000 (1h)");
    let set = setting(&["retention_ms"]).await;
    assert_eq!(
        (&set["source"], &set["value"]),
        (&"topic".into(), &"3600000".into())
    );

    let alter =
        async |args: &[&str]| run(&cluster, &[&["topic", "alter", "orders"], args].concat()).await;
    let said = alter(&["--set", "segment_bytes=1MiB", "--unset", "retention_ms"])
        .await
        .expect(0);
    said.says("retention_ms is 604800000 (7days), its default")
        .says("segment_bytes is 1048576");
    let both = alter(&["--set", "cleanup=delete", "--unset", "cleanup"]).await;
    both.expect(2).says("both set and unset");
    let unknown = alter(&["--set", "retention=1h", "--set", "segment_bytes=2MiB"]).await;
    unknown
        .expect(1)
        .says("did you mean")
        .says("nothing was changed");
    assert_eq!(setting(&["segment_bytes"]).await["value"], "1048576");
    let unknown = run(&cluster, &["topic", "config", "orders", "retention"]).await;
    unknown.expect(1).says("did you mean 'retention_ms'?");
    let set = run(
        &cluster,
        &["topic", "config", "orders", "segment_bytes=1MiB"],
    )
    .await;
    set.expect(2)
        .says("`qute topic alter orders --set segment_bytes=1MiB` changes it");
    // The help names what the brokers know.
    let all = ["topic", "config", "orders", "--output", "json"];
    let all = run(&cluster, &all).await.expect(0).json();
    let help = run(&cluster, &["topic", "create", "--help"])
        .await
        .expect(0);
    for setting in all.as_array().unwrap() {
        let name = setting["name"].as_str().unwrap();
        assert!(help.text().contains(name), "{name}: {help:?}");
    }
    cluster.stop().await;
}

async fn describe(cluster: &Cluster, form: &str) -> crate::Output {
    let args = ["topic", "describe", "orders", "--output", form];
    run(cluster, &args).await.expect(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_are_shown_by_names_with_those_that_are_dead() {
    let mut cluster = Cluster::start(3).await.unwrap();
    cluster.create_topic("orders", 1).await.unwrap();
    let json = describe(&cluster, "json").await.json();
    let replicas = json["partitions"][0]["replicas"].as_array().unwrap();
    let table = describe(&cluster, "table").await;
    for replica in replicas {
        assert_eq!(replica["state"], "alive");
        assert!(
            table.text().contains(replica["name"].as_str().unwrap()),
            "{table:?}"
        );
    }
    assert!(
        table.text().lines().all(|line| line.len() <= 80),
        "{table:?}"
    );
    cluster.kill(2).await.unwrap();
    let until_dead =
        async { while !describe(&cluster, "table").await.text().contains(" (dead)") {} };
    let shown = tokio::time::timeout(Duration::from_secs(30), until_dead);
    shown.await.expect("the broker is not shown as dead");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_name_the_context_that_they_were_made_in() {
    let cluster = one().await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("contexts.toml");
    let in_context = async |args: &[&str]| {
        let mut command = crate::qute(&cluster, args);
        command
            .env_remove("QUTE_BOOTSTRAP")
            .env("QUTE_CONTEXTS", &file);
        crate::finish(command.spawn().unwrap()).await
    };
    let brokers = cluster.bootstrap();
    in_context(&["context", "add", "here", &brokers])
        .await
        .expect(0);
    in_context(&["topic", "create", "t"])
        .await
        .expect(0)
        .says("created topic t in context 'here'");
    let deleted = in_context(&["topic", "delete", "t", "--output", "json"])
        .await
        .expect(0);
    assert_eq!(deleted.json(), serde_json::json!({ "deleted": "t" }));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_of_a_key_is_where_its_records_go_also_after_partitions_were_added() {
    let cluster = one().await;
    cluster.create_topic("orders", 2).await.unwrap();
    let added = run(
        &cluster,
        &["topic", "add-partitions", "orders", "3", "--unordered"],
    )
    .await;
    added
        .expect(0)
        .says("25% of the keys move to new partitions")
        .says("moved keys lose their order")
        .says("has 3 partitions now");
    let described = run(
        &cluster,
        &["topic", "describe", "orders", "--output", "json"],
    )
    .await;
    let partitions = described.expect(0).json()["partitions"].clone();
    let first_hashes = [0, 1, 2].map(|at| partitions[at]["first_key_hash"].as_u64());
    assert_eq!(first_hashes, [Some(0), Some(1 << 31), Some(1 << 30)]);
    for (key, partition) in [("k1", 1), ("N14228", 0), ("e", 2)] {
        let args = ["produce", "orders", "-k", key, "--output", "jsonl"];
        let written = run_with(&cluster, &args, b"x\n").await.expect(0).json();
        assert_eq!(written["partition"], partition, "{key}");
        let told = run(&cluster, &["partition-of", key, "--topic", "orders"]).await;
        assert_eq!(told.expect(0).text(), format!("{partition}\n"));
    }
    for (hash, partition) in [("murmur2", 1), ("crc32", 2)] {
        let flag = format!("--kafka-partitioner={hash}");
        let args = ["produce", "orders", "-k", "k3", &flag, "--output=jsonl"];
        let written = run_with(&cluster, &args, b"x\n").await.expect(0).json();
        assert_eq!(written["partition"], partition, "{hash}");
        let told = run(&cluster, &["partition-of", "k3", "-t", "orders", &flag]).await;
        assert_eq!(told.expect(0).text(), format!("{partition}\n"));
    }
    cluster.stop().await;
}
