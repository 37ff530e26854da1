//! Who may do what, on real brokers.

mod offsets;
mod start;

use std::io::Write as _;
use std::path::Path;
use std::process::ChildStdin;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use qute_client::{Client, ClientConfig, ProducerConfig, Record, Tls};
use qute_e2e::cluster::Cluster;
use qute_e2e::command::{Output, Qute, Running};
use qute_e2e::wait;
use qute_proto::v1::WatchMetadataRequest;
use qute_proto::v1::cluster_client::ClusterClient;
use tokio::runtime::Runtime;

use crate::bins;
use crate::certificates::connect;

const TOPIC: &str = "orders";
/// Changes count within a second; the rest is for a busy machine.
const SOON: Duration = Duration::from_secs(10);

/// A cluster on which everybody needs a rule.
fn start(brokers: usize) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(&bins(), brokers)?;
    cluster.encrypt()?;
    cluster.start_all()?;
    cluster.create_topic(TOPIC, 3, u32::try_from(brokers)?)?;
    cluster.create_topic("secret", 1, 1)?;
    Ok(cluster)
}

/// `qute` as the owner of this certificate.
pub(crate) fn with_certificate(cluster: &Cluster, name: &str, words: &[&str]) -> Qute {
    let file = |suffix: &str| cluster.certificates().join(format!("{name}{suffix}"));
    let qute = cluster.qute(words);
    qute.env(
        "QUTE_CLIENT_CERTIFICATE",
        &file(".pem").display().to_string(),
    )
    .env("QUTE_CLIENT_KEY", &file("-key.pem").display().to_string())
}

/// `qute` as the user whose token is in this file.
pub(crate) fn with_token(cluster: &Cluster, token: &Path, words: &[&str]) -> Qute {
    let ca = cluster.certificates().join("ca.pem").display().to_string();
    let qute = Qute::new(&bins().qute).args(["-b", &cluster.bootstrap()]);
    let qute = qute.args(words).env("QUTE_CLIENT_CA", &ca);
    qute.env("QUTE_CLIENT_TOKEN_FILE", &token.display().to_string())
}

fn acl(cluster: &Cluster, words: &[&str]) -> Result<()> {
    cluster.qute([&["acl"], words].concat()).run()?.ok()?;
    Ok(())
}

/// Every broker follows the rules within a moment.
fn soon(what: &str, mut run: impl FnMut() -> Result<Output>) -> Result<Output> {
    wait::until(what, SOON, || Ok(Some(run()?.ok()?)))
}

#[test]
fn caller_does_what_rules_allow_and_sees_nothing_else() -> Result<()> {
    let cluster = start(3)?;
    cluster.cert(&["client", "alice"])?;
    let alice = |words: &[&str]| with_certificate(&cluster, "alice", words);
    let produce = ["produce", TOPIC, "--timeout", "5s"];
    let denied = alice(&produce).run_with(b"x\n")?;
    ensure!(denied.code != Some(0));
    denied.says("may not")?;
    acl(&cluster, &["add", "alice", "write", "topic:ord*"])?;
    soon("alice to write", || alice(&produce).run_with(b"x\n"))?;

    let topics = alice(&["topic", "list", "--output", "raw"]).run()?.ok()?;
    ensure!(!topics.text().contains("secret"), "{}", topics.text());
    for (topic, words) in [
        ("secret", "may not"),
        ("missing", "may not"),
        (TOPIC, "may not read"),
    ] {
        let read = alice(&["consume", topic, "-e", "--timeout", "5s"]).run()?;
        ensure!(read.code != Some(0));
        read.says(words)?;
    }
    alice(&["topic", "delete", TOPIC]).run()?.says("may not")?;
    alice(&["acl", "add", "alice", "all", "cluster"])
        .run()?
        .says("may not alter the cluster")?;

    let test = |operation| {
        cluster
            .qute(["acl", "test", "alice", operation, "topic:orders"])
            .run()
    };
    test("write")?.ok()?.says("allow alice write topic:ord*")?;
    ensure!(test("read")?.code == Some(1));
    acl(&cluster, &["add", "*", "write", "topic:orders", "--deny"])?;
    wait::until_true("the denial to count", SOON, || {
        Ok(alice(&produce).run_with(b"x\n")?.code != Some(0))
    })?;
    cluster.stop()
}

