//! What stands between a caller and these features: the feature level and the rules.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use qute_e2e::cluster::Cluster;
use qute_e2e::command::Qute;
use qute_e2e::wait;
use rustix::process::Signal;

use crate::access::with_certificate;
use crate::bins;
use crate::upgrades::older;

const SOON: Duration = Duration::from_secs(30);
const APPEND: &str = "produce in -p 0 --expect-offset 0";
const QUEUE: &str = "work in -q q -- cat";
const TRANSFORM: &str = "work in -g g -e --to out -- tr a-z A-Z";

fn qute(cluster: &Cluster, line: &str) -> Qute {
    cluster.qute(line.split(' '))
}

/// Runs the worker until its queue has done the first record.
fn work_once(cluster: &Cluster, worker: Qute) -> Result<String> {
    let mut worker = worker.spawn()?;
    wait::until_true("the job", SOON, || {
        let lag = qute(cluster, "group lag q --output raw").run()?;
        Ok(lag.text().starts_with("in\t0\t1\t") || !worker.runs()?)
    })?;
    worker.signal(Signal::TERM)?;
    Ok(worker.finish()?.ok()?.text())
}

#[test]
fn upgrades_refuse_all_three_below_level_3_and_older_clients_read_their_records() -> Result<()> {
    let release = older();
    let mut cluster = Cluster::prepare(&release.programs, 1)?;
    cluster.node(0)?.set_wrap(release.wrap);
    cluster.start_all()?;
    cluster.create_topic("in", 1, 1)?;
    cluster.create_topic("out", 1, 1)?;
    let bootstrap = cluster.bootstrap();
    let run_by = |program: &Path, line: &str| {
        Qute::new(program)
            .args(["-b", &bootstrap])
            .args(line.split(' '))
    };
    let new = |line: &str| run_by(&bins().qute, line);
    for has_restarted in [false, true] {
        if has_restarted {
            let node = cluster.node(0)?;
            node.terminate()?;
            node.set_wrap(&[]);
            node.start(&bins())?;
            node.wait_ready()?;
        }
        for line in [APPEND, QUEUE, TRANSFORM] {
            new(line)
                .run_with(b"a\n")?
                .expect(1)?
                .says("feature level 3")?;
        }
    }
    ensure!(new("consume in -e").run()?.ok()?.stdout.is_empty());
    new("group describe q").run()?.expect(1)?;

    new("cluster finalize").run()?.ok()?;
    new(APPEND).run_with(b"a\n")?.ok()?;
    new(TRANSFORM).run()?.ok()?;
    assert_eq!(work_once(&cluster, new(QUEUE))?, "a");
    let old = |line: &str| run_by(&release.programs.qute, line).run();
    assert_eq!(old("consume in -e")?.ok()?.text(), "a\n");
    assert_eq!(old("consume out -e")?.ok()?.text(), "A\n");
    old("group describe q")?.ok()?;
    old("consume in -e -g q")?.expect(1)?.says("is a queue")?;
    cluster.stop()
}

#[test]
fn each_feature_needs_its_rules() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    cluster.encrypt()?;
    cluster.start_all()?;
    cluster.create_topic("in", 1, 1)?;
    cluster.create_topic("out", 1, 1)?;
    cluster.cert(&["client", "alice"])?;
    let alice = |line: &str| with_certificate(&cluster, "alice", &Vec::from_iter(line.split(' ')));
    let allow = |rule: &str| qute(&cluster, &format!("acl add alice {rule}")).run()?.ok();
    allow("describe topic:*")?;
    alice(APPEND)
        .run_with(b"a\n")?
        .expect(1)?
        .says("may not write")?;
    allow("write topic:in")?;
    alice(APPEND).run_with(b"a\n")?.ok()?;

    alice(QUEUE).run()?.expect(1)?.says("may not use group")?;
    allow("read group:*")?;
    alice(QUEUE).run()?.expect(1)?.says("may not read")?;
    allow("read topic:in")?;
    assert_eq!(work_once(&cluster, alice(QUEUE))?, "a");

    alice(TRANSFORM).run()?.expect(1)?.says("may not write")?;
    allow("write topic:out")?;
    alice(TRANSFORM).run()?.ok()?;
    assert_eq!(qute(&cluster, "consume out -e").run()?.text(), "A\n");

    // A writer may register a dead-letter topic, and change nothing else.
    let register = "topic alter out --set dead_letters=true";
    alice(register).run()?.ok()?;
    alice(&format!("{register} --set retention_ms=30d"))
        .run()?
        .expect(1)?;
    qute(&cluster, "topic alter out --set dead_letters=false")
        .run()?
        .ok()?;
    alice(register).run()?.expect(1)?;

    // A letter that she may not write back waits, and holds up no other.
    cluster.create_topic("dead", 1, 1)?;
    for topic in ["in", "out"] {
        qute(
            &cluster,
            &format!("work {topic} -g h -e --retry-for 0s --dead-letters dead -- false"),
        )
        .run()?
        .ok()?;
    }
    cluster.cert(&["client", "bob"])?;
    for rule in [
        "describe topic:in",
        "write topic:out",
        "read topic:dead",
        "read group:qute-redrive",
    ] {
        qute(&cluster, &format!("acl add bob {rule}")).run()?.ok()?;
    }
    for written in ["wrote 1", "wrote 0"] {
        let ended = with_certificate(&cluster, "bob", &["redrive", "dead", "--execute"])
            .run()?
            .expect(1)?;
        ended
            .says(written)?
            .says("(0:0) cannot go to in")?
            .says("qute-redrive.lock")?;
    }

    // A batch that takes longer than any timeout at this quota is stored, and the next one has to wait for it.
    qute(&cluster, "quota set alice --in 1000").run()?.ok()?;
    alice("produce in -p 0 --expect-offset 1")
        .run_with(&vec![b'x'; 500_000])?
        .ok()?;
    let throttled = alice("produce in -p 0 --expect-offset 2 --timeout 1800ms").run_with(b"b")?;
    ensure!(
        throttled.code != Some(0)
            && qute(&cluster, "consume in -e -o 2")
                .run()?
                .stdout
                .is_empty()
    );
    cluster.stop()
}

