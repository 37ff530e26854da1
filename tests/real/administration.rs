//! The commands of access do what they appear to do, and refusals and the audit log say who was meant.

use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use qute_e2e::cluster::Cluster;
use qute_e2e::command::{Output, Qute};
use qute_e2e::wait;
use qute_proto::v1::MetadataRequest;
use qute_proto::v1::cluster_client::ClusterClient;
use serde_json::Value;

use crate::access::{with_certificate, with_token};
use crate::bins;
use crate::certificates::connect;

/// With the topics `orders` and `secret`, and an audit log for each broker.
fn start(brokers: usize) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(&bins(), brokers)?;
    cluster.encrypt()?;
    for node in &mut cluster.nodes {
        let setting = format!(
            "QUTE_AUDIT_LOG={}",
            node.dir().with_extension("audit").display()
        );
        node.set_wrap(&["env", &setting]);
    }
    cluster.start_all()?;
    cluster.create_topic("orders", 3, u32::try_from(brokers)?)?;
    cluster.create_topic("secret", 1, 1)?;
    Ok(cluster)
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// As a broker.
fn run(cluster: &Cluster, line: &str) -> Result<Output> {
    cluster.qute(words(line)).run()?.ok()
}

fn add_user(cluster: &Cluster, name: &str, flags: &str) -> Result<PathBuf> {
    let file = cluster.dir().join(format!("{name}.token"));
    run(
        cluster,
        &format!("user add {name} --save {}{flags}", file.display()),
    )?;
    Ok(file)
}

/// The lines of all brokers.
fn audit(cluster: &Cluster) -> Result<Vec<Value>> {
    let mut lines = Vec::new();
    for node in &cluster.nodes {
        for line in std::fs::read_to_string(node.dir().with_extension("audit"))?.lines() {
            lines.push(serde_json::from_str(line)?);
        }
    }
    Ok(lines)
}

/// Wants exactly one line with these values of `who`, `object` and `result`.
fn audited(cluster: &Cluster, wanted: [&str; 3]) -> Result<Value> {
    wait::until("the audit log", wait::LONG, || {
        let is_wanted = |it: &Value| {
            [&it["who"], &it["object"], &it["result"]] == wanted.map(Value::from).each_ref()
        };
        let (mut found, others): (Vec<_>, Vec<_>) =
            audit(cluster)?.into_iter().partition(is_wanted);
        ensure!(found.len() == 1, "{wanted:?}: {found:?} among {others:?}");
        Ok(found.pop())
    })
}

#[test]
fn refusal_comes_once_with_the_caller_and_the_reason_and_is_audited() -> Result<()> {
    let cluster = start(3)?;
    let token = add_user(&cluster, "shop", "")?;
    run(&cluster, "acl add shop all topic:orders*")?;
    run(&cluster, "acl add shop delete topic:orders --deny")?;
    // The certificate is a broker's. An error that is tried again would take longer than the test allows.
    let shop = |line: &str| {
        let flags = [
            "--timeout",
            "10m",
            "--token-file",
            &token.display().to_string(),
        ]
        .map(String::from);
        cluster.qute(words(line)).args(flags).run()
    };
    wait::until("the rule", wait::LONG, || {
        Ok(Some(shop("consume orders -e")?.ok()?))
    })?;
    for allowed in [
        "topic describe orders",
        "topic alter orders --set retention_ms=1h",
        "topic config orders",
    ] {
        shop(allowed)?.ok()?;
    }
    audited(&cluster, ["shop", "topic:orders retention_ms=1h", "ok"])?;
    let lines = audit(&cluster)?;
    ensure!(
        !lines
            .iter()
            .any(|it| it["result"] == "denied" && it["resource"] == "cluster"),
        "{lines:?}"
    );

    for (line, says) in [
        (
            "consume secret -e",
            "shop may not use topic `secret`: no rule",
        ),
        ("topic delete secret", "shop may not"),
        (
            "topic delete orders",
            "the rule 'deny shop delete topic:orders' forbids it",
        ),
        (
            "consume orders -g other -e",
            "shop may not use group `other`",
        ),
        ("cluster finalize", "shop may not alter the cluster"),
        ("cluster rotate-keys", "shop may not alter the cluster"),
        (
            "cluster rebalance --leaders",
            "shop may not alter the cluster",
        ),
        ("user add x", "shop may not describe the cluster"),
        ("acl list", "shop may not describe the cluster"),
        ("cluster backup", "shop may not describe the cluster"),
        ("cluster info", "shop may not describe the cluster"),
        ("cluster brokers", "shop may not describe the cluster"),
    ] {
        let refused = shop(line)?.expect(1)?.says(says)?;
        ensure!(
            refused.stderr.matches("may not").count() == 1 && !refused.stderr.contains("reached"),
            "{refused:?}"
        );
    }
    let rule = audited(
        &cluster,
        ["a broker", "add rule:allow shop all topic:orders*", "ok"],
    )?;
    ensure!(
        rule["certificate"].to_string().contains("127.0.0.1"),
        "{rule}"
    );
    audited(&cluster, ["a broker", "user:shop", "ok"])?;
    let is_secret = |it: &Value| {
        it["who"] == "shop" && it["object"] == "topic:secret" && it["result"] == "denied"
    };
    ensure!(audit(&cluster)?.iter().any(is_secret));
    shop("topic create orders")?.expect(1)?;
    let failed = audited(&cluster, ["shop", "topic:orders", "failed"])?;
    ensure!(failed["error"].to_string().contains("exists"), "{failed}");
    cluster.stop()
}