#[test]
fn broker_cut_off_from_the_cluster_keeps_its_rules_and_says_how_old_they_are() -> Result<()> {
    let mut cluster = start(3)?;
    cluster.cert(&["client", "alice"])?;
    let rule = ["acl", "add", "alice", "read", "topic:secret"];
    cluster.qute(rule).run()?.ok()?;
    let words = ["topic", "list", "--output", "raw"];
    let address = format!("qutes://{}", cluster.nodes[0].address());
    let file = |suffix: &str| {
        let path = cluster.certificates().join(format!("alice{suffix}"));
        path.display().to_string()
    };
    let alice = cluster
        .qute_at(&address, words)
        .env("QUTE_CLIENT_CERTIFICATE", &file(".pem"))
        .env("QUTE_CLIENT_KEY", &file("-key.pem"));
    for place in [1, 2] {
        cluster.node(place)?.pause()?;
    }
    wait::until_true("the age of the rules", wait::LONG, || {
        let metrics = cluster.nodes[0].metrics()?;
        Ok(metrics.sum("qute_cluster_silence_seconds") > 22.0)
    })?;
    let seen = alice.run()?.ok()?;
    ensure!(seen.text().starts_with("secret") && !seen.text().contains(TOPIC));
    for place in [1, 2] {
        cluster.node(place)?.resume()?;
    }
    cluster.stop()
}

/// A writer, a reader and a member of a group, all of one caller.
struct Programs {
    input: ChildStdin,
    writer: Running,
    readers: [Running; 2],
}

impl Programs {
    /// Writes the first record.
    fn start(cluster: &Cluster, caller: &dyn Fn(&[&str]) -> Qute) -> Result<Self> {
        soon("the caller to write", || {
            caller(&["produce", TOPIC, "--timeout", "5s"]).run_with(b"first\n")
        })?;
        let mut writer = caller(&["produce", TOPIC, "--timeout", "20s"]).spawn()?;
        let input = writer.stdin().context("no standard input")?;
        let reader = caller(&["consume", TOPIC, "-o", "start"]).spawn()?;
        let member = caller(&["consume", TOPIC, "-g", "g", "-o", "start"]).spawn()?;
        wait::until_true("the member to join", wait::LONG, || {
            let words = ["group", "describe", "g", "--output", "json"];
            let group = cluster.qute(words).run()?.ok()?.json()?;
            Ok(group["members"].as_array().is_some_and(|it| it.len() == 1))
        })?;
        Ok(Self {
            input,
            writer,
            readers: [reader, member],
        })
    }

    /// All of them fail soon, and nothing else is written. Returns what the reader and the member said.
    fn fail(mut self, cluster: &Cluster) -> Result<[Output; 2]> {
        let changed = Instant::now();
        let [reader, member] = &mut self.readers;
        let ended = [reader.finish()?, member.finish()?];
        ensure!(ended.iter().all(|it| it.code != Some(0)), "{ended:?}");
        ensure!(changed.elapsed() < SOON, "{:?}", changed.elapsed());
        // Whoever has closed the pipe is told so.
        let _ = self.input.write_all(b"forbidden\n");
        drop(self.input);
        ensure!(self.writer.finish()?.code != Some(0));
        let read = cluster.qute(["consume", TOPIC, "-o", "start", "-e"]);
        let read = read.run()?.ok()?;
        ensure!(!read.text().contains("forbidden"), "{}", read.text());
        Ok(ended)
    }
}

#[test]
fn open_streams_end_when_a_rule_forbids_them() -> Result<()> {
    let cluster = start(3)?;
    cluster.cert(&["client", "alice"])?;
    for resource in ["topic:orders", "group:g"] {
        acl(&cluster, &["add", "alice", "all", resource])?;
    }
    let alice = |words: &[&str]| with_certificate(&cluster, "alice", words);
    let programs = Programs::start(&cluster, &alice)?;
    let runtime = Runtime::new()?;
    let mut watch = runtime.block_on(async {
        let mut client = ClusterClient::new(connect(&cluster, "alice").await?);
        let request = WatchMetadataRequest {
            selected: true,
            topics: vec![TOPIC.to_owned()],
            ..WatchMetadataRequest::default()
        };
        anyhow::Ok(client.watch_metadata(request).await?.into_inner())
    })?;
    let first = runtime.block_on(watch.message())?.context("no metadata")?;
    ensure!(first.topics.len() == 1, "{first:?}");

    for resource in ["topic:orders", "group:g"] {
        acl(&cluster, &["add", "alice", "all", resource, "--deny"])?;
    }
    let gone = async {
        loop {
            let news = watch.message().await?.context("the watch has ended")?;
            if news.absent.iter().any(|name| name == TOPIC) {
                return anyhow::Ok(());
            }
        }
    };
    runtime.block_on(async { tokio::time::timeout(SOON, gone).await })??;
    for ended in programs.fail(&cluster)? {
        ended.says("may not")?;
    }
    cluster.stop()
}

