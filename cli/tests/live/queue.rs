//! `qute queue`, and what `group`, `doctor`, the exporter and backups know of queues.

use std::time::Duration;

use qute_testkit::Cluster;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::process::{Child, ChildStderr};

use crate::{Output, finish, next_line, one, qute, run, run_with, until, within};

const DESCRIBE: [&str; 3] = ["queue", "describe", "q"];
const STATES: [&str; 5] = ["ready", "running", "scheduled", "retrying", "parked"];

async fn call(cluster: &Cluster, line: &str) -> Output {
    run(cluster, &Vec::from_iter(line.split(' '))).await
}

async fn ok(cluster: &Cluster, line: &str) -> Output {
    call(cluster, line).await.expect(0)
}

async fn produce(cluster: &Cluster, flags: &str, records: usize) {
    let words = Vec::from_iter(["produce"].into_iter().chain(flags.split(' ')));
    run_with(cluster, &words, &b"x\n".repeat(records))
        .await
        .expect(0);
}

async fn with_topics(topics: &[&str]) -> Cluster {
    let cluster = one().await;
    for topic in topics {
        cluster.create_topic(topic, 1).await.unwrap();
    }
    cluster
}

async fn counts(cluster: &Cluster) -> [u64; 5] {
    let status = ok(cluster, "queue describe q --output json").await.json();
    STATES.map(|state| status[state].as_u64().unwrap())
}

/// The queue `q` without a worker. Of the jobs of `in`, 0 is parked, 1 scheduled, 2 retrying, 3 and 4 are done, 5 and 6 ready.
async fn with_queue() -> Cluster {
    let cluster = with_topics(&["in"]).await;
    produce(&cluster, "in", 1).await;
    let given_up = run(
        &cluster,
        &["work", "in", "-q", "q", "--", "sh", "-c", "exit 65"],
    )
    .await;
    given_up.expect(1);
    produce(&cluster, "in --delay 2h", 1).await;
    produce(&cluster, "in", 3).await;
    let client = cluster.client().await.unwrap();
    let mut worker = client.consumer("in").queue("q").open().await.unwrap();
    for _ in 0..3 {
        let job = within("a job", worker.next()).await.unwrap().unwrap();
        match job.offset {
            2 => job.retry_after(Duration::from_secs(3600)),
            _ => _ = job.ack(),
        }
    }
    worker.close(crate::LIMIT).await.unwrap();
    produce(&cluster, "in", 2).await;
    cluster
}

/// The warnings of the doctor, one on each line.
async fn warnings(cluster: &Cluster) -> String {
    let found = ok(cluster, "doctor --output raw").await;
    let lines = found
        .text()
        .lines()
        .filter(|it| it.starts_with("warn\t") && !it.starts_with("warn\tdisk"));
    Vec::from_iter(lines).join("\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_warns_of_workers_that_wait_for_their_topic() {
    let cluster = one().await;
    let client = cluster.client().await.unwrap();
    let worker = client.consumer("typo").queue("q").open().await.unwrap();
    assert_has(
        &warnings(&cluster).await,
        &["queue\tq\tits workers wait for a topic"],
    );
    worker.close(crate::LIMIT).await.unwrap();
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in {text}");
    }
}

struct Exporter {
    address: String,
    _running: (Child, Lines<BufReader<ChildStderr>>),
}

impl Exporter {
    async fn start(cluster: &Cluster) -> Self {
        let words = ["exporter", "--interval", "200ms", "--listen", "127.0.0.1:0"];
        let mut child = qute(cluster, &words).spawn().unwrap();
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
        let serving = next_line(&mut lines).await.unwrap();
        Self {
            address: serving.split('/').nth(2).unwrap().to_owned(),
            _running: (child, lines),
        }
    }