#[test]
fn programs_go_on_through_a_rotation_and_end_with_their_user() -> Result<()> {
    let mut cluster = start(3)?;
    let token = add_user(&cluster, "shop", "")?;
    ensure!(token.metadata()?.permissions().mode() & 0o777 == 0o600);
    let former = cluster.dir().join("former.token");
    std::fs::write(
        &former,
        format!("\u{feff}{}\r\n", std::fs::read_to_string(&token)?.trim()),
    )?;
    run(&cluster, "acl add shop all topic:orders")?;
    run(&cluster, "acl add shop read group:g")?;
    let list = |cluster: &Cluster| with_token(cluster, &former, &["topic", "list"]).run();
    let shop =
        |line: &str| with_token(&cluster, &token, &words(line)).limit(Duration::from_secs(300));
    wait::until("the rule", wait::LONG, || {
        Ok(Some(shop("consume orders -g g -e").run()?.ok()?))
    })?;
    let mut writer = shop("produce orders --timeout 10m").spawn()?;
    let mut readers = [
        shop("consume orders -n 3").spawn()?,
        shop("consume orders -g g -n 3").spawn()?,
    ];
    let mut input = writer.stdin().context("no standard input")?;
    let mut write = |cluster: &Cluster, count: usize| {
        input.write_all(format!("{count}\n").as_bytes())?;
        wait::until_true("the record", wait::LONG, || {
            Ok(run(cluster, "consume orders -e")?.text().lines().count() == count)
        })
    };
    write(&cluster, 1)?;

    add_user(&cluster, "shop", " --overlap 1h")?;
    // The former token is in the log, and then in the checkpoint.
    cluster.node(0)?.terminate()?;
    cluster.start_all()?;
    let only_restarted = Qute::new(&bins().qute).args([
        "-b",
        &format!("qutes://{}", cluster.nodes[0].address()),
        "topic",
        "list",
    ]);
    let ca = cluster.certificates().join("ca.pem");
    only_restarted
        .args([&"--tls-ca".into(), &ca, &"--token-file".into(), &former])
        .run()?
        .ok()?;
    write(&cluster, 2)?;
    add_user(&cluster, "shop", " --overlap 5s")?;
    wait::until("the overlap to end", wait::LONG, || {
        Ok(Some(list(&cluster)?.expect(1)?.says("belongs to no user")?))
    })?;
    wait::rest_until(Instant::now() + Duration::from_secs(1));
    write(&cluster, 3)?;
    for reader in &mut readers {
        ensure!(reader.finish()?.ok()?.text().lines().count() == 3);
    }

    run(&cluster, "user remove shop")?.says("kept 2 rules")?;
    wait::until_true("the writer to be refused", wait::LONG, || {
        // It notices with its next record.
        let _ = input.write_all(b"late\n");
        Ok(!writer.runs()?)
    })?;
    writer.finish()?.expect(4)?.says("user")?;
    cluster.stop()
}

