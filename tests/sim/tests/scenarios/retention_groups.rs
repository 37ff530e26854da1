//! Retention waits for the groups that a topic names, and the memory of finished work does not expire (S29).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use qute_client::raw::retention::{hold, release};
use qute_client::{
    ConsumedRecord, ErrorKind, HandlerError, Position, ProducerConfig, ReadError, Record,
    RunPolicy, partition_of,
};
use tokio::time::timeout;

use crate::harness::*;

/// Retention has looked at each partition at least once in this time.
const RUN: Duration = Duration::from_secs(40);
const RECORDS: usize = 12;

/// Topic `t`, in which each record fills a segment and expires after a second.
async fn create(cluster: &Cluster, replicas: u32, groups: &str) -> Result<()> {
    let settings = format!(
        "--config segment_bytes=64KiB --config retention_ms=1s --config retention_groups={groups}"
    );
    let line = format!("topic create t --partitions 1 --replicas {replicas} {settings}");
    cluster.run(&line).await?.says("has not read topic t")?;
    Ok(())
}

async fn fill(cluster: &Cluster) -> Result<()> {
    for number in 0..RECORDS {
        cluster.produce("t", &large_line(number)).await?;
    }
    Ok(())
}

async fn reset(cluster: &Cluster, group: &str, offset: u64) -> Result<()> {
    let line = format!("group reset {group} --topic t --to {offset} --execute");
    cluster.run(&line).await.map(drop)
}

/// The log start after the next run of retention.
async fn log_start(cluster: &Cluster) -> Result<u64> {
    sleep(RUN).await;
    poll::until("the log start", LONG, async || {
        Ok(cluster.describe_topic("t").await?.partitions[0].log_start_offset)
    })
    .await
}

async fn copy(input: ConsumedRecord) -> Result<[Record; 1], HandlerError> {
    Ok([input.copy_to("out")])
}

#[test]
fn s29_slowest_group_holds_records_through_a_new_leader_a_move_and_a_restart() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::prepare(&world, 4);
        cluster.set_founders(3);
        cluster.set("group_offsets_retention_ms", "20000");
        cluster.start_some(0..3).await?;
        create(&cluster, 3, "fast,slow").await?;
        fill(&cluster).await?;
        reset(&cluster, "fast", 9).await?;
        assert_eq!(log_start(&cluster).await?, 0, "one group does not exist");

        reset(&cluster, "slow", 2).await?;
        let leader = cluster.place_of(cluster.busiest_leader("t").await?)?;
        cluster.machines[leader].kill();
        assert_eq!(log_start(&cluster).await?, 2, "under a new leader");

        cluster.start_some(leader..leader + 1).await?;
        cluster.start_some(3..4).await?;
        cluster.run("partition move t 0 --to b3,b0,b1").await?;
        cluster
            .run("partition lead t 0 --on b3 --timeout 50s")
            .await?;
        reset(&cluster, "slow", 4).await?;
        assert_eq!(log_start(&cluster).await?, 4, "after a move");

        cluster.machines.iter().for_each(Machine::kill);
        cluster.start_some(0..4).await?;
        assert_eq!(log_start(&cluster).await?, 4, "after a restart");

        cluster.run("group delete slow").await?;
        cluster.run("topic trim t --before 5 -p 0").await?;
        assert_eq!(
            log_start(&cluster).await?,
            5,
            "a deleted group holds all but what is trimmed"
        );

        // The replica that has missed the change leads next.
        cluster.machines[0].terminate().await?;
        cluster
            .run("topic alter t --set retention_groups=fast")
            .await?;
        cluster.start_some(0..1).await?;
        cluster
            .run("partition lead t 0 --on b0 --timeout 50s")
            .await?;
        assert_eq!(
            log_start(&cluster).await?,
            9,
            "the idle group has not expired"
        );
        let topic = cluster.describe_topic("t").await?.id.to_string();
        poll::until_true("all replicas to free the space", 3 * LONG, async || {
            Ok([0, 1, 3].iter().all(|place| {
                let files = cluster.machines[*place].disk().file_sizes();
                let full = files.iter().filter(|(path, bytes)| {
                    *bytes >= 70_000 && path.to_string_lossy().contains(&topic)
                });
                (3..=5).contains(&full.count())
            }))
        })
        .await?;
        cluster.stop().await
    })
}

