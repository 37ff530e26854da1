//! `qute group`.

use std::io::Write as _;
use std::time::Duration;

use qute_client::raw;
use qute_testkit::Cluster;

use crate::{one, qute, run, run_with, signal, until};

/// A group that has read ten records of one partition, five of which came later.
async fn with_group() -> Cluster {
    let cluster = one().await;
    cluster.create_topic("orders", 1).await.unwrap();
    let lines = |count: usize| b"x\n".repeat(count);
    run_with(&cluster, &["produce", "orders"], &lines(10))
        .await
        .expect(0);
    let read = run(&cluster, &["consume", "orders", "-g", "billing", "-e"]).await;
    assert_eq!(read.expect(0).text().lines().count(), 10);
    run_with(&cluster, &["produce", "orders"], &lines(5))
        .await
        .expect(0);
    cluster
}

async fn committed(cluster: &Cluster) -> serde_json::Value {
    let lag = run(cluster, &["group", "lag", "billing", "--output", "json"]).await;
    lag.expect(0).json()[0]["committed"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn group_is_listed_and_described_with_its_lag() {
    let cluster = with_group().await;
    let list = run(&cluster, &["group", "list", "--output", "json"]).await;
    let list = list.expect(0).json();
    assert_eq!(list[0]["name"], "billing");
    assert_eq!(list[0]["state"], "empty");
    assert_eq!(list[0]["offsets"], 1);
    let group = run(
        &cluster,
        &["group", "describe", "billing", "--output", "json"],
    )
    .await;
    let group = group.expect(0).json();
    assert_eq!(group["members"], serde_json::json!([]));
    let partition = &group["partitions"][0];
    assert_eq!(partition["topic"], "orders");
    assert_eq!(partition["committed"], 10);
    assert_eq!(partition["high_watermark"], 15);
    assert_eq!(partition["lag"], 5);
    assert!(group["coordinator_address"].is_string());
    let text = run(&cluster, &["group", "describe", "billing"])
        .await
        .expect(0);
    assert!(
        text.text().starts_with("group        billing\n"),
        "{text:?}"
    );
    assert!(text.text().contains("COMMITTED"), "{text:?}");
    let raw = run(&cluster, &["group", "lag", "billing", "--output", "raw"]).await;
    assert_eq!(raw.expect(0).text(), "orders\t0\t10\t15\t5\t-\n");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn group_is_seen_by_top_with_its_lag() {
    let cluster = with_group().await;
    let picture = run(
        &cluster,
        &["top", "--interval", "100ms", "--output", "json"],
    )
    .await;
    let picture = picture.expect(0).json();
    assert_eq!(picture["groups"][0]["name"], "billing");
    assert_eq!(picture["groups"][0]["lag"], 5);
    assert_eq!(picture["topics"].as_array().unwrap().len(), 1, "{picture}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lag_counts_partitions_in_which_nothing_is_committed() {
    let cluster = with_group().await;
    let args = ["topic", "add-partitions", "orders", "3"];
    run(&cluster, &args).await.expect(0);
    for partition in ["1", "2"] {
        let args = ["produce", "orders", "-p", partition];
        run_with(&cluster, &args, b"x\ny\n").await.expect(0);
    }
    let lag = run(&cluster, &["group", "lag", "billing", "--output", "raw"]).await;
    let rows = "orders\t0\t10\t15\t5\t-\norders\t1\t-\t2\t2\t-\norders\t2\t-\t2\t2\t-\n";
    assert_eq!(lag.expect(0).text(), rows);
    let args = ["top", "--interval", "100ms", "--output", "json"];
    let picture = run(&cluster, &args).await.expect(0).json();
    assert_eq!(picture["groups"][0]["lag"], 9);
    // What it says is what is read then.
    let read = run(&cluster, &["consume", "orders", "-g", "billing", "-e"]).await;
    assert_eq!(read.expect(0).text().lines().count(), 9);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reset_without_execute_changes_nothing_and_shows_what_it_would() {
    let cluster = with_group().await;
    let args = [
        "group", "reset", "billing", "--to", "start", "--output", "json",
    ];
    let plan = run(&cluster, &args).await.expect(0);
    let moves = plan.json()["moves"].clone();
    plan.says("nothing was changed: --execute does it");
    assert_eq!(
        (&moves[0]["from"], &moves[0]["to"]),
        (&10.into(), &0.into())
    );
    assert_eq!(committed(&cluster).await, 10);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reset_with_execute_sets_each_kind_of_target() {
    let cluster = with_group().await;
    for (to, expected) in [
        ("start", 0),
        ("+3", 3),
        ("end", 15),
        ("-4", 11),
        ("7", 7),
        ("99", 15),
        ("-99", 0),
        ("@0", 0),
        ("@99999999999999", 15),
    ] {
        let args = ["group", "reset", "billing", "--to", to, "--execute"];
        let output = run(&cluster, &args).await.expect(0);
        output.says("reset 1 partition of group billing");
        assert_eq!(committed(&cluster).await, expected, "{to}");
    }
    let args = [
        "group",
        "reset",
        "billing",
        "--to",
        "2",
        "--topic",
        "orders",
        "-p",
        "0",
        "--execute",
    ];
    run(&cluster, &args).await.expect(0);
    let rest = run(&cluster, &["consume", "orders", "-g", "billing", "-e"]).await;
    assert_eq!(rest.expect(0).text().lines().count(), 13);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reset_from_a_file_restores_what_lag_printed() {
    let cluster = with_group().await;
    let saved = run(&cluster, &["group", "lag", "billing", "--output", "raw"]).await;
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(&saved.expect(0).out).unwrap();
    let args = ["group", "reset", "billing", "--to", "start", "--execute"];
    run(&cluster, &args).await.expect(0);
    let path = file.path().to_str().unwrap();
    let args = [
        "group",
        "reset",
        "billing",
        "--from-file",
        path,
        "--execute",
    ];
    run(&cluster, &args).await.expect(0);
    assert_eq!(committed(&cluster).await, 10);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reset_to_a_time_warns_if_it_skips_records() {
    let cluster = with_group().await;
    let plan = async |to| run(&cluster, &["group", "reset", "billing", "--to", to]).await;
    let forward = plan("@2100-01-01T00:00:00Z").await;
    forward.expect(0).says("skips records");
    assert!(!plan("@-1h").await.expect(0).err.contains("skips records"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn skipping_a_record_that_a_member_is_stuck_on_says_that_later_ones_can_repeat() {
    let cluster = with_group().await;
    let stuck = ["work", "orders", "-g", "billing", "--", "sleep", "600"];
    let member = qute(&cluster, &stuck).spawn().unwrap();
    until(&cluster, &["group", "describe", "billing"], |group| {
        group["members"][0]["claims"][0] == "orders/0"
    })
    .await;

    let one = run(&cluster, &["group", "reset", "billing", "--to", "+1"]).await;
    let all = run(&cluster, &["group", "reset", "billing", "--to", "end"]).await;

    one.expect(0).says("they are handled again");
    assert!(!all.expect(0).err.contains("handled again"));
    signal(&member, "KILL");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reset_and_delete_of_a_group_with_members_are_refused_until_forced_or_ended() {
    let cluster = with_group().await;
    let args = ["consume", "orders", "-g", "billing", "-f", r"%o\n"];
    let mut member = qute(&cluster, &args);
    let member = member.spawn().unwrap();
    until(&cluster, &["group", "describe", "billing"], |group| {
        group["members"][0]["claims"][0] == "orders/0"
    })
    .await;
    until(&cluster, &["group", "lag", "billing"], |lag| {
        lag[0]["committed"] == 15
    })
    .await;
    let args = ["group", "reset", "billing", "--to", "start", "--execute"];
    run(&cluster, &args).await.expect(1).says(
        "members of group billing hold orders/0: nothing was changed; stop them first, or --force",
    );
    run(&cluster, &["group", "delete", "billing"])
        .await
        .expect(1)
        .says("stop them first");
    let plan = run(&cluster, &["group", "reset", "billing", "--to", "start"]).await;
    plan.expect(0).says("hold 1 of the 1 partition");
    let args = [
        "group",
        "reset",
        "billing",
        "--to",
        "14",
        "--execute",
        "--force",
    ];
    run(&cluster, &args).await.expect(0);
    // The member begins anew there.
    crate::within("a commit", async {
        while committed(&cluster).await != 15 {}
    })
    .await;
    signal(&member, "TERM");
    let printed = crate::finish(member).await.expect(0);
    let printed: Vec<&str> = printed.text().lines().collect();
    assert_eq!(printed, ["10", "11", "12", "13", "14", "14"]);
    run(&cluster, &["group", "delete", "billing"])
        .await
        .expect(0)
        .says("deleted group billing");
    let list = run(&cluster, &["group", "list"]).await.expect(0);
    assert!(!list.text().contains("billing"), "{list:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_group_is_answered_with_the_one_that_may_have_been_meant() {
    let cluster = with_group().await;
    for args in [
        &["group", "describe", "biling"][..],
        &["group", "lag", "biling"],
        &["group", "delete", "biling"],
        &["group", "reset", "biling", "--to", "start"],
    ] {
        let output = run(&cluster, args).await.expect(1);
        output
            .says("group 'biling' does not exist")
            .says("did you mean 'billing'?");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reset_of_a_named_topic_creates_the_group() {
    let cluster = with_group().await;
    let args = ["group", "reset", "biling", "--to", "7", "--topic", "orders"];
    run(&cluster, &args)
        .await
        .expect(0)
        .says("group biling does not exist yet, and --execute creates it")
        .says("did you mean 'billing'?");
    let list = run(&cluster, &["group", "list"]).await.expect(0);
    assert!(!list.text().contains("biling"), "{list:?}");
    run(&cluster, &[&args[..], &["--execute"]].concat())
        .await
        .expect(0)
        .says("reset 1 partition of group biling");
    let lag = run(&cluster, &["group", "lag", "biling", "--output", "raw"]).await;
    assert_eq!(lag.expect(0).text(), "orders\t0\t7\t15\t8\t-\n");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_without_groups_has_none_to_show() {
    let cluster = one().await;
    let list = run(&cluster, &["group", "list", "--output", "json"]).await;
    assert_eq!(list.expect(0).json(), serde_json::json!([]));
    run(&cluster, &["group", "lag", "g"])
        .await
        .expect(1)
        .says("group 'g' does not exist");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn running_kafka_group_has_lag_without_a_commit_and_forgetting_its_offsets_warns() {
    let cluster = with_group().await;
    let client = cluster.client().await.unwrap();
    let config = raw::MembershipConfig {
        group: "app".to_owned(),
        instance: "kafka".to_owned(),
        client: "gateway".to_owned(),
        assignor: raw::KAFKA_ASSIGNOR.to_owned(),
        session_timeout: Duration::from_secs(30),
    };
    let gateway = raw::Membership::start(&client, config);
    gateway.claim([(raw::Topic::open(&client, "orders").await.unwrap().id(), 1)]);
    until(&cluster, &["group", "lag", "app"], |it| {
        it[0]["member"].is_string()
    })
    .await;
    let ask = async |line: &str| {
        run(&cluster, &Vec::from_iter(line.split(' ')))
            .await
            .expect(0)
    };
    let lag = ask("group lag app --output json").await;
    assert_eq!(lag.json()[0]["lag"], 15);
    assert!(lag.err.contains("--to end --force"), "{lag:?}");
    let top = ask("top --interval 100ms --output json").await.json();
    let row = &top["groups"][0];
    assert!(row["name"] == "app" && row["lag"] == 15, "{top}");
    run(&cluster, &["consume", "orders", "--group", "app"])
        .await
        .expect(1)
        .says("Kafka's clients");

    let reset = ask("group reset app --topic orders -p 0 --to end --force --execute").await;
    assert!(!reset.err.contains("warning"), "{reset:?}");
    assert_eq!(ask("group lag app --output json").await.json()[0]["lag"], 0);
    let forget = ask("group reset app --topic orders --to forget --force --execute").await;
    assert!(forget.err.contains("forgotten offsets"), "{forget:?}");
}
