//! `qute cluster backup` and `qute cluster restore`.

use std::path::Path;

use qute_testkit::Cluster;
use serde_json::{Value, json};

use crate::{Output, one, qute, run, run_with, signal};

/// A grown topic with ten records and a setting, and the group `billing` that has read them.
async fn with_group() -> Cluster {
    let cluster = one().await;
    let args = [
        "topic",
        "create",
        "orders",
        "--partitions",
        "1",
        "--config",
        "retention_ms=-1",
    ];
    run(&cluster, &args).await.expect(0);
    let args = ["produce", "orders", "-p", "0"];
    run_with(&cluster, &args, &b"x\n".repeat(10))
        .await
        .expect(0);
    let args = ["consume", "orders", "-g", "billing", "-e"];
    run(&cluster, &args).await.expect(0);
    let args = ["topic", "add-partitions", "orders", "3"];
    run(&cluster, &args).await.expect(0);
    cluster
}

async fn backup(cluster: &Cluster) -> Value {
    run(cluster, &["cluster", "backup"]).await.expect(0).json()
}

async fn restore(cluster: &Cluster, file: &Path, flags: &[&str]) -> Output {
    let file = file.to_str().unwrap();
    let args = [&["cluster", "restore", file, "--output", "json"], flags].concat();
    run(cluster, &args).await
}

/// What the command did with each topic and group.
fn actions(output: &Output) -> Vec<(String, String)> {
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let items = output.json().as_array().unwrap().clone();
    let item = |it: &Value| (text(&it["name"]), text(&it["action"]));
    items.iter().map(item).collect()
}