#[test]
fn concurrent_holds_all_count_and_deletions_warn_of_what_an_archive_lacks() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        cluster.create_topic("t", 1, 1).await?;
        let (client, topic) = (cluster.client().await?, cluster.describe_topic("t").await?);
        let groups = ["1", "2", "3", "4", "5", "6", "7", "qute-archive"];
        futures::future::try_join_all(groups.map(|it| hold(&client, &topic, it))).await?;
        let refused = hold(&client, &topic, "9")
            .await
            .err()
            .context("nine groups")?;
        ensure!(refused.to_string().contains("at most 8"), "{refused}");
        futures::future::try_join_all(groups[1..7].iter().map(|it| release(&client, &topic, it)))
            .await?;
        assert_eq!(
            client.describe_topic("t").await?.config["retention_groups"],
            "1,qute-archive"
        );

        cluster.produce("t", "a\nb\nc\nd\ne\n").await?;
        reset(&cluster, "qute-archive", 2).await?;
        // It returns once all coordinators answer.
        client.groups().list().await?;
        ensure!(
            cluster
                .run("topic trim t --before 2")
                .await?
                .says("archive")
                .is_err()
        );
        cluster
            .run("topic trim t --before 3")
            .await?
            .says("qute-archive is not known to have taken 1 record")?;
        cluster
            .run("topic delete t")
            .await?
            .says("taken 2 records")?;

        cluster.create_topic("t", 1, 1).await?;
        let late = hold(&client, &topic, "1").await;
        assert_eq!(late.map_err(|it| it.kind()), Err(ErrorKind::NotFound));
        release(&client, &topic, "1").await?;
        cluster.stop().await
    })
}

#[test]
fn snapshots_match_no_pattern_and_do_not_outlive_their_table() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let client = cluster.client().await?;
        for partitions in 1..=3 {
            let line = format!("topic create t --partitions {partitions} --config cleanup=compact");
            cluster.run(&line).await?.says("auto_compact is true")?;
            assert_eq!(client.compactor("t").compact().await?.len(), partitions);
            let listed = qute_client::raw::list_topics(&client).await?;
            assert_eq!(
                Vec::from_iter(listed.iter().map(|it| it.is_hidden)),
                [false, true]
            );
            cluster
                .run("topic delete t")
                .await?
                .says("the brokers delete topic t.snapshot")?;
            // Scripts for earlier releases do this.
            if partitions == 2 {
                cluster.run("topic delete t.snapshot").await?;
            }
        }
        sleep(Duration::from_secs(601)).await;
        ensure!(client.list_topics().await?.is_empty());
        cluster.stop().await
    })
}

#[test]
fn s29_compacted_topic_loses_only_what_its_compactor_has_committed() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let line = "topic create t --partitions 1 --config cleanup=compact --config segment_bytes=64KiB --config retention_ms=1s --config retention_bytes=1";
        cluster.run(line).await?.says("keeps all records")?;
        fill(&cluster).await?;
        assert_eq!(log_start(&cluster).await?, 0);
        reset(&cluster, "qute-compact", 4).await?;
        assert_eq!(log_start(&cluster).await?, 4);

        let grown = cluster.qute(["topic", "add-partitions", "t", "2"]).await?;
        grown.expect(1)?.says("cleanup=compact")?;
        cluster
            .run("topic trim t --before 5 --dry-run")
            .await?
            .says("--accept-loss")?;
        cluster.create_topic("t.snapshot", 1, 1).await?;
        cluster.produce("t.snapshot", "a\n").await?;
        cluster
            .run("topic trim t.snapshot --before 1")
            .await?
            .says("snapshots of topic t")?;
        cluster
            .run("topic delete t")
            .await?
            .says("still has its snapshots")?;
        cluster.stop().await
    })
}

#[test]
fn s29_coordinator_that_does_not_answer_keeps_records_from_age_but_not_from_size() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::prepare(&world, 3);
        let net = PeerNet::before(&cluster)?;
        cluster.start_all().await?;
        create(&cluster, 1, "first").await?;
        fill(&cluster).await?;
        reset(&cluster, "first", 0).await?;
        // The leader is the controller, so that it can confirm the settings while it is cut off from the coordinator.
        let controller = cluster.client().await?.cluster_info().await?.controller;
        let leader = cluster.place_of(controller.context("no controller")?)?;
        cluster
            .run(&format!("partition move t 0 --to b{leader}"))
            .await?;
        let (coordinator, home) = ((leader + 1) % 3, partition_of(b"g", 16));
        cluster
            .run(&format!(
                "partition lead __groups {home} --on b{coordinator}"
            ))
            .await?;
        cluster
            .run("topic alter t --set retention_ms=1d --set retention_groups=g")
            .await?;
        reset(&cluster, "g", 9).await?;

        net.cut_between(leader, coordinator);
        cluster.run("topic alter t --set retention_ms=1s").await?;
        assert_eq!(log_start(&cluster).await?, 0);
        cluster
            .run("topic alter t --set retention_bytes=690kB")
            .await?
            .says("does not wait")?;
        assert_eq!(log_start(&cluster).await?, 2);
        net.heal();
        assert_eq!(log_start(&cluster).await?, 9);
        cluster.stop().await
    })
}

