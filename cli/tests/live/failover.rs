//! `qute failover`. `tests/sim/src/copies.rs` kills mirrors.

use std::ops::Range;

use qute_client::group::{
    JobState, OffsetCommit, PartitionId, SavedJobs, SavedPartition, SavedQueue,
};

use super::work::{line, ok};
use super::*;

pub(crate) fn numbers(range: Range<u32>) -> String {
    String::from_iter(range.map(|it| format!("{it}\n")))
}

pub(crate) async fn feed(cluster: &Cluster, words: &str, input: &str) -> Output {
    run_with(cluster, &Vec::from_iter(words.split(' ')), input.as_bytes()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn group_of_the_example_goes_on_in_a_shifted_copy_and_is_not_rewound() {
    let (source, copy) = tokio::join!(one(), one());
    line(&copy, "failover")
        .await
        .expect(1)
        .says("no mirror has saved positions");
    let printed = example("failover.sh", &[source.bootstrap(), copy.bootstrap()]).await;
    assert_eq!(printed.text(), numbers(51..101));
    source.stop().await;

    ok(&copy, "failover --execute")
        .await
        .says("keeps the other offsets");
    ok(&copy, "failover --replace-offsets")
        .await
        .says("nothing was changed");
    assert_eq!(
        ok(&copy, "group lag billing --output json").await.json()[0]["committed"],
        60
    );
    line(&copy, "failover biling")
        .await
        .expect(1)
        .says("for biling");
    ok(&copy, "group reset q --topic invoices --to @-0s")
        .await
        .says("`qute failover`");

    let client = copy.client().await.unwrap();
    let mut member = client
        .consumer("invoices")
        .group("billing")
        .open()
        .await
        .unwrap();
    within("its partition", member.next_event()).await;
    line(&copy, "failover --replace-offsets --execute")
        .await
        .expect(1)
        .says("has members");
    member.close(LIMIT).await.unwrap();
    ok(&copy, "failover --replace-offsets --execute").await;
    assert_eq!(
        ok(&copy, "consume invoices -g billing -n 1").await.text(),
        "51\n"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_keeps_its_delayed_retrying_and_parked_jobs_and_its_pause() {
    let (source, copy) = tokio::join!(one(), one());
    ok(
        &source,
        "topic create jobs --partitions 1 --config retention_groups=q",
    )
    .await;
    feed(&source, "produce jobs", &numbers(0..100))
        .await
        .expect(0);
    ok(&source, "topic trim jobs --before 10").await;
    let tomorrow = qute_cli::text::time::unix_ms(std::time::SystemTime::now()) + 86_400_000;
    let queue = async |client: &qute_client::Client, first: u64| {
        let states = [
            (JobState::Scheduled, tomorrow, 0),
            (JobState::Retrying, tomorrow, 2),
            (JobState::Parked, 0, 5),
        ];
        let jobs = (first..)
            .step_by(10)
            .zip(states)
            .map(|(offset, (state, due_ms, attempts))| SavedJobs {
                offsets: offset..offset + 1,
                state,
                due_ms,
                attempts,
                crashes: 0,
                since_ms: attempts.into(),
            });
        let id = PartitionId {
            topic: client.describe_topic("jobs").await.unwrap().id,
            partition: 0,
        };
        SavedQueue {
            is_paused: true,
            partitions: [(
                id,
                SavedPartition {
                    end: first + 70,
                    jobs: jobs.collect(),
                },
            )]
            .into(),
        }
    };
    let client = source.client().await.unwrap();
    client
        .groups()
        .restore_queue("q", &queue(&client, 20).await)
        .await
        .unwrap();
    ok(
        &source,
        &format!("mirror jobs -e --to {}", copy.bootstrap()),
    )
    .await
    .says("does not wait for q");
    source.stop().await;

    ok(&copy, "failover --execute")
        .await
        .says("--set retention_groups=q");
    let client = copy.client().await.unwrap();
    let described = client.groups().describe("q").await.unwrap();
    assert_eq!(
        client.groups().save_queue(&described).await.unwrap(),
        Some(queue(&client, 10).await)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn position_passes_repeats_but_no_foreign_record_and_none_of_an_earlier_topic() {
    let cluster = one().await;
    let mirror = format!("mirror a -e -g m --prefix dr. --to {}", cluster.bootstrap());
    let copy = async |values, position: &str| {
        feed(&cluster, "produce a", &numbers(values))
            .await
            .expect(0);
        ok(
            &cluster,
            &format!("group reset g --topic a --to {position} --execute"),
        )
        .await;
        ok(&cluster, &mirror).await;
        let rows = ok(&cluster, "failover --output json").await.json();
        assert_eq!(
            rows[1]["to"], 0,
            "a partition without a commit gets a position"
        );
        ["to", "unfinished", "repeated"].map(|field| rows[0][field].as_u64().unwrap())
    };
    cluster.create_topic("a", 1).await.unwrap();
    cluster.create_topic("dr.a", 2).await.unwrap();
    assert_eq!(copy(0..10, "4").await, [4, 6, 0]);
    ok(&cluster, "group reset m --to 5 --execute --force").await;
    assert_eq!(copy(10..20, "12").await, [17, 8, 0]);
    feed(&cluster, "produce dr.a -p 0", "foreign")
        .await
        .expect(0);
    assert_eq!(copy(20..30, "28").await, [25, 3, 8]);

    ok(&cluster, "topic trim dr.a -p 0 --before 26").await;
    ok(&cluster, "topic delete a").await;
    cluster.create_topic("a", 1).await.unwrap();
    assert_eq!(copy(0..40, "end").await, [34, 2, 40]);
    ok(&cluster, "failover").await.says("repeats 2 records");
    ok(&cluster, "topic trim dr.a -p 0 --before 35").await;
    ok(&cluster, "failover")
        .await
        .says("can lack 1 record that g had not finished");
}

/// An outage of the mirror ends a segment of the copy, so retention deletes up to the repeats that follow it.
#[tokio::test(flavor = "multi_thread")]
async fn repeats_take_the_place_of_first_copies_that_are_deleted() {
    let cluster = one().await;
    let mirror = format!("mirror a -e -g m --prefix dr. --to {}", cluster.bootstrap());
    cluster.create_topic("a", 1).await.unwrap();
    feed(&cluster, "produce a", &numbers(0..10)).await.expect(0);
    ok(&cluster, &mirror).await;
    ok(&cluster, "group reset m --to 5 --execute --force").await;
    feed(&cluster, "produce a", &numbers(10..20))
        .await
        .expect(0);
    ok(&cluster, "consume a -g ahead -n 18").await;
    ok(&cluster, "consume a -g behind -n 7").await;
    ok(&cluster, &mirror).await;
    ok(&cluster, "topic trim dr.a --before 10").await;
    let positions = async || {
        let rows = ok(&cluster, "failover --output json").await.json();
        [0, 1].map(|row| ["to", "unfinished", "repeated"].map(|it| rows[row][it].as_u64().unwrap()))
    };
    assert_eq!(positions().await, [[23, 2, 0], [12, 13, 0]]);
    // This prunes the runs.
    ok(&cluster, &mirror).await;
    assert_eq!(positions().await, [[23, 2, 0], [12, 13, 0]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn short_lived_mirror_prunes_only_the_runs_whose_records_are_all_deleted() {
    let cluster = one().await;
    let mirror = format!("mirror a -e --prefix dr. --to {}", cluster.bootstrap());
    cluster.create_topic("a", 1).await.unwrap();
    // The foreign records at 5 and 11 part the runs.
    for first in [0, 5] {
        feed(&cluster, "produce a", &numbers(first..first + 5))
            .await
            .expect(0);
        ok(&cluster, &mirror).await;
        feed(&cluster, "produce dr.a", "foreign").await.expect(0);
    }
    ok(&cluster, "consume a -g g -n 8").await;
    ok(&cluster, "topic trim dr.a --before 7").await;
    ok(&cluster, &mirror).await;
    let state = ok(
        &cluster,
        "consume --regex ^qute-mirror -g all -e --output json",
    )
    .await
    .json();
    let records = state.as_array().unwrap().iter();
    let removed =
        Vec::from_iter(records.filter(|it| it["partition"] == 1 && it["value"].is_null()));
    assert!(
        matches!(removed[..], [it] if it["key"].as_str().unwrap().ends_with(",0]]")),
        "{state}"
    );
    ok(&cluster, "failover --execute").await;
    assert_eq!(
        ok(&cluster, "consume dr.a -g g -e").await.text(),
        "8\n9\nforeign\n"
    );
}

/// The records are those of the first version of the format.
#[tokio::test(flavor = "multi_thread")]
async fn stored_state_of_a_mirror_that_lags_is_read() {
    let cluster = one().await;
    cluster.create_topic("t", 1).await.unwrap();
    cluster
        .create_topic("qute-mirror.0000abcd", 3)
        .await
        .unwrap();
    feed(&cluster, "produce t", &numbers(40..60))
        .await
        .expect(0);
    let id = cluster
        .client()
        .await
        .unwrap()
        .describe_topic("t")
        .await
        .unwrap()
        .id;
    let maps = [
        r#"[1,{"copy":"t","original":"o"}]={"copy_id":"ID","ancestors":[{"cluster":"c","topic":"o","name":"t","group":"m","patterns":[]}],"retention_groups":"","lacks_keys":false,"has_ended":false}"#,
        r#"[1,[{"original":"o","copy":"ID","partition":0},0]]={"original":40,"copy":0,"records":20}"#,
        r#"[1,{"jobs":[{"topic":"o","group":"q","partition":0},0]}]={"jobs":"45 2 parked 0 3"}
           [1,{"offset":{"topic":"o","group":"q","partition":0}}]={"offset":[50,"queue"]}
           [1,{"offset":{"topic":"o","group":"g","partition":0}}]={"offset":[90,"group"]}
           [1,{"log":["o",0]}]={"log":{"start":40,"end":100}}
           [1,"time"]={"time_ms":1000}"#,
    ];
    for (partition, lines) in maps.into_iter().enumerate() {
        let produce = format!("produce qute-mirror.0000abcd -K = -p {partition}");
        feed(&cluster, &produce, &lines.replace("ID", &id.to_string()))
            .await
            .expect(0);
    }
    let shown = ok(&cluster, "failover --output raw")
        .await
        .says("can lack 10 records that g")
        .says("can lack 40 records that q");
    assert_eq!(
        shown.text().replace('\t', " "),
        "g t 0 - 20 0 0 1970-01-01T00:00:01Z set\nq t 0 - 5 12 0 1970-01-01T00:00:01Z set\n"
    );
}

/// Commits in partition 0 as a gateway does.
pub(crate) async fn commit_as_kafka(cluster: &Cluster, group: &str, topic: &str, offset: u64) {
    let commit = OffsetCommit::new(topic, 0, offset).metadata(qute_client::raw::KAFKA_FIELD);
    let client = cluster.client().await.unwrap();
    client.groups().commit(group, [commit]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn group_of_kafka_goes_on_in_the_snapshot_of_a_copied_table() {
    let cluster = one().await;
    ok(
        &cluster,
        "topic create a --partitions 1 --config cleanup=compact",
    )
    .await;
    let keys = String::from_iter((0..20).map(|it| format!("{it}=v\n")));
    feed(&cluster, "produce a -K =", &keys).await.expect(0);
    commit_as_kafka(&cluster, "kafka", "a", 5).await;
    ok(&cluster, "group reset native --topic a --to 5 --execute").await;
    ok(
        &cluster,
        &format!("mirror a -e --prefix dr. --to {}", cluster.bootstrap()),
    )
    .await;
    let client = cluster.client().await.unwrap();
    client
        .compactor("dr.a")
        .force(true)
        .compact()
        .await
        .unwrap();
    client.trim("dr.a", 0, 10).await.unwrap();
    for group in ["kafka", "native"] {
        client.groups().delete(group).await.unwrap();
    }

    ok(&cluster, "failover --execute")
        .await
        .says("native will not get the older keys");
    for (group, offset) in [("kafka", 5), ("native", 10)] {
        let offsets = client.groups().offsets(group).await.unwrap();
        assert_eq!(offsets[0].offset, offset, "{group}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn periodic_job_gets_the_ticks_that_a_failover_has_missed() {
    use qute_client::{Periodic, Record, Schedule};

    let (source, copy) = tokio::join!(one(), one());
    let work_until = async |cluster: &Cluster, topic: &str, end_ms: i64| {
        let schedule = Schedule::every(std::time::Duration::from_secs(1)).unwrap();
        let job =
            Periodic::new("report", schedule, Record::to(topic)).catch_up(std::time::Duration::MAX);
        let client = cluster.client().await.unwrap();
        let mut worker = client
            .consumer(topic)
            .queue("q")
            .periodic(job)
            .open()
            .await
            .unwrap();
        let mut tick_ms = 0;
        while tick_ms <= end_ms {
            let tick = within("a tick", worker.next()).await.unwrap().unwrap();
            tick_ms = tick.timestamp_ms;
            tick.ack();
        }
        worker.close(LIMIT).await.unwrap();
    };
    source.create_topic("jobs", 1).await.unwrap();
    work_until(&source, "jobs", 0).await;
    ok(
        &source,
        &format!("mirror jobs -e --prefix dr. --to {}", copy.bootstrap()),
    )
    .await;
    source.stop().await;
    // The outage has to cover a tick.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    ok(&copy, "failover --execute").await;
    work_until(&copy, "dr.jobs", qute_env::time::unix_ms().cast_signed()).await;

    let records = ok(&copy, "consume dr.jobs -o start -e --output json")
        .await
        .json();
    let records = records.as_array().unwrap().iter();
    let ticks = Vec::from_iter(records.map(|it| it["timestamp_ms"].as_u64().unwrap()));
    assert!(
        ticks.len() >= 3 && ticks.windows(2).all(|it| it[1] == it[0] + 1000),
        "{ticks:?}"
    );
}
