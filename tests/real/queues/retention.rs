//! Retention that waits for groups.

use anyhow::{Result, ensure};
use qute_client::Client;
use qute_client::raw::retention::{hold, release};
use qute_e2e::cluster::Cluster;
use qute_e2e::command::Output;
use qute_e2e::wait;

use crate::bins;

fn run(cluster: &Cluster, line: &str) -> Result<Output> {
    cluster.qute(line.split(' ')).run()
}

#[test]
fn leaders_ask_coordinators_over_tls_without_any_rule() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 2)?;
    cluster.encrypt()?;
    cluster.start_all()?;
    // Each broker leads two partitions. With a limit of bytes, retention looks at them more often.
    cluster.create_topic("t", 4, 1)?;
    run(
        &cluster,
        "topic alter t --set retention_groups=g --set retention_ms=1 --set retention_bytes=1GiB",
    )?
    .ok()?;
    for partition in ["3", "2", "1", "0"] {
        cluster
            .qute(["produce", "t", "-p", partition])
            .run_with(partition.as_bytes())?
            .ok()?;
    }
    run(
        &cluster,
        "group reset g --topic t -p 0,1,2 --to end --execute",
    )?
    .ok()?;
    wait::until_true("only the unread record to stay", wait::LONG, || {
        Ok(run(&cluster, "consume t -e")?.text() == "3\n")
    })?;
    cluster.stop()
}

#[test]
fn s25_settings_wait_for_level_4() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    cluster
        .node(0)?
        .set_wrap(&["env", "TEST_QUTE_FEATURE_LEVEL=3"]);
    cluster.start_all()?;
    cluster.create_topic("t", 1, 1)?;
    for setting in ["retention_groups=g", "batch_bytes=16KiB", "cleanup=compact"] {
        for command in ["create u --config", "alter t --set"] {
            let refused = run(&cluster, &format!("topic {command} {setting}"))?;
            ensure!(refused.says("feature level 4")?.code != Some(0));
        }
    }
    let grown = run(&cluster, "topic add-partitions t 2")?.ok()?;
    grown.says("lose their order")?.says("feature level 4")?;
    cluster.stop()
}

#[test]
fn producer_warns_once_of_records_that_are_due_beyond_retention() -> Result<()> {
    let cluster = Cluster::start(&bins(), 1)?;
    cluster.create_topic("t", 1, 1)?;
    let produce = cluster.qute(["produce", "t", "-H", "qute-deliver-at=9999999999999"]);
    let said = produce.run_with(b"a\nb\n")?.ok()?.stderr;
    ensure!(said.matches("no queue would run it").count() == 1, "{said}");
    cluster.stop()
}

#[test]
fn trim_and_its_dry_run_warn_of_unfinished_jobs() -> Result<()> {
    let cluster = Cluster::start(&bins(), 1)?;
    cluster.create_topic("t", 1, 1)?;
    for line in ["produce t", "produce t --delay 1h"] {
        cluster.qute(line.split(' ')).run_with(b"a\n")?.ok()?;
    }
    run(&cluster, "work t -q mail --end --leave-scheduled -- true")?.ok()?;
    for (before, warns) in [
        ("1", false),
        ("end --dry-run", true),
        ("end", true),
        ("end", false),
    ] {
        let said = run(&cluster, &format!("topic trim t --before {before}"))?
            .ok()?
            .stderr;
        ensure!(
            said.contains("unfinished jobs of queue mail") == warns,
            "{before}: {said}"
        );
    }
    cluster.stop()
}

#[test]
fn s25_level_4_refuses_consent_and_takes_holds() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    cluster
        .node(0)?
        .set_wrap(&["env", "TEST_QUTE_FEATURE_LEVEL=4"]);
    cluster.start_all()?;
    cluster.create_topic("t", 1, 1)?;
    let refused = run(&cluster, "topic alter t --set auto_compact=true")?;
    ensure!(refused.says("feature level 5")?.code != Some(0));
    tokio::runtime::Runtime::new()?.block_on(async {
        let client = Client::connect(&cluster.bootstrap()).await?;
        let topic = client.describe_topic("t").await?;
        for group in ["c", "b", "a"] {
            hold(&client, &topic, group).await?;
        }
        release(&client, &topic, "b").await?;
        ensure!(client.describe_topic("t").await?.config["retention_groups"] == "a,c");
        anyhow::Ok(())
    })?;
    cluster.stop()
}