#[test]
fn commands_say_what_they_have_replaced_and_a_backup_restores_access() -> Result<()> {
    let cluster = start(1)?;
    cluster.cert(&["client", "ops"])?;
    run(&cluster, "acl add ops all cluster")?;
    // From here on, nobody needs the key of a broker.
    let ops = |line: &str| with_certificate(&cluster, "ops", &words(line)).run();
    ops("cluster backup")?
        .ok()?
        .says("ops may not describe every topic")?;
    ensure!(ops("doctor")?.text().contains("2 topics not checked"));
    for rule in ["topic:*-vip --deny", "topic:a,b"] {
        ops(&format!("acl add shop read {rule}"))?
            .expect(1)?
            .says("can match no topic")?;
    }
    ops("acl add shop read topic:orders")?.ok()?;
    ops("user add shop")?.ok()?.says("has 1 rule already")?;
    ops("user add shop")?.ok()?.says("former token has ended")?;
    let token = add_user(&cluster, "shop", "")?;
    ops("user add shop --no-replace")?.expect(1)?;
    ops("user add shop --save /no/such/file")?.expect(1)?;
    ops("quota set shop --out 5MB --partitions 9")?.ok()?;
    ops("quota set shop --in 1MiB --keep")?.ok()?;
    ops("quota set shop --in 2MiB --out 5MB")?
        .ok()?
        .says("no longer has --partitions 9")?;

    let lists = || -> Result<Vec<String>> {
        ["user", "acl", "quota"]
            .iter()
            .map(|it| Ok(ops(&format!("{it} list"))?.ok()?.text()))
            .collect()
    };
    let (before, file) = (
        lists()?,
        cluster.dir().join("backup.json").display().to_string(),
    );
    run(&cluster, &format!("cluster backup {file} --with-access"))?
        .says("1 user, 2 rules and 1 quota")?;
    ops("user remove shop --with-rules")?
        .ok()?
        .says("removed 1 rule and the quota")?;
    ops("user remove shop")?.ok()?.says("there is no user")?;
    run(&cluster, &format!("cluster restore {file}"))?.says("--with-access restores them")?;
    run(
        &cluster,
        &format!("cluster restore {file} --with-access --dry-run"),
    )?;
    ensure!(lists()?.iter().all(|it| !it.contains("shop")));
    run(&cluster, &format!("cluster restore {file} --with-access"))?;
    ensure!(lists()? == before);
    with_token(&cluster, &token, &["consume", "orders", "-e"])
        .run()?
        .ok()?;
    cluster.stop()
}

#[test]
fn administrator_gets_the_token_that_replaces_the_one_in_use() -> Result<()> {
    let cluster = start(1)?;
    let token = add_user(&cluster, "ops", "")?;
    run(&cluster, "acl add ops all cluster")?;
    run(&cluster, "acl add a,b read topic:orders --deny")?.says("whole name is 'a,b'")?;
    let replace = format!("user add ops --save {}", token.display());
    for _ in 0..5 {
        with_token(&cluster, &token, &words(&replace)).run()?.ok()?;
    }
    // Lists would leave all groups out without an error.
    let exporter = with_token(&cluster, &token, &words("exporter --listen 127.0.0.1:0"));
    exporter.run()?.expect(1)?.says("'group:*'")?;
    cluster.stop()
}

#[test]
fn bearer_token_decides_for_its_call_alone() -> Result<()> {
    let cluster = start(1)?;
    let token = std::fs::read_to_string(add_user(&cluster, "shop", "")?)?;
    run(&cluster, "acl add shop read topic:orders")?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let client = ClusterClient::new(connect(&cluster, "b0").await?);
        let topics = async |token: Option<&str>| {
            let mut request = tonic::Request::new(MetadataRequest::default());
            if let Some(token) = token {
                let header = format!("Bearer {}", token.trim()).parse()?;
                request.metadata_mut().insert("authorization", header);
            }
            let answer = client.clone().metadata(request).await?.into_inner();
            anyhow::Ok(answer.topics.iter().any(|it| it.name == "secret"))
        };
        ensure!(!topics(Some(&token)).await? && topics(None).await?);
        for wrong in [&token[1..], "mistyped"] {
            let error = topics(Some(wrong)).await.unwrap_err().to_string();
            ensure!(error.contains("belongs to no user"), "{error}");
        }
        Ok(())
    })?;
    cluster.stop()
}