    /// Waits for a complete round with this sample, and returns it.
    async fn with(&self, sample: &str) -> String {
        within(sample, async {
            loop {
                let (mut socket, mut text) = (
                    TcpStream::connect(&self.address).await.unwrap(),
                    String::new(),
                );
                socket
                    .write_all(b"GET /metrics HTTP/1.0\r\n\r\n")
                    .await
                    .unwrap();
                socket.read_to_string(&mut text).await.unwrap();
                if [sample, "qute_exporter_complete 1"]
                    .iter()
                    .all(|it| text.lines().any(|line| line == *it))
                {
                    return text;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        })
        .await
    }
}

#[tokio::test]
async fn all_tools_agree_on_the_jobs_of_a_queue_without_workers() {
    let cluster = with_queue().await;
    assert_eq!(counts(&cluster).await, [2, 0, 1, 1, 1]);
    let jobs = &ok(&cluster, "group describe q --output json").await.json()["jobs"];
    assert_eq!(STATES.map(|it| jobs[it].as_u64().unwrap()), [2, 0, 1, 1, 1]);
    for age in ["oldest_ready_ms", "oldest_retrying_ms", "oldest_parked_ms"] {
        assert!(
            (1..600_000).contains(&jobs[age].as_u64().unwrap()),
            "{jobs}"
        );
    }
    assert_has(
        ok(&cluster, "queue describe q").await.text(),
        &["stalled", "next in 1h 5", "count as ready"],
    );
    ok(&cluster, "queue jobs q --state scheduled")
        .await
        .says("listed as ready");
    let listed = ok(&cluster, "queue jobs q --output raw").await;
    assert_has(
        listed.text(),
        &[
            "in/0@0\tparked",
            "in/0@1\tscheduled",
            "in/0@2\tretrying\t1",
            "in/0@5-6\tready",
        ],
    );
    ok(&cluster, "queue jobs q -n 3").await.says("more jobs");
    let parked = ok(&cluster, "queue jobs q --state parked --output jsonl").await;
    assert_eq!(parked.json()["offset"], 0);
    assert_has(parked.json()["cause"].as_str().unwrap(), &["65"]);
    assert_has(
        &warnings(&cluster).await,
        &[
            "it has no worker",
            "count as ready",
            "1 job parked",
            "--set retention_groups=q`",
        ],
    );
    let exporter = Exporter::start(&cluster).await;
    let round = exporter.with("qute_queue_stalled{group=\"q\"} 1").await;
    for state in STATES {
        assert_has(
            &round,
            &[&format!(
                "qute_queue_jobs{{group=\"q\",state=\"{state}\"}} {}\n",
                jobs[state]
            )],
        );
    }
    let plan = ok(&cluster, "group reset q --to 4").await;
    plan.says("drops 3 unfinished jobs").says("runs 1 finished");
    ok(&cluster, "group reset q --to end")
        .await
        .says("drops 5 unfinished jobs");

    ok(&cluster, "topic trim in --before 6").await;
    assert_eq!(counts(&cluster).await, [1, 0, 0, 0, 0]);
    assert_has(&warnings(&cluster).await, &["4 jobs dropped"]);
    exporter
        .with("qute_queue_dropped_jobs_total{group=\"q\"} 4")
        .await;
    call(&cluster, "queue cancel q in/0@1")
        .await
        .expect(1)
        .says("is deleted");
}

#[tokio::test]
async fn limit_is_shown_and_a_running_job_is_cancelled_only_with_stop() {
    let cluster = with_topics(&["in"]).await;
    produce(&cluster, "in", 3).await;
    let client = cluster.client().await.unwrap();
    let worker = client.consumer("in").queue("q").running_max("in", 1);
    let mut worker = worker.open().await.unwrap();
    let job = within("a job", worker.next()).await.unwrap().unwrap();
    let status = ok(&cluster, "queue describe q --output json").await.json();
    let limit = serde_json::json!({"topic": "in", "running_max": 1, "running": 1, "ready": 2});
    assert_eq!(status["limits"][0], limit);
    let refused = call(&cluster, "queue cancel q in/0@0").await;
    refused.expect(1).says("--stop");
    ok(&cluster, "queue cancel q in/0@0-1 --stop --dry-run")
        .await
        .says("would cancel 1 job, and ask 1 running job to stop");
    ok(&cluster, "queue cancel q in/0@0-1 --stop")
        .await
        .says("cancelled 1 job, and asked 1 running job to stop");
    job.retry_after(Duration::ZERO);
    let next = within("a job", worker.next()).await.unwrap().unwrap();
    assert_eq!(next.offset, 2);
    assert_eq!(counts(&cluster).await, [0, 1, 0, 0, 0]);
}

#[tokio::test]
async fn jobs_are_cancelled_and_run_and_a_refusal_names_its_cause() {
    let cluster = with_queue().await;
    ok(&cluster, "queue cancel q --state ready")
        .await
        .says("--execute cancels 2 jobs");
    let mixed = call(&cluster, "queue cancel q in/0@3 in/9@0 in/0@7 in/0@6")
        .await
        .expect(1);
    assert_has(
        &mixed.err,
        &[
            "cancelled 1 job",
            "in/0@3 is already finished",
            "does not read",
            "in/0@7 does not exist",
        ],
    );
    ok(&cluster, "queue cancel q --state retrying --execute")
        .await
        .says("cancelled 1 job");
    assert_eq!(
        ok(&cluster, "queue pause q --output json").await.json()["paused"],
        true
    );
    ok(&cluster, "queue run-now q in/0@0-1")
        .await
        .says("2 jobs");
    produce(&cluster, "in", 1).await;

    let client = cluster.client().await.unwrap();
    let mut worker = client
        .consumer("in")
        .queue("q")
        .slots(9)
        .open()
        .await
        .unwrap();
    assert!(
        tokio::time::timeout(Duration::from_millis(500), worker.next())
            .await
            .is_err()
    );
    assert_has(&warnings(&cluster).await, &["qute queue resume q"]);
    assert_eq!(counts(&cluster).await, [4, 0, 0, 0, 0]);
    ok(&cluster, "queue resume q").await;
    let mut held = Vec::new();
    for _ in 0..4 {
        held.push(within("a job", worker.next()).await.unwrap().unwrap());
    }
    held.sort_by_key(|it| it.offset);
    assert_eq!(
        Vec::from_iter(held.iter().map(|it| it.offset)),
        [0, 1, 5, 7]
    );
    call(&cluster, "queue cancel q in/0@5")
        .await
        .expect(1)
        .says("1 running job left alone");
    assert_eq!(counts(&cluster).await, [0, 4, 0, 0, 0]);

    ok(&cluster, "queue pause q").await;
    let in_seconds = format!(
        "qute-deliver-at={}",
        qute_env::time::unix_ms() / 1000 + 3600
    );
    run_with(&cluster, &["produce", "in", "-H", &in_seconds], b"x\n")
        .await
        .expect(0)
        .says("Unix milliseconds");
    ok(&cluster, "queue cancel q --state ready --execute")
        .await
        .says("cancelled 0 jobs")
        .says("leaves 1 delayed job");

    ok(&cluster, "consume in -g g -e").await;
    for verb in ["describe", "jobs", "pause"] {
        call(&cluster, &format!("queue {verb} g"))
            .await
            .expect(1)
            .says("no queue");
        call(&cluster, &format!("queue {verb} none"))
            .await
            .expect(1)
            .says("does not exist");
    }
}

#[tokio::test]
async fn queue_whose_jobs_all_fail_is_called_failing() {
    let cluster = with_topics(&["in"]).await;
    produce(&cluster, "in", 3).await;
    let worker = qute(&cluster, &["work", "in", "-q", "q", "--", "false"])
        .spawn()
        .unwrap();
    until(&cluster, &DESCRIBE, |it| {
        it["failing"] == 3 && it["conditions"] == json!(["failing"])
    })
    .await;
    assert_has(&warnings(&cluster).await, &["3 jobs failing"]);
    let exporter = Exporter::start(&cluster).await;
    exporter
        .with("qute_queue_failing_jobs{group=\"q\"} 3")
        .await;
    crate::signal(&worker, "TERM");
    finish(worker).await;
}

#[tokio::test]
async fn delay_of_a_job_is_no_lag() {
    let cluster = with_topics(&["in"]).await;
    let client = cluster.client().await.unwrap();
    let mut worker = client.consumer("in").queue("q").open().await.unwrap();
    let began = std::time::Instant::now();
    produce(&cluster, "in --delay 5s", 1).await;
    let _job = within("the job", worker.next()).await.unwrap().unwrap();
    let lag = client
        .groups()
        .lags(&["q"])
        .await
        .unwrap()
        .remove(0)
        .unwrap();
    let (records, age) = (lag.partitions[0].lag, lag.partitions[0].age.unwrap());
    assert!(
        records == Some(1) && age + Duration::from_secs(4) < began.elapsed(),
        "{lag:?}"
    );
}

#[tokio::test]
async fn lag_follows_a_topic_that_is_recreated_or_grown() {
    let cluster = with_topics(&[]).await;
    let groups = cluster.client().await.unwrap().groups();
    let lags = async || {
        let existing = groups
            .lag("g")
            .await
            .unwrap()
            .into_iter()
            .filter(|it| it.partition.topic.is_some());
        Vec::from_iter(existing.map(|it| it.lag))
    };
    for records in [1, 2] {
        ok(&cluster, "topic create in --partitions 1").await;
        ok(&cluster, "group reset g --topic in --to start --execute").await;
        produce(&cluster, "in", records).await;
        assert_eq!(lags().await, [Some(records as u64)]);
        ok(&cluster, "topic add-partitions in 2").await;
        assert_eq!(lags().await, [Some(records as u64), Some(0)]);
        ok(&cluster, "topic delete in").await;
    }
}

#[tokio::test]
async fn retention_that_endangers_jobs_or_waits_for_a_group_is_named() {
    let cluster = with_queue().await;
    ok(&cluster, "topic alter in --set retention_groups=q").await;
    assert!(!warnings(&cluster).await.contains("\tretention\t"));
    let settings = "--set retention_groups=q,gone --set retention_ms=1s --set retention_bytes=1GiB";
    ok(&cluster, &format!("topic alter in {settings}")).await;
    ok(&cluster, "queue cancel q in/0@0").await;
    let exporter = Exporter::start(&cluster).await;
    let round = exporter
        .with("qute_retention_held_records{group=\"q\",topic=\"in\"} 6")
        .await;
    assert_has(
        &round,
        &[
            "_missing{group=\"gone\",topic=\"in\"} 1",
            "setting=\"retention_ms\"} 0",
            "setting=\"retention_bytes\"} 1",
        ],
    );
    assert_has(
        &warnings(&cluster).await,
        &[
            "group q holds 6 expired records",
            "group gone, which does not exist",
            "--set retention_groups=q`",
            "--unset retention_bytes",
        ],
    );
}

#[tokio::test]
async fn group_of_redrives_is_not_missing_before_the_first_redrive() {
    let cluster = with_topics(&["dead"]).await;
    let keep = "topic alter dead --set retention_groups=qute-redrive";
    ok(&cluster, keep).await;
    assert_eq!(warnings(&cluster).await, "");
    let exporter = Exporter::start(&cluster).await;
    exporter
        .with("qute_retention_group_missing{group=\"qute-redrive\",topic=\"dead\"} 0")
        .await;
}

#[tokio::test]
async fn dead_letters_are_reported_until_they_are_redriven() {
    let cluster = with_topics(&["in", "in-dead", "failed"]).await;
    produce(&cluster, "in", 2).await;
    for topic in ["in-dead", "failed"] {
        ok(
            &cluster,
            &format!("work in -g {topic} -e --retry-for 0s --dead-letters {topic} -- false"),
        )
        .await;
    }
    assert_has(
        &warnings(&cluster).await,
        &[
            "in-dead\t2 dead letters",
            "failed\t2 dead letters",
            "letters expire after",
        ],
    );
    ok(&cluster, "topic alter failed --set dead_letters=false").await;
    ok(
        &cluster,
        "work in -g failed -e --dead-letters failed -- false",
    )
    .await;
    ok(&cluster, "redrive in-dead --execute").await;
    assert_eq!(warnings(&cluster).await, "");
    ok(&cluster, "topic alter failed --unset dead_letters").await;
    ok(
        &cluster,
        "group reset qute-redrive --topic failed --to start --execute",
    )
    .await;
    let exporter = Exporter::start(&cluster).await;
    exporter
        .with("qute_dead_letters_waiting{topic=\"failed\"} 2")
        .await;
    let deleted = ok(&cluster, "group delete qute-redrive").await;
    deleted
        .says("the next redrive repeats")
        .says("--topic in-dead -p 0 --to 2 --execute");
}

async fn restore(cluster: &Cluster, backup: &Value, flags: &[&str]) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, backup.to_string()).unwrap();
    let words = [
        "cluster",
        "restore",
        file.path().to_str().unwrap(),
        "--output",
        "raw",
    ];
    run(cluster, &[&words, flags].concat())
        .await
        .expect(0)
        .text()
        .to_owned()
}

