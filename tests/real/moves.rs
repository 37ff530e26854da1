//! Replicas that are moved to other brokers while records are written and read.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use qute_client::{BrokerId, Client, ReplicaRole};
use qute_e2e::cluster::Cluster;
use qute_e2e::wait;

use crate::bins;
use crate::writing::ClientLoad;

const TOPIC: &str = "t";
/// How long a killed broker stays away.
const OUTAGE: Duration = Duration::from_millis(500);

/// The names of the brokers with replicas of the partition; the preferred leader first.
async fn placed(client: &Client) -> Result<Vec<BrokerId>> {
    let topic = client.describe_topic(TOPIC).await?;
    let replicas = topic.partitions[0].replicas.iter();
    let voters = replicas.filter(|it| it.role == ReplicaRole::Voter);
    Ok(voters.map(|it| it.broker).collect())
}

#[test]
fn all_replicas_move_to_other_brokers_under_load() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 5)?;
    cluster.create_topic(TOPIC, 1, 3)?;
    let load = ClientLoad::start(&cluster, TOPIC)?;
    let before = load.runtime.block_on(placed(&load.client))?;
    let brokers = load.runtime.block_on(load.client.brokers())?;
    let others = brokers.iter().filter(|it| !before.contains(&it.id));
    let mut names: Vec<String> = others.map(|it| it.name.clone()).collect();
    let staying = brokers.iter().find(|it| it.id == before[2]);
    names.push(staying.context("no broker")?.name.clone());
    let to = names.join(",");
    let moved = cluster.qute(["partition", "move", TOPIC, "0", "--to", &to]);
    moved.run()?.ok()?;
    let after = load.runtime.block_on(placed(&load.client))?;
    let expected: Vec<BrokerId> = names
        .iter()
        .filter_map(|name| brokers.iter().find(|it| it.name == *name).map(|it| it.id))
        .collect();
    ensure!(after == expected, "{after:?}, not {expected:?}");
    // The brokers that have no replica any more delete the files.
    for broker in &before[..2] {
        let place = cluster.place_of(&broker.to_string())?;
        let dir = cluster.node(place)?.dir().to_owned();
        wait::until_true("the files to be deleted", wait::LONG, || {
            Ok(crate::impaired::segments(&dir, false)?.is_empty())
        })?;
    }
    load.end()?;
    cluster.stop()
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

pub(crate) fn controller(cluster: &Cluster) -> Result<usize> {
    let info = cluster.qute(["cluster", "info", "--output", "json"]);
    let info = info.run()?.json()?;
    cluster.place_of(info["controller"].as_str().context("no controller")?)
}

/// How often each broker has begun this step.
fn begun(cluster: &Cluster, step: &str) -> Result<Vec<usize>> {
    let mut lines = vec![format!("step={step}")];
    if step == "TransferLeadership" {
        // A replica that stays is the preferred leader, and can get the leadership before that step.
        lines.push("leadership went to the preferred replica".to_owned());
    }
    let logs = cluster.nodes.iter().map(|node| {
        let log = node.log()?;
        Ok(lines.iter().map(|line| log.matches(line).count()).sum())
    });
    logs.collect()
}

#[test]
fn target_is_reached_whoever_is_killed_at_any_step() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 4)?;
    for node in &mut cluster.nodes {
        node.set_wrap(&[
            "env",
            "QUTE_LOG=info,qute_broker::cluster::member::moves=debug",
        ]);
    }
    cluster.start_all()?;
    cluster.create_topic(TOPIC, 1, 3)?;
    let load = ClientLoad::start(&cluster, TOPIC)?;
    let brokers = load.runtime.block_on(load.client.brokers())?;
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
        let source = wait::until("a leader", wait::LONG, || {
            let topic = load.runtime.block_on(load.client.describe_topic(TOPIC))?;
            Ok(topic.partitions[0].leader)
        })?;
        let mut wanted = load.runtime.block_on(placed(&load.client))?;
        let spare = brokers
            .iter()
            .map(|it| it.id)
            .find(|it| !wanted.contains(it));
        let target = spare.context("no broker without a replica")?;
        wanted.retain(|it| *it != source);
        wanted.push(target);
        let before = begun(&cluster, step)?;
        let moving = {
            let (client, wanted) = (load.client.clone(), wanted.clone());
            load.runtime.spawn(async move {
                // The answer can be lost with the controller.
                while client.move_replicas(TOPIC, 0, &wanted).await.is_err() {}
            })
        };
        let leader = wait::until(step, wait::LONG, || {
            let now = begun(&cluster, step)?;
            Ok(now
                .iter()
                .zip(&before)
                .position(|(now, before)| now > before))
        })?;
        let killed = match victim {
            Victim::Leader => leader,
            Victim::Source => cluster.place_of(&source.to_string())?,
            Victim::Target => cluster.place_of(&target.to_string())?,
            Victim::Controller => controller(&cluster)?,
        };
        cluster.node(killed)?.kill()?;
        wait::rest_until(Instant::now() + OUTAGE);
        cluster.start_one(killed)?;
        load.runtime.block_on(moving)?;
        let what = format!("{step}, {victim:?} was killed: replicas on {wanted:?}");
        wait::until_true(&what, wait::LONG, || {
            Ok(load
                .runtime
                .block_on(placed(&load.client))
                .is_ok_and(|placed| placed == wanted))
        })?;
        cluster.node(killed)?.wait_ready()?;
    }
    let written = load.end()?;
    let all = f64::from(u32::try_from(written)?);
    wait::until_true("three replicas with all records", wait::LONG, || {
        let mut complete = 0;
        for node in &cluster.nodes {
            let watermark = node.metrics()?.sum("qute_partition_high_watermark");
            complete += usize::from(watermark >= all);
        }
        Ok(complete == 3)
    })?;
    cluster.stop_all()?;
    let mut digests = crate::repair::digests(&cluster)?;
    digests.retain(|(offsets, _)| offsets.end == written);
    ensure!(digests.len() == 3, "{written} records, but {digests:?}");
    ensure!(digests.iter().all(|it| *it == digests[0]), "{digests:?}");
    Ok(())
}