#[test]
fn open_streams_end_when_the_user_is_removed() -> Result<()> {
    let cluster = start(3)?;
    let added = cluster
        .qute(["user", "add", "bob", "--output", "json"])
        .run()?
        .ok()?;
    let added = added.json()?;
    let token = added["token"].as_str().context("no token")?.to_owned();
    let file = cluster.dir().join("bob.token");
    std::fs::write(&file, &token)?;
    let bob = |words: &[&str]| with_token(&cluster, &file, words);
    for rule in [["all", "topic:orders"], ["read", "group:g"]] {
        acl(&cluster, &["add", "bob", rule[0], rule[1]])?;
    }
    let mut programs = Programs::start(&cluster, &bob)?;
    programs.input.write_all(b"second\n")?;

    cluster.qute(["user", "remove", "bob"]).run()?.ok()?;
    programs.fail(&cluster)?;
    bob(&["topic", "list"]).run()?.says("belongs to no user")?;
    for node in &cluster.nodes {
        ensure!(!node.log()?.contains(&token), "the token is in a log");
    }
    cluster.stop()
}

#[test]
fn quota_slows_a_producer_down_and_the_audit_log_says_who_did_what() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    cluster.encrypt()?;
    let audit = cluster.dir().join("audit.log");
    let setting = format!("QUTE_AUDIT_LOG={}", audit.display());
    cluster.node(0)?.set_wrap(&["env", &setting]);
    cluster.start_all()?;
    cluster.create_topic(TOPIC, 1, 1)?;
    cluster.cert(&["client", "alice"])?;
    acl(&cluster, &["add", "alice", "all", "topic:*"])?;
    let quota = [
        "quota",
        "set",
        "alice",
        "--in",
        "100KiB",
        "--partitions",
        "5",
    ];
    cluster.qute(quota).run()?.ok()?;
    let lines = format!("{}\n", "x".repeat(1000)).repeat(400);
    let began = Instant::now();
    let produce = with_certificate(
        &cluster,
        "alice",
        &["produce", TOPIC, "--compression", "none"],
    );
    produce.run_with(lines.as_bytes())?.ok()?;
    let took = began.elapsed();
    // 400 KB at 100 KiB a second, the last ones without a wait.
    ensure!(took > Duration::from_secs(1) && took < SOON, "{took:?}");
    let create = |name: &str, partitions: &str| {
        let words = ["topic", "create", name, "--partitions", partitions];
        with_certificate(&cluster, "alice", &words).run()
    };
    create("small", "4")?.ok()?;
    create("large", "4")?.says("quota of partitions is used up")?;
    create("huge", "6")?.says("more than the quota of 5")?;
    // What was not made does not count.
    for _ in 0..3 {
        create("small", "1")?.says("exists")?;
    }
    create("last", "1")?.ok()?;
    with_certificate(&cluster, "alice", &["cluster", "finalize"])
        .run()?
        .says("may not alter")?;

    let is_told = |words: &[&str]| -> Result<bool> {
        let text = std::fs::read_to_string(&audit)?;
        Ok(text
            .lines()
            .any(|line| words.iter().all(|word| line.contains(word))))
    };
    wait::until_true("the audit log", wait::LONG, || {
        let created = is_told(&["alice", "create", "topic:small", "\"allowed\":true"])?;
        Ok(created && is_told(&["alice", "alter", "cluster", "\"allowed\":false"])?)
    })?;
    cluster.stop()
}

#[test]
fn producers_on_shared_streams_store_each_record_once_behind_a_quota() -> Result<()> {
    let cluster = start(1)?;
    cluster.cert(&["client", "alice"])?;
    acl(&cluster, &["add", "alice", "all", "topic:*"])?;
    // One record of each producer takes two seconds, so some of them leave the shared stream.
    cluster
        .qute(["quota", "set", "alice", "--in", "64KiB"])
        .run()?
        .ok()?;
    let file = |name: &str| cluster.certificates().join(name);
    let tls = Tls::new(file("ca.pem")).certificate(file("alice.pem"), file("alice-key.pem"));
    let config = ClientConfig::new(&cluster.bootstrap())?.tls(tls);
    let value = |number: usize| format!("{number:04096}");
    let began = Instant::now();
    Runtime::new()?.block_on(async {
        let client = Client::connect_with(config).await?;
        let write = async |first: usize| {
            let producer = client.producer(ProducerConfig::default())?;
            for number in first..first + 3 {
                producer
                    .send(Record::to(TOPIC).value(value(number)))
                    .await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..96).step_by(3).map(write)).await
    })?;
    ensure!(began.elapsed() > Duration::from_secs(2));
    let read = cluster.qute(["consume", TOPIC, "-e"]).run()?.ok()?.text();
    let mut read = Vec::from_iter(read.lines());
    read.sort_unstable();
    ensure!(read.into_iter().eq((0..96).map(value)));
    cluster.stop()
}

#[test]
fn rules_users_and_quotas_warn_without_tls() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    cluster.start_all()?;
    for line in [
        "acl add * read topic:secret --deny",
        "acl test alice read topic:secret",
        "user add alice",
        "quota set alice --in 1MiB",
    ] {
        cluster
            .qute(line.split(' '))
            .run()?
            .says("everybody may do everything")?;
    }
    cluster.stop()
}
