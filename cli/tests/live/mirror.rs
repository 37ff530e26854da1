//! `qute mirror`. `tests/real/transfer.rs` kills one.

use super::*;

async fn export(cluster: &Cluster, topic: &str) -> Vec<serde_json::Value> {
    let output = run(cluster, &["consume", topic, "-e", "--output", "json"]).await;
    let mut records = output.expect(0).json().as_array().unwrap().clone();
    records.sort_by_key(|it| (it["partition"].as_u64(), it["offset"].as_u64()));
    records.iter_mut().for_each(|it| it["topic"] = "".into());
    records
}

async fn write(cluster: &Cluster, topic: &str) {
    let lines = String::from_iter((0..50).map(|key| format!("{key}=v\n")));
    run_with(cluster, &["produce", topic, "-K", "="], lines.as_bytes())
        .await
        .expect(0);
}

async fn until_copied(source: &Cluster, destination: &Cluster, topic: &str) {
    let (wanted, copy) = (export(source, topic).await, format!("dr.{topic}"));
    let has_all = |it: &serde_json::Value| it.as_array().unwrap().len() >= wanted.len();
    until(destination, &["consume", &copy, "-e"], has_all).await;
    assert_eq!(export(destination, &copy).await, wanted);
}

#[tokio::test(flavor = "multi_thread")]
async fn mirror_follows_new_partitions_and_topics_through_an_outage_of_each_side() {
    let (mut source, mut destination) = (one().await, one().await);
    run(
        &source,
        &[
            "topic",
            "create",
            "a",
            "--partitions",
            "3",
            "--config",
            "retention_ms=-1",
        ],
    )
    .await
    .expect(0);
    write(&source, "a").await;
    let words = [
        "mirror",
        "--regex",
        "^[ab]$",
        "--prefix",
        "dr.",
        "--to",
        &destination.bootstrap(),
    ];
    let mirror = qute(&source, &words).spawn().unwrap();
    until_copied(&source, &destination, "a").await;

    destination.kill(0).await.unwrap();
    run(&source, &["topic", "add-partitions", "a", "5"])
        .await
        .expect(0);
    run(&source, &["topic", "create", "b"]).await.expect(0);
    write(&source, "a").await;
    write(&source, "b").await;
    destination.start_again(0).await.unwrap();
    until_copied(&source, &destination, "a").await;
    until_copied(&source, &destination, "b").await;
    source.kill(0).await.unwrap();
    source.restart(0).await.unwrap();
    write(&source, "a").await;
    until_copied(&source, &destination, "a").await;

    let config = run(
        &destination,
        &[
            "topic",
            "config",
            "dr.a",
            "retention_ms",
            "--output",
            "json",
        ],
    )
    .await;
    assert_eq!(config.json()[0]["value"], "-1");
    signal(&mirror, "TERM");
    let ended = finish(mirror).await.expect(0).says("copied 200 records");
    assert!(!ended.err.contains("would choose others"), "{ended:?}");
    run(&source, &[&words[..], &["-e"]].concat())
        .await
        .expect(0)
        .says("copied 0 records");
}

#[tokio::test(flavor = "multi_thread")]
async fn mirror_stops_at_a_record_that_is_refused_and_never_reads_its_own_copies() {
    let cluster = one().await;
    let mirror = [
        "mirror",
        "a",
        "-e",
        "--to",
        &cluster.bootstrap(),
        "--prefix",
        "dr.",
    ];
    run(&cluster, &mirror)
        .await
        .expect(1)
        .says("'a' does not exist");
    run(&cluster, &["topic", "create", "a", "--partitions", "1"])
        .await
        .expect(0);
    run(&cluster, &mirror[..5])
        .await
        .expect(1)
        .says("its own copies");
    run(
        &cluster,
        &[
            "topic",
            "create",
            "dr.a",
            "--partitions",
            "1",
            "--config",
            "record_bytes_max=100",
        ],
    )
    .await
    .expect(0);
    run_with(&cluster, &["produce", "a"], &[b'x'; 200])
        .await
        .expect(0);
    run(&cluster, &mirror)
        .await
        .expect(1)
        .says("a/0 at offset 0 is not copied");
    run(
        &cluster,
        &["topic", "alter", "dr.a", "--unset", "record_bytes_max"],
    )
    .await
    .expect(0);
    run(&cluster, &mirror)
        .await
        .expect(0)
        .says("copied 1 record");
}