#[tokio::test]
async fn backup_keeps_the_jobs_the_pause_and_the_kind_of_a_queue() {
    let cluster = with_queue().await;
    ok(&cluster, "queue cancel q in/0@6").await;
    ok(&cluster, "queue pause q").await;
    let saved = ok(&cluster, "cluster backup").await.json();
    ok(&cluster, "group delete q").await;
    assert_has(
        &restore(&cluster, &saved, &["--dry-run"]).await,
        &["q\tcreate\tpaused queue"],
    );
    run(&cluster, &DESCRIBE).await.expect(1);
    restore(&cluster, &saved, &[]).await;
    assert_eq!(counts(&cluster).await, [1, 0, 1, 1, 1]);
    assert_eq!(
        ok(&cluster, "cluster backup").await.json()["queues"],
        saved["queues"]
    );

    ok(&cluster, "queue cancel q in/0@1").await;
    assert_has(
        &restore(&cluster, &saved, &[]).await,
        &["q\tkeep\tthe jobs of 1 partition kept"],
    );
    assert_eq!(counts(&cluster).await, [1, 0, 0, 1, 1]);
    restore(&cluster, &saved, &["--replace-offsets"]).await;
    assert_eq!(counts(&cluster).await, [1, 0, 1, 1, 1]);

    // In an empty topic, the offsets of finished jobs belong to new ones.
    ok(&cluster, "group delete q").await;
    ok(&cluster, "topic delete in").await;
    assert_has(
        &restore(&cluster, &saved, &[]).await,
        &["4 unfinished jobs without a record"],
    );
    produce(&cluster, "in", 7).await;
    assert_eq!(counts(&cluster).await, [7, 0, 0, 0, 0]);
}

