//! Brokers that are killed or fail in the middle of a move.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use qute_client::{BrokerId, Client, ReplicaRole};
use qute_log::fs::{Fault, FaultOp};
use qute_proto::ids::TopicId;
use qute_sim::scenario_with;

use crate::harness::*;

const TOPIC: &str = "t";
/// How long a killed broker stays away.
const OUTAGE: Duration = Duration::from_millis(500);

/// The brokers with replicas of the partition; the preferred leader first.
async fn placed(client: &Client) -> Result<Vec<BrokerId>> {
    let topic = client.describe_topic(TOPIC).await?;
    let replicas = topic.partitions[0].replicas.iter();
    let voters = replicas.filter(|it| it.role == ReplicaRole::Voter);
    Ok(voters.map(|it| it.broker).collect())
}

/// What the leader does during a move, as its log names it. Another step completes a change of voters whose leader was killed.
const STEPS: [&str; 5] = [
    "AddLearners",
    "TransferLeadership",
    "SetVoters",
    "RemoveLearners",
    "Finish",
];

#[derive(Clone, Copy, Debug)]
enum Victim {
    Leader,
    Source,
    Target,
    Controller,
}

/// The broker that begins this step next. Steps take milliseconds, so it looks after each one.
async fn next_to_begin(cluster: &Cluster, step: &str) -> usize {
    let mut lines = vec![format!("step={step}")];
    if step == "TransferLeadership" {
        // A replica that stays is the preferred leader, and can get the leadership before that step.
        lines.push("leadership went to the preferred replica".to_owned());
    }
    let mut read: Vec<_> = cluster
        .machines
        .iter()
        .map(|it| it.host.log().len())
        .collect();
    loop {
        sleep(Duration::from_millis(1)).await;
        for (place, machine) in cluster.machines.iter().enumerate() {
            let log = machine.host.log();
            if lines.iter().any(|line| log[read[place]..].contains(line)) {
                return place;
            }
            read[place] = log.len();
        }
    }
}

#[test]
fn target_is_reached_whoever_is_killed_at_any_step() -> Result<()> {
    let log_steps = |options: &mut qute_sim::world::Options| options.debug_target = Some("moves");
    scenario_with(log_steps, async |world| {
        let cluster = Cluster::start(&world, 4).await?;
        cluster.create_topic(TOPIC, 1, 3).await?;
        let load = ClientLoad::start(&cluster, TOPIC).await?;
        let brokers = load.client.brokers().await?;
        let victims = [
            Victim::Leader,
            Victim::Source,
            Victim::Target,
            Victim::Controller,
        ];
        for (step, victim) in STEPS
            .iter()
            .flat_map(|step| victims.map(|victim| (*step, victim)))
        {
            // The leader moves, so that every step is needed.
            let source = poll::until("a leader", LONG, async || {
                let topic = load.client.describe_topic(TOPIC).await?;
                Ok(topic.partitions[0].leader)
            })
            .await?;
            let mut wanted = placed(&load.client).await?;
            let spare = brokers
                .iter()
                .map(|it| it.id)
                .find(|it| !wanted.contains(it));
            let target = spare.context("no broker without a replica")?;
            wanted.retain(|it| *it != source);
            wanted.push(target);

            let moving = {
                let (client, wanted) = (load.client.clone(), wanted.clone());
                qute_env::task::spawn(async move {
                    // The answer can be lost with the controller.
                    while client.move_replicas(TOPIC, 0, &wanted).await.is_err() {}
                })
            };
            let begun = tokio::time::timeout(LONG, next_to_begin(&cluster, step));
            let leader = begun.await.context(step)?;
            let killed = match victim {
                Victim::Leader => leader,
                Victim::Source => cluster.place_of(source)?,
                Victim::Target => cluster.place_of(target)?,
                Victim::Controller => {
                    let controller = load.client.cluster_info().await?.controller;
                    cluster.place_of(controller.context("no controller")?)?
                }
            };
            cluster.machines[killed].kill();
            sleep(OUTAGE).await;
            cluster.machines[killed].start()?;
            moving.await?;
            let what = format!("{step}, {victim:?} was killed: replicas on {wanted:?}");
            poll::until_true(&what, LONG, async || {
                Ok(placed(&load.client)
                    .await
                    .is_ok_and(|placed| placed == wanted))
            })
            .await?;
            cluster.machines[killed].wait_ready().await?;
        }
        let written = load.end().await?;
        let all = f64::from(u32::try_from(written)?);
        poll::until_true("three replicas with all records", LONG, async || {
            let mut complete = 0;
            for machine in &cluster.machines {
                let watermark = machine.sum("qute_partition_high_watermark");
                complete += usize::from(watermark >= all);
            }
            Ok(complete == 3)
        })
        .await?;
        cluster.stop().await?;
        let mut digests = Vec::new();
        for machine in &cluster.machines {
            for checked in machine.check()? {
                ensure!(checked.damage.is_none(), "{}: {checked:?}", machine.name);
                digests.extend(
                    (checked.offsets.end == written).then_some((checked.offsets, checked.digest)),
                );
            }
        }
        ensure!(digests.len() == 3, "{written} records, but {digests:?}");
        ensure!(digests.iter().all(|it| *it == digests[0]), "{digests:?}");
        Ok(())
    })
}

