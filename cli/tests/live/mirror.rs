//! `qute mirror`. `tests/real/transfer.rs` kills one.

use super::failover::{feed, numbers};
use super::work::{line, ok};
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

#[tokio::test(flavor = "multi_thread")]
async fn mirror_says_what_a_copy_lacks_and_skips_records_only_in_its_first_run() {
    let cluster = one().await;
    let run = async |line: &str| run(&cluster, &Vec::from_iter(line.split(' '))).await;
    let mirror = format!("mirror --regex ^[ab]$ -e --to {}", cluster.bootstrap());
    let (whole, from_end) = (
        format!("{mirror} --prefix dr."),
        format!("{mirror} --prefix new. -o end"),
    );
    run("topic create a --partitions 1").await.expect(0);
    write(&cluster, "a").await;
    run(&whole).await.expect(0).says("copied 50 records");
    run(&from_end).await.expect(0).says("copied 0 records");

    run("topic create b --partitions 1").await.expect(0);
    write(&cluster, "b").await;
    run(&from_end).await.expect(0).says("copied 50 records");

    write(&cluster, "a").await;
    run("topic trim a --before 60").await.expect(0);
    run(&whole).await.expect(1).says("had deleted 10 records");
    run("topic delete dr.a").await.expect(0);
    run(&whole).await.expect(1).says("a new prefix");
    run("topic create dr.a --partitions 1").await.expect(0);
    run(&whole).await.expect(1).says("dr.a lacks records");

    let going_on = whole.replace(" -e", " --allow-gaps");
    run(&format!("{going_on} -e")).await.expect(0);
}

#[tokio::test(flavor = "multi_thread")]
async fn running_mirror_stops_when_its_copy_is_deleted() {
    let cluster = one().await;
    let create = async |name| {
        run(&cluster, &["topic", "create", name, "--partitions", "1"])
            .await
            .expect(0)
    };
    create("a").await;
    write(&cluster, "a").await;
    let words = [
        "mirror",
        "a",
        "-g",
        "g",
        "--prefix",
        "dr.",
        "--to",
        &cluster.bootstrap(),
    ];
    let mirror = qute(&cluster, &words).spawn().unwrap();
    until(&cluster, &["group", "lag", "g"], |it| {
        it[0]["committed"] == 50
    })
    .await;
    run(&cluster, &["topic", "delete", "dr.a"]).await.expect(0);
    finish(mirror)
        .await
        .expect(1)
        .says("qute group reset g --topic a");
}