#[tokio::test]
async fn repeated_restore_adds_missing_partitions_and_then_changes_nothing() {
    let cluster = with_topics(&["in", "more"]).await;
    for topic in ["in", "more"] {
        produce(&cluster, topic, 3).await;
    }
    // Both jobs are ready once they are restored, so their states differ from the saved ones.
    let partitions = json!({"0": {"end": 3, "jobs": "0 1 running,1 1 scheduled 1"}});
    let mut saved = ok(&cluster, "cluster backup").await.json();
    saved["groups"] = json!({"q": {}});
    saved["queues"] = json!({"q": {"paused": true, "topics": {}}});
    for (topic, action) in [("in", "q\tcreate"), ("more", "q\tchange")] {
        saved["groups"]["q"][topic] = json!({"0": 0});
        saved["queues"]["q"]["topics"][topic] = partitions.clone();
        let printed = restore(&cluster, &saved, &[]).await;
        assert_has(
            &printed,
            &[action, "1 partition set, with 2 unfinished jobs"],
        );
    }
    for flags in [&[][..], &["--replace-offsets"]] {
        let printed = restore(&cluster, &saved, flags).await;
        assert_has(&printed, &["q\tkeep"]);
        assert!(!printed.contains("would change"), "{printed}");
    }
    assert_eq!(counts(&cluster).await, [4, 0, 0, 0, 0]);
    saved["queues"]["q"]["topics"]["in"]["0"]["jobs"] = json!("0 1 parked,1 1 scheduled 1");
    restore(&cluster, &saved, &["--replace-offsets"]).await;
    assert_eq!(counts(&cluster).await, [3, 0, 0, 0, 1]);
}

