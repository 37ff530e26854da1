//! Commands that set a goal succeed only if it is reached, and say what is in its way.

use qute_cli::exit::Exit;

use super::*;

async fn broker_names(cluster: &Cluster) -> Vec<String> {
    let brokers = run(cluster, &["cluster", "brokers", "--output", "json"])
        .await
        .expect(0)
        .json();
    let addresses = cluster.bootstrap();
    let name = |address| {
        brokers
            .as_array()
            .unwrap()
            .iter()
            .find(|it| it["address"] == address)
            .unwrap()["name"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    addresses.split(',').map(name).collect()
}

async fn three_with_a_topic() -> (Cluster, [String; 3]) {
    let cluster = Cluster::start(3).await.unwrap();
    let names = broker_names(&cluster).await;
    let create = ["topic", "create", "t", "--partitions", "1"];
    run(&cluster, &create).await.expect(0);
    (cluster, names.try_into().unwrap())
}

async fn until_state(cluster: &Cluster, name: &str, state: &str) {
    let has_state = |all: &serde_json::Value| {
        all.as_array()
            .unwrap()
            .iter()
            .any(|it| it["name"] == name && it["state"] == state)
    };
    until(cluster, &["cluster", "brokers"], has_state).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_and_withdrawn_drains_fail_with_their_reason() {
    let (cluster, [ref a, ref b, _]) = three_with_a_topic().await;
    run(
        &cluster,
        &[
            "topic",
            "create",
            "single",
            "--partitions",
            "1",
            "--replicas",
            "1",
        ],
    )
    .await
    .expect(0);
    run(&cluster, &["partition", "move", "single", "0", "--to", a])
        .await
        .expect(0);

    let for_restart = run(
        &cluster,
        &["cluster", "drain", a, "--for-restart", "--timeout", "5s"],
    )
    .await;
    for_restart
        .expect(1)
        .says("1 leader cannot move: single/0 has no other replica");
    run(&cluster, &["cluster", "undrain", a]).await.expect(0);

    let drain = qute(&cluster, &["cluster", "drain", b, "--timeout", "50s"])
        .spawn()
        .unwrap();
    until_state(&cluster, b, "draining").await;
    let info = run(
        &cluster,
        &["cluster", "info", "--allow-unready", "--output", "json"],
    )
    .await;
    assert_eq!(info.expect(0).json()["brokers_alive"], 3);
    let removal = run(&cluster, &["cluster", "remove", b]).await;
    removal.expect(1).says("drain it first\n");
    run(&cluster, &["cluster", "undrain", b]).await.expect(0);
    finish(drain)
        .await
        .expect(1)
        .says("the drain was taken back");
    let blocked = run(&cluster, &["cluster", "drain", b, "--timeout", "5s"]).await;
    blocked
        .expect(1)
        .says("t/0 has a replica on every other broker");
    run(&cluster, &["cluster", "undrain", b]).await.expect(0);
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_broker_is_made_no_leader() {
    let (mut cluster, [ref a, _, ref c]) = three_with_a_topic().await;
    cluster.kill(2).await.unwrap();
    // First while it still counts as alive.
    let lead = ["partition", "lead", "t", "0", "--on", c, "--timeout", "10s"];
    run(&cluster, &["partition", "lead", "t", "0", "--on", a])
        .await
        .expect(0);
    assert_ne!(run(&cluster, &lead).await.code, 0);
    until_state(&cluster, c, "dead").await;
    run(&cluster, &lead).await.expect(1).says("is dead");
}

#[tokio::test(flavor = "multi_thread")]
async fn captured_line_with_allow_unready_succeeds_despite_a_dead_broker() {
    let mut cluster = Cluster::start(3).await.unwrap();
    cluster.kill(2).await.unwrap();
    let bootstrap = cluster.bootstrap();
    let (_sender, interrupt) = tokio::sync::watch::channel(false);
    for (flag, expected) in [("", Exit::Error), (" --allow-unready", Exit::Done)] {
        let line = format!("qute -b {bootstrap} cluster info --output json{flag}");
        let (exit, printed) = qute_cli::run_line_captured(&line, interrupt.clone()).await;
        assert_eq!(exit, expected, "{printed:?}");
        let info: serde_json::Value = serde_json::from_str(&printed.stdout).unwrap();
        assert_eq!(info["ready"], false);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn produce_without_a_majority_says_so() {
    let (mut cluster, [.., ref c]) = three_with_a_topic().await;
    cluster.kill(2).await.unwrap();
    until_state(&cluster, c, "dead").await;
    cluster.kill(1).await.unwrap();
    let produce = run_with(&cluster, &["produce", "t", "--timeout", "15s"], b"x\n").await;
    produce
        .expect(3)
        .says("no majority of its 3 brokers is alive");
}

#[tokio::test(flavor = "multi_thread")]
async fn consume_to_the_end_from_a_future_time_ends_at_once() {
    let cluster = one().await;
    run(&cluster, &["topic", "create", "t"]).await.expect(0);
    run_with(&cluster, &["produce", "t"], b"x\n")
        .await
        .expect(0);
    for group in [&[][..], &["-g", "g"]] {
        let words = [
            &[
                "consume",
                "t",
                "-e",
                "-o",
                "@2099-01-01",
                "--timeout",
                "20s",
            ],
            group,
        ]
        .concat();
        assert_eq!(run(&cluster, &words).await.expect(0).text(), "");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn trim_deletes_nothing_in_a_dry_run_or_for_an_unlikely_time() {
    let cluster = one().await;
    run(&cluster, &["topic", "create", "t", "--partitions", "1"])
        .await
        .expect(0);
    run_with(&cluster, &["produce", "t"], b"a\nb\nc\n")
        .await
        .expect(0);
    let trim = async |flags: &[&str]| {
        run(
            &cluster,
            &[&["topic", "trim", "t", "--before"], flags].concat(),
        )
        .await
    };
    trim(&["@20260101000000"]).await.expect(2).says("2612");
    trim(&["latest", "--dry-run"])
        .await
        .expect(0)
        .says("3 records would be")
        .says("that is about");
    trim(&["4", "--dry-run"])
        .await
        .expect(1)
        .says("ends at offset 3");
    trim(&["-1"])
        .await
        .expect(0)
        .says("deleted 2 records")
        .says("keeps its space");
}

#[tokio::test(flavor = "multi_thread")]
async fn trim_warns_only_of_records_that_are_not_archived() {
    let (cluster, dir) = (one().await, tempfile::tempdir().unwrap());
    let call = async |line: &str| {
        let words = Vec::from_iter(line.split(' '));
        run_with(&cluster, &words, b"a\nb\nc\n").await.expect(0)
    };
    let lacking = "the archive with the group qute-archive is not known to have taken 2 records";
    call("topic create t --partitions 1 --config retention_groups=qute-archive").await;
    call("produce t").await;
    call("topic trim t --before 2 --dry-run")
        .await
        .says(lacking);
    call(&format!("archive t --end --to {}", dir.path().display())).await;
    call("produce t").await;
    let archived = call("topic trim t --before 2").await;
    assert!(!archived.err.contains("is not known"), "{archived:?}");
    call("topic trim t --before 5").await.says(lacking);
}

#[tokio::test(flavor = "multi_thread")]
async fn captured_commands_without_an_end_stop_at_their_signal() {
    let cluster = crate::one().await;
    let create = ["topic", "create", "t", "--config", "cleanup=compact"];
    run(&cluster, &create).await.expect(0);
    let dir = tempfile::tempdir().unwrap();
    let archive = format!("archive t --to {}", dir.path().display());
    for command in [
        "table t --follow",
        "topic compact t --every 1h",
        "kafka --listen 127.0.0.1:0",
        &archive,
    ] {
        let line = format!("qute -b {} {command}", cluster.bootstrap());
        let running = qute_cli::run_line_captured(&line, tokio::sync::watch::channel(true).1);
        let (exit, printed) = crate::within(command, running).await;
        assert_eq!(exit as i32, 0, "{command}: {}", printed.stderr);
    }
}