#[tokio::test(flavor = "multi_thread")]
async fn second_mirror_of_the_same_topics_waits_until_the_first_one_ends() {
    let (source, destination) = (one().await, one().await);
    run(&source, &["topic", "create", "a"]).await.expect(0);
    write(&source, "a").await;
    let words = [
        "mirror",
        "a",
        "--prefix",
        "dr.",
        "--to",
        &destination.bootstrap(),
    ];
    let first = qute(&source, &words).spawn().unwrap();
    until_copied(&source, &destination, "a").await;
    let bounded = [&words[..], &["-e", "--timeout", "2s"]].concat();
    run(&source, &bounded)
        .await
        .expect(3)
        .says("copied 0 records");
    let second = qute(&source, &words).spawn().unwrap();
    signal(&first, "TERM");
    finish(first).await.expect(0);
    write(&source, "a").await;
    until_copied(&source, &destination, "a").await;
    signal(&second, "TERM");
    finish(second).await.expect(0).says("copied 50 records");
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_does_not_wait_for_the_groups_of_its_original() {
    let (source, destination) = (one().await, one().await);
    work::ok(
        &source,
        "topic create a --partitions 1 --config retention_groups=q --config batch_bytes=4KiB",
    )
    .await;
    write(&source, "a").await;
    work::ok(
        &source,
        &format!("mirror a -e --to {}", destination.bootstrap()),
    )
    .await;
    let copy = destination
        .client()
        .await
        .unwrap()
        .describe_topic("a")
        .await
        .unwrap();
    assert!(
        copy.config
            .get("retention_groups")
            .is_none_or(String::is_empty)
    );
    assert_eq!(copy.config["batch_bytes"], "4096");
}

#[tokio::test(flavor = "multi_thread")]
async fn mirror_that_stops_at_a_record_has_copied_the_earlier_ones_once() {
    let cluster = one().await;
    cluster.create_topic("a", 1).await.unwrap();
    ok(
        &cluster,
        "topic create dr.a --partitions 1 --config record_bytes_max=100",
    )
    .await;
    feed(
        &cluster,
        "produce a",
        &format!("{}{:200}\nlast", numbers(0..50), "large"),
    )
    .await
    .expect(0);
    for _ in 0..2 {
        let mirror = format!("mirror a --prefix dr. --to {}", cluster.bootstrap());
        line(&cluster, &mirror)
            .await
            .expect(1)
            .says("offset 50 is not copied");
        assert_eq!(ok(&cluster, "consume dr.a -e").await.text(), numbers(0..50));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_goes_on_to_a_third_cluster_but_not_back() {
    let (a, b, c) = tokio::join!(one(), one(), one());
    let mirror = async |from: &Cluster, to: &Cluster, words: &str| {
        line(from, &format!("mirror -e --to {} {words}", to.bootstrap())).await
    };
    a.create_topic("t", 1).await.unwrap();
    b.create_topic("own", 1).await.unwrap();
    write(&a, "t").await;
    mirror(&a, &b, "--regex t$").await.expect(0);
    mirror(&b, &c, "t")
        .await
        .expect(0)
        .says("copied 50 records");
    mirror(&c, &a, "t").await.expect(1).says("would go round");
    mirror(&c, &a, "--regex .")
        .await
        .expect(0)
        .says("copied 0 records");
    mirror(&b, &a, "--regex . --prefix b.")
        .await
        .expect(0)
        .says("t is not copied");
    let names = a
        .client()
        .await
        .unwrap()
        .list_topics()
        .await
        .unwrap()
        .into_iter()
        .map(|it| it.name);
    assert_eq!(
        Vec::from_iter(names.filter(|it| !it.starts_with("qute-mirror."))),
        ["b.own", "t"]
    );

    mirror(&b, &a, "t --copy-back")
        .await
        .expect(0)
        .says("copied 50 records");
    mirror(&a, &b, "t").await.expect(1).says("would go round");
}

#[tokio::test(flavor = "multi_thread")]
async fn direction_changes_without_a_flag_once_the_earlier_mirror_has_ended() {
    let (a, b) = tokio::join!(one(), one());
    let back =
        async |words: &str| line(&b, &format!("mirror -e --to {} {words}", a.bootstrap())).await;
    a.create_topic("t", 1).await.unwrap();
    write(&a, "t").await;
    let forward = qute(&a, &["mirror", "t", "-g", "g", "--to", &b.bootstrap()])
        .spawn()
        .unwrap();
    until(&a, &["group", "lag", "g"], |it| it[0]["committed"] == 50).await;
    back("t -o end").await.expect(1).says("a running mirror");
    back("--regex . --prefix b.")
        .await
        .expect(0)
        .says("copied 50 records");
    signal(&forward, "TERM");
    finish(forward).await.expect(0);

    back("t -o end").await.expect(0).says("copied 0 records");
    write(&b, "t").await;
    back("t -o end").await.expect(0).says("copied 50 records");
    ok(&a, "topic delete t").await;
    back("--regex . -g refill")
        .await
        .expect(0)
        .says("copied 100 records");
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_topic_that_has_grown_twice_gets_its_barriers_or_a_warning() {
    let cluster = one().await;
    let client = cluster.client().await.unwrap();
    cluster.create_topic("a", 1).await.unwrap();
    for partitions in [2, 4] {
        write(&cluster, "a").await;
        client.grow_topic("a", partitions).await.unwrap();
    }
    // Only an added partition gets more, so that both topics have the same barriers.
    feed(&cluster, "produce a -p 3", "last").await.expect(0);
    let mirror = format!("mirror a -e --to {} --prefix", cluster.bootstrap());
    let said = ok(&cluster, &format!("{mirror} dr."))
        .await
        .says("copied 101 records");
    assert!(!said.err.contains("warning"), "{said:?}");
    let sources = async |name| {
        Vec::from_iter(
            client
                .describe_topic(name)
                .await
                .unwrap()
                .key_ranges
                .sources(),
        )
    };
    let (original, copy) = (sources("a").await, sources("dr.a").await);
    assert!(
        matches!(copy[0].1.barrier, qute_client::Barrier::At(50..)),
        "{copy:?}"
    );
    assert_eq!(original[1..], copy[1..]);

    cluster.create_topic("early.a", 4).await.unwrap();
    ok(&cluster, &format!("{mirror} early."))
        .await
        .says("out of order");
}

#[tokio::test(flavor = "multi_thread")]
async fn compacted_topic_is_copied_whole_or_refused() {
    let cluster = one().await;
    ok(
        &cluster,
        "topic create a --partitions 1 --config cleanup=compact",
    )
    .await;
    cluster.create_topic("a.snapshot", 1).await.unwrap();
    write(&cluster, "a").await;
    ok(
        &cluster,
        "group reset qute-compact --topic a --to end --execute",
    )
    .await;
    let mirror = async |words: &str| {
        line(
            &cluster,
            &format!(
                "mirror --regex ^a -e --to {} --prefix {words}",
                cluster.bootstrap()
            ),
        )
        .await
    };
    mirror("dr.")
        .await
        .expect(0)
        .says("a.snapshot is not copied");
    line(&cluster, "failover qute-compact").await.expect(1);
    mirror("new. -o end")
        .await
        .expect(1)
        .says("would lack keys");
    write(&cluster, "a").await;
    ok(&cluster, "topic trim a --before 60").await;
    for prefix in ["dr.", "dr.", "new."] {
        mirror(prefix).await.expect(1).says("would lack keys");
    }
    mirror("new. --allow-gaps")
        .await
        .expect(0)
        .says("copied 40 records");
    mirror("new.").await.expect(0);
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_freed_table_begins_with_its_snapshot_and_has_its_consent() {
    let cluster = one().await;
    let mirror = format!(
        "mirror --regex ^a -e --prefix dr. --to {}",
        cluster.bootstrap()
    );
    ok(&cluster, &mirror)
        .await
        .says("no topic that can be copied matches ^a");
    ok(
        &cluster,
        "topic create a --partitions 1 --config cleanup=compact --config auto_compact=false",
    )
    .await;
    write(&cluster, "a").await;
    let client = cluster.client().await.unwrap();
    client.compactor("a").force(true).compact().await.unwrap();
    client.trim("a", 0, 50).await.unwrap();
    feed(&cluster, "produce a -K =", "7=new").await.expect(0);
    ok(&cluster, "group reset g --topic a --to 50 --execute").await;

    ok(&cluster, &mirror).await.says("copied 51 records");
    assert_eq!(export(&cluster, "dr.a").await[50]["value"], "new");
    assert_eq!(
        client.describe_topic("dr.a").await.unwrap().config["auto_compact"],
        "false"
    );
    assert_eq!(
        ok(&cluster, "failover --output json").await.json()[0]["to"],
        50
    );
    ok(&cluster, &mirror).await.says("copied 0 records");

    client.delete_topic("a").await.unwrap();
    ok(&cluster, &mirror).await.says("a.snapshot is not copied");
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_follows_settings_across_runs_and_keeps_those_of_an_operator() {
    let cluster = one().await;
    let client = cluster.client().await.unwrap();
    let mirror = format!("mirror a -e --to {} --prefix", cluster.bootstrap());
    cluster.create_topic("a", 1).await.unwrap();
    write(&cluster, "a").await;
    ok(&cluster, &format!("{mirror} other. -g own")).await;
    ok(
        &cluster,
        "topic alter a --set retention_groups=own,qute-mirror-x",
    )
    .await;
    let said = ok(&cluster, &format!("{mirror} dr.")).await;
    assert!(!said.err.contains("does not wait"), "{said:?}");
    line(&cluster, "failover own").await.expect(1);

    ok(&cluster, "topic alter dr.a --set segment_ms=3600000").await;
    ok(
        &cluster,
        "topic alter a --set retention_ms=-1 --set segment_ms=7200000",
    )
    .await;
    ok(&cluster, &format!("{mirror} dr."))
        .await
        .says("keeps segment_ms=3600000");
    assert_eq!(
        client.describe_topic("dr.a").await.unwrap().config["retention_ms"],
        "-1"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn mirror_that_cannot_use_its_state_warns_and_copies() {
    let cluster = one().await;
    cluster.create_topic("a", 1).await.unwrap();
    let mirror = format!("mirror a -e --prefix dr. --to {}", cluster.bootstrap());
    ok(&cluster, &mirror).await;
    let topics = cluster.client().await.unwrap().list_topics().await.unwrap();
    feed(
        &cluster,
        &format!("produce {} -p 1", topics[2].name),
        "other",
    )
    .await
    .expect(0);
    write(&cluster, "a").await;
    ok(&cluster, &mirror)
        .await
        .says("saves nothing")
        .says("copied 50 records");
    line(&cluster, "failover")
        .await
        .expect(1)
        .says("not from a mirror");
}