#[tokio::test]
async fn backup_keeps_many_pages_of_delayed_jobs() {
    let jobs: u64 = if std::env::var_os("TEST_QUTE_FULL").is_some() {
        1_000_000
    } else {
        20_001
    };
    let cluster = with_topics(&["in"]).await;
    produce(&cluster, "in", usize::try_from(2 * jobs).unwrap()).await;
    let mut saved = ok(&cluster, "cluster backup").await.json();
    let items = Vec::from_iter((0..jobs).map(|it| {
        format!(
            "1 1 scheduled {}",
            9_000_000_000_000 + it * 7919 % 1_000_003
        )
    }));
    saved["groups"] = json!({"q": {"in": {"0": 1}}});
    saved["queues"] = json!({"q": {"paused": false, "topics": {"in": {"0": {"end": 2 * jobs, "jobs": items.join(",")}}}}});
    restore(&cluster, &saved, &[]).await;
    assert_eq!(counts(&cluster).await, [0, 0, jobs, 0, 0]);
    assert!(
        ok(&cluster, "cluster backup").await.json()["queues"]["q"]["topics"]
            == saved["queues"]["q"]["topics"]
    );
}

#[tokio::test]
async fn restored_transform_stores_no_result_twice_and_loses_none_of_a_new_topic() {
    let cluster = with_topics(&["in", "out"]).await;
    let transform = async |records| {
        produce(&cluster, "in", records).await;
        ok(&cluster, "work in -g g -e --to out -- cat").await;
        ok(&cluster, "consume out -e").await.text().lines().count()
    };
    assert_eq!(transform(2).await, 2);
    let saved = ok(&cluster, "cluster backup").await.json();
    assert_eq!(transform(3).await, 5);
    ok(&cluster, "group delete g").await;
    restore(&cluster, &saved, &[]).await;
    assert_eq!(transform(1).await, 6);
    restore(&cluster, &saved, &["--replace-offsets"]).await;
    assert_eq!(transform(1).await, 7);

    ok(&cluster, "topic delete in").await;
    ok(&cluster, "topic create in --partitions 1").await;
    produce(&cluster, "in", 2).await;
    assert_has(
        &restore(&cluster, &saved, &[]).await,
        &["results can be stored again"],
    );
    assert_eq!(transform(3).await, 10);
}