#[test]
fn delayed_and_parked_jobs_of_a_named_queue_outlive_retention_and_expiry() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::prepare(&world, 1);
        cluster.set("group_offsets_retention_ms", "5000");
        cluster.start_all().await?;
        create(&cluster, 1, "q").await?;
        let client = cluster.client().await?;
        let producer = client.producer(ProducerConfig::default())?;
        let job = Record::to("t").value(large_line(0));
        producer
            .send(job.clone().deliver_at(qute_env::time::wall_clock() + RUN))
            .await?;
        producer.send(job.key("bad")).await?;
        fill(&cluster).await?;
        let work = async |fails: bool| {
            let handle = move |job: ConsumedRecord| async move {
                ensure!(!fails || job.key.is_none(), "it fails");
                Ok(())
            };
            let worker = client.consumer("t").queue("q").open().await?;
            let policy = RunPolicy::default().attempts_max(1).keep_going(true);
            let report = worker
                .run(policy, handle, sleep(Duration::from_secs(5)))
                .await?;
            anyhow::Ok((report.handled, report.parked))
        };
        assert_eq!(work(true).await?, (12, 1));
        assert_eq!(log_start(&cluster).await?, 0);
        assert_eq!(work(true).await?, (1, 0), "the delayed job");
        cluster.read("t", |it| it.group("viewer")).await?;
        cluster.run("group delete viewer").await?;
        assert_eq!(log_start(&cluster).await?, 1);
        let parked = qute_client::group::JobFilter::job(("t", 0), 1);
        client.groups().run_jobs_now("q", parked).await?;
        assert_eq!(work(false).await?, (1, 0), "the parked job");
        assert_eq!(log_start(&cluster).await?, 14);
        cluster.stop().await
    })
}

#[test]
fn transform_keeps_its_group_from_expiry_and_from_other_members() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::prepare(&world, 1);
        cluster.set("group_offsets_retention_ms", "5000");
        cluster.start_all().await?;
        cluster.create_topic("t", 1, 1).await?;
        cluster.create_topic("out", 1, 1).await?;
        let client = cluster.client().await?;
        let member = || client.consumer("t").group("g").open();
        let stop = || sleep(Duration::from_secs(5));

        // The ordinary member joins before the group is a transform's, and has no partition.
        let first = member().await?;
        sleep(Duration::from_secs(1)).await;
        let mut ordinary = member().await?;
        cluster.produce("t", "a\nb\n").await?;
        let (report, read) = tokio::join!(
            first.transform(RunPolicy::default(), copy, stop()),
            timeout(Duration::from_secs(4), ordinary.next())
        );
        assert_eq!(report?.handled, 2);
        ensure!(matches!(read?, Some(Err(ReadError::Fatal(_)))));
        drop(ordinary);

        cluster.read("t", |it| it.group("control")).await?;
        cluster.run("topic trim t --before end").await?;
        sleep(RUN).await;
        assert_eq!(
            client.groups().list().await?.len(),
            1,
            "only the control expires"
        );
        let again = member()
            .await?
            .transform(RunPolicy::default(), copy, stop());
        assert_eq!(again.await?.handled, 0);

        let worker = || {
            client
                .consumer("t")
                .start(Position::Start)
                .queue("g")
                .open()
        };
        let advice = "group reset g --to +0 --execute";
        ensure!(
            worker()
                .await
                .is_err_and(|it| it.to_string().contains(advice))
        );
        cluster.run(advice).await?;
        worker().await?.close(LONG).await?;
        client.delete_topic("t").await?;
        poll::until_true("the group to go with its topic", LONG, async || {
            Ok(client.groups().list().await?.is_empty())
        })
        .await?;
        cluster.stop().await
    })
}