#[test]
fn restore_needs_reset_for_a_queue_and_also_read_for_the_plans_of_a_transform() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    cluster.encrypt()?;
    cluster.start_all()?;
    cluster.create_topic("in", 1, 1)?;
    cluster.create_topic("out", 1, 1)?;
    cluster.cert(&["client", "alice"])?;
    let admin = |line: &str| qute(&cluster, line).run()?.ok();
    qute(&cluster, "produce in").run_with(b"a\n")?.ok()?;
    admin(TRANSFORM)?;
    qute(&cluster, "work in -q q --retry-for 0s -- false")
        .run()?
        .expect(1)?;
    admin("queue pause q")?;
    let (backup, file) = (admin("cluster backup")?, cluster.dir().join("backup.json"));
    std::fs::write(&file, &backup.stdout)?;
    let saved = backup.json()?;
    ensure!(saved["queues"]["q"].is_object() && saved["metadata"]["g"].is_object());
    admin("group delete q")?;
    admin("group delete g")?;
    let restore = || {
        let words = ["cluster", "restore", "--replace-offsets", "--output", "raw"];
        with_certificate(&cluster, "alice", &words)
            .args([&file])
            .run()
    };

    for rule in [
        "describe cluster",
        "describe topic:*",
        "describe group:*",
        "read group:q",
    ] {
        admin(&format!("acl add alice {rule}"))?;
    }
    restore()?
        .expect(1)?
        .says("can't restore group g, group q")?;
    qute(&cluster, "group describe q").run()?.expect(1)?;

    admin("acl add alice reset group:*")?;
    let printed = restore()?.ok()?.text();
    ensure!(printed.contains("needs `read` for the group"), "{printed}");
    let restored = admin("cluster backup")?.json()?;
    assert_eq!(restored["groups"], saved["groups"]);
    assert_eq!(restored["queues"], saved["queues"]);

    // The offset is the saved one already, and only its metadata is missing.
    admin("acl add alice read group:g")?;
    restore()?.ok()?;
    assert_eq!(
        admin("cluster backup")?.json()?["metadata"]["g"],
        saved["metadata"]["g"]
    );
    cluster.stop()
}

#[test]
fn idle_queue_writes_nothing() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 1)?;
    cluster.create_topic("in", 1, 1)?;
    qute(&cluster, "produce in --delay 1h")
        .run_with(b"later\n")?
        .ok()?;
    let workers = [
        qute(&cluster, QUEUE).spawn()?,
        qute(&cluster, QUEUE).spawn()?,
    ];
    wait::until_true("the delayed record", SOON, || {
        let group = qute(&cluster, "group describe q --output json")
            .run()?
            .json()
            .unwrap_or_default();
        Ok(group["queue"]["delayed"] == 1
            && group["state"] == "stable"
            && group["members"][1].is_object())
    })?;
    let mut appended = || {
        anyhow::Ok(
            cluster
                .node(0)?
                .metrics()?
                .sum("qute_queue_exchanges_total"),
        )
    };
    // The watcher may still report the end. Then a waiting call ends and is made again, without an entry.
    wait::rest_until(Instant::now() + Duration::from_secs(1));
    let before = appended()?;
    wait::rest_until(Instant::now() + Duration::from_secs(4));
    ensure!(before > 0.0 && appended()? == before);
    drop(workers);
    cluster.stop()
}