#[tokio::test]
async fn import_and_mirror_mark_dead_letters_of_level_3_as_copies() {
    let cluster = with_topics(&["in"]).await;
    let headers = ["topic", "partition", "offset", "error", "attempts"]
        .map(|name| json!({ "name": format!("qute-dead-letter-{name}"), "value": "1" }));
    let lines = ["in", "other"]
        .map(|topic| json!({ "topic": topic, "value": "x", "headers": headers }).to_string());
    run_with(
        &cluster,
        &["produce", "in", "--input", "jsonl"],
        lines.join("\n").as_bytes(),
    )
    .await
    .expect(0);
    let mirror = format!(
        "mirror in --prefix next. --to {} --end",
        cluster.bootstrap()
    );
    ok(&cluster, &mirror).await;
    let client = cluster.client().await.unwrap();
    for (topic, copies) in [("in", [false, true]), ("next.in", [true, true])] {
        let mut reader = client.consumer(topic).open().await.unwrap();
        for is_copy in copies {
            let record = within("a record", reader.next()).await.unwrap().unwrap();
            assert_eq!(record.dead_letter_origin().unwrap().is_copy, is_copy);
        }
    }
}

#[tokio::test]
async fn deleting_a_topic_names_its_unfinished_jobs_and_no_others() {
    let cluster = with_queue().await;
    ok(
        &cluster,
        "topic create other --partitions 1 --config retention_groups=later",
    )
    .await;
    produce(&cluster, "other", 1).await;
    ok(&cluster, "group reset q --topic other --to start --execute").await;
    ok(&cluster, "topic delete other")
        .await
        .says("queue q loses 1 unfinished job with this topic: 1 ready (unseen delayed jobs count as ready)")
        .says("retention keeps 1 record for group later");
    call(&cluster, "topic delete other --dry-run")
        .await
        .expect(1);
    let preview = ok(&cluster, "topic delete in --dry-run --output json").await;
    assert_has(
        preview.json()["warnings"][0].as_str().unwrap(),
        &["5 unfinished jobs"],
    );
    ok(&cluster, "topic delete in")
        .await
        .says("5 unfinished jobs with this topic: 2 ready, 1 scheduled, 1 retrying, 1 parked");
    cluster.create_topic("in", 1).await.unwrap();
    let again = ok(&cluster, "topic delete in").await;
    assert!(!again.err.contains("unfinished"), "{}", again.err);
}