fn expected(items: &[(&str, &str)]) -> Vec<(String, String)> {
    let owned = |(name, action): &(&str, &str)| (name.to_string(), action.to_string());
    items.iter().map(owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_topics_and_groups_come_back() {
    let cluster = with_group().await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cluster.json");
    let args = ["cluster", "backup", file.to_str().unwrap()];
    run(&cluster, &args)
        .await
        .expect(0)
        .says("saved 1 topic and the offsets of 1 group to");
    let saved: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    let topic = json!({
        "partitions": 3,
        "grown_from": 2,
        "settings": {"retention_ms": "-1"},
    });
    assert_eq!(saved["topics"], json!({"orders": topic}));
    assert_eq!(saved["groups"], json!({"billing": {"orders": {"0": 10}}}));

    // The group alone, with its offset.
    run(&cluster, &["group", "delete", "billing"])
        .await
        .expect(0);
    let dry = restore(&cluster, &file, &["--dry-run"]).await.expect(0);
    let created = expected(&[("orders", "keep"), ("billing", "create")]);
    assert_eq!(actions(&dry), created);
    dry.says("nothing was changed");
    assert_eq!(backup(&cluster).await["groups"], json!({}));
    let done = restore(&cluster, &file, &[]).await.expect(0);
    assert_eq!(actions(&done), created);
    assert_eq!(backup(&cluster).await["groups"], saved["groups"]);

    // The topic, too: it is empty now.
    run(&cluster, &["group", "delete", "billing"])
        .await
        .expect(0);
    run(&cluster, &["topic", "delete", "orders"])
        .await
        .expect(0);
    let created = expected(&[("orders", "create"), ("billing", "create")]);
    let dry = restore(&cluster, &file, &["--dry-run"]).await.expect(0);
    assert_eq!(actions(&dry), created);
    assert_eq!(backup(&cluster).await["topics"], json!({}));
    let done = restore(&cluster, &file, &[]).await.expect(0);
    assert_eq!(actions(&done), created);
    let note = "orders/0: set to 0, the nearest offset that exists";
    assert_eq!(done.json()[1]["notes"], json!(["1 offset set", note]));
    let now = backup(&cluster).await;
    assert_eq!(now["topics"], saved["topics"]);
    assert_eq!(now["groups"], json!({"billing": {"orders": {"0": 0}}}));

    let again = restore(&cluster, &file, &[]).await.expect(0);
    let kept = expected(&[("orders", "keep"), ("billing", "keep")]);
    assert_eq!(actions(&again), kept);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_exists_changes_only_if_asked_to() {
    let cluster = with_group().await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cluster.json");
    let args = ["cluster", "backup", file.to_str().unwrap()];
    run(&cluster, &args).await.expect(0);
    let saved = backup(&cluster).await;
    let args = [
        "topic",
        "alter",
        "orders",
        "--unset",
        "retention_ms",
        "--set",
        "segment_ms=1h",
    ];
    run(&cluster, &args).await.expect(0);
    let args = [
        "group",
        "reset",
        "billing",
        "--to",
        "4",
        "--topic",
        "orders",
        "-p",
        "0",
        "--execute",
    ];
    run(&cluster, &args).await.expect(0);
    let changed = backup(&cluster).await;

    let kept = restore(&cluster, &file, &[]).await.expect(0);
    let keep = expected(&[("orders", "keep"), ("billing", "keep")]);
    assert_eq!(actions(&kept), keep);
    assert!(kept.text().contains("--replace-offsets"), "{kept:?}");
    let now = backup(&cluster).await;
    assert_eq!(
        (&now["topics"], &now["groups"]),
        (&changed["topics"], &changed["groups"])
    );

    let flags = ["--replace-settings", "--replace-offsets"];
    let done = restore(&cluster, &file, &flags).await.expect(0);
    let change = expected(&[("orders", "change"), ("billing", "change")]);
    assert_eq!(actions(&done), change);
    let now = backup(&cluster).await;
    assert_eq!(
        (&now["topics"], &now["groups"]),
        (&saved["topics"], &saved["groups"])
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn group_with_members_is_refused_by_name_and_the_others_are_restored() {
    let cluster = with_group().await;
    let args = ["consume", "orders", "-g", "live", "-f", r"%o\n"];
    let member = qute(&cluster, &args).spawn().unwrap();
    let is_live = async || {
        let now = backup(&cluster).await;
        now["groups"]["live"]["orders"]["0"] == 10
    };
    crate::within("a commit", async { while !is_live().await {} }).await;
    let mut saved = backup(&cluster).await;
    saved["groups"]["live"]["orders"]["0"] = json!(3);
    saved["groups"]["new"] = json!({"orders": {"0": 7, "9": 1}});
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cluster.json");
    std::fs::write(&file, saved.to_string()).unwrap();

    let done = restore(&cluster, &file, &["--replace-offsets"])
        .await
        .expect(1);
    let groups = [("billing", "keep"), ("live", "fail"), ("new", "create")];
    assert_eq!(actions(&done)[1..], expected(&groups));
    assert!(done.text().contains("orders/9 does not exist"), "{done:?}");
    done.says("can't restore group live");
    let now = backup(&cluster).await;
    assert_eq!(now["groups"]["live"]["orders"]["0"], 10);
    assert_eq!(now["groups"]["new"], json!({"orders": {"0": 7}}));
    signal(&member, "TERM");
    crate::finish(member).await.expect(0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_that_cannot_be_written_leaves_the_old_file() {
    let cluster = one().await;
    for (file, says) in [("/", "is not a file"), ("/no/such/backup", "can't write")] {
        let output = run(&cluster, &["cluster", "backup", file]).await.expect(1);
        output.says(says).says("standard output");
    }
    let dir = tempfile::tempdir().unwrap();
    let (file, link) = (dir.path().join("real"), dir.path().join("link"));
    std::fs::write(&file, "old").unwrap();
    std::os::unix::fs::symlink(&file, &link).unwrap();
    let args = ["cluster", "backup", link.to_str().unwrap()];
    run(&cluster, &args).await.expect(0);
    let written = std::fs::read_to_string(&file).unwrap();
    assert!(written.contains("format_version"), "{written}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
    cluster.stop().await;
}