#[test]
fn leader_whose_view_lags_reports_a_reached_target_once() -> Result<()> {
    let log_steps = |options: &mut qute_sim::world::Options| options.debug_target = Some("moves");
    scenario_with(log_steps, async |world| {
        let cluster = Cluster::start(&world, 4).await?;
        cluster.create_topic(TOPIC, 1, 1).await?;
        let client = cluster.client().await?;
        let controller = client.cluster_info().await?.controller;
        let source = placed(&client).await?[0];
        let mut brokers = client.brokers().await?.into_iter().map(|it| it.id);
        let target = brokers.find(|it| Some(*it) != controller && *it != source);
        let target = target.context("no third broker")?;
        let lagging = &cluster.machines[cluster.place_of(target)?];

        let fail = async {
            while lagging
                .replica_dirs(client.describe_topic(TOPIC).await?.id)
                .is_empty()
            {}
            lagging.disk().inject(Fault {
                op: FaultOp::Write,
                path_contains: TopicId::CLUSTER.to_string(),
                skip: 0,
                times: 1,
                errno: libc::EIO,
            });
            anyhow::Ok(())
        };
        let wanted = [target];
        let (moved, failed) = tokio::join!(client.move_replicas(TOPIC, 0, &wanted), fail);
        moved?;
        failed?;
        sleep(Duration::from_secs(3)).await;
        ensure!(
            lagging.waits().contains("has failed"),
            "{}",
            lagging.waits()
        );
        let reports = lagging.host.log().matches("step=Finish").count();
        ensure!(reports == 1, "{reports} reports");
        cluster.stop().await
    })
}

#[test]
fn partition_that_is_written_faster_than_the_copy_limit_is_moved() -> Result<()> {
    const LINES_BEFORE: usize = 10;
    scenario(async |world| {
        let cluster = Cluster::prepare(&world, 3);
        cluster.set("copy_bytes_per_second", &large_line(0).len().to_string());
        cluster.start_some(0..3).await?;
        cluster.create_topic(TOPIC, 1, 1).await?;
        let before: String = (0..LINES_BEFORE).map(large_line).collect();
        cluster.produce(TOPIC, &before).await?;
        let client = cluster.client().await?;
        let source = placed(&client).await?[0];
        let mut brokers = client.brokers().await?.into_iter().map(|it| it.id);
        let wanted = [brokers.find(|it| *it != source).context("one broker")?];

        let began = Instant::now();
        client.move_replicas(TOPIC, 0, &wanted).await?;
        let mut lines = LINES_BEFORE;
        while placed(&client).await? != wanted {
            ensure!(began.elapsed().as_secs() < 20, "the move does not end");
            cluster.produce(TOPIC, &large_line(lines)).await?;
            lines += 1;
            sleep(Duration::from_millis(400)).await;
        }
        let took = began.elapsed();
        ensure!(took.as_secs() >= 5, "no limit: the move took {took:?}");
        ensure!(cluster.consume(TOPIC).await? == (0..lines).map(large_line).collect::<String>());
        cluster.stop().await
    })
}