#[tokio::test]
async fn group_in_place_of_a_queue_and_the_reverse_warn_once() {
    let cluster = with_topics(&["in"]).await;
    produce(&cluster, "in --delay 1h", 2).await;
    let early = ok(&cluster, "work in -g g -e -- true").await;
    assert_eq!(early.err.matches("before it is due").count(), 1);
    for warnings in [1, 0] {
        let worked = ok(&cluster, "work in -q g -e -- true").await;
        assert_eq!(worked.err.matches("into a queue").count(), warnings);
    }
}

#[tokio::test]
async fn letter_of_a_producer_registers_its_topic_and_a_redrive_names_the_groups() {
    let cluster = with_topics(&["in", "failed"]).await;
    produce(&cluster, "in", 1).await;
    let client = cluster.client().await.unwrap();
    let mut member = client.consumer("in").group("billing").open().await.unwrap();
    let record = within("a record", member.next()).await.unwrap().unwrap();
    let letter = qute_client::DeadLetter::to("failed").record(&record, &"no", 1);
    let producer = client.producer(Default::default()).unwrap();
    producer.send(letter).await.unwrap();
    within("the registration", async {
        while !warnings(&cluster).await.contains("failed\t1 dead letter") {}
    })
    .await;
    for (group, topic) in [("audit", "in"), ("unrelated", "failed")] {
        ok(
            &cluster,
            &format!("group reset {group} --topic {topic} --to end --execute"),
        )
        .await;
    }
    let plan = ok(&cluster, "redrive failed --output json").await;
    assert_eq!(plan.json()["groups"], json!({"in": ["audit", "billing"]}));
    plan.says("handled them before: audit, billing");
}

#[tokio::test]
async fn worker_keeps_its_rate_limit_and_stores_ticks() {
    let cluster = with_topics(&["in"]).await;
    produce(&cluster, "in", 3).await;
    let line = "work in -q q --rate-limit 1/1h --periodic sweep=1s -- true";
    let words = Vec::from_iter(line.split(' '));
    let _worker = qute(&cluster, &words).spawn().unwrap();
    until(&cluster, &DESCRIBE, |it| {
        it["finished"] == 1
            && it["ready"].as_u64() > Some(2)
            && it["periodic"][0]["last_tick_ms"].is_u64()
    })
    .await;
    let described = ok(&cluster, "queue describe q").await;
    assert_has(described.text(), &["sweep", "every 1s; last tick"]);
}

#[tokio::test]
async fn topic_without_a_worker_stalls_a_queue_whose_other_topics_are_served() {
    let cluster = with_topics(&["in", "read", "unread", "empty"]).await;
    for topic in ["unread", "empty"] {
        let line = format!("topic alter {topic} --set retention_groups=q");
        ok(&cluster, &line).await;
    }
    produce(&cluster, "unread", 1).await;
    // It does not wait for that job.
    ok(&cluster, "work read -q q --end -- true").await;
    for purge in ["queue cancel q --state ready", "group reset q --to end"] {
        let purged = ok(&cluster, &format!("{purge} --execute")).await;
        purged.says("leaves out the jobs in topic unread,");
    }
    for flag in ["--dry-run", "--execute"] {
        let refused = call(&cluster, &format!("queue cancel q unread/0@0 {flag}")).await;
        refused.expect(1).says("does not read this partition");
    }
    for topic in ["in", "read"] {
        produce(&cluster, topic, 1).await;
    }
    let work = |topic| qute(&cluster, &["work", topic, "-q", "q", "--", "true"]).spawn();
    let _worker = work("in").unwrap();
    until(&cluster, &DESCRIBE, |it| it["finished"] == 1).await;

    let status = ok(&cluster, "queue describe q --output json").await.json();
    assert_eq!(status["conditions"], json!(["stalled"]));
    assert_eq!(status["unserved"], json!(["read", "unread"]));
    assert_eq!(status["ready"], 2);
    assert_has(&warnings(&cluster).await, &["jobs wait in read"]);

    let _others = [work("read").unwrap(), work("unread").unwrap()];
    until(&cluster, &DESCRIBE, |it| it["conditions"] == json!([])).await;
}
