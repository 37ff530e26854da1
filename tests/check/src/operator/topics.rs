//! Creates, alters, trims and deletes topics, and tells the history of it.
//!
//! A short retention excuses the loss of records, so most topics keep everything, and the first one always does.
//! So does a topic under an old name: its final read says which records went to it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use qute_client::{OffsetSpec, Result, TopicChanges, TopicDescription, TopicSpec};
use qute_proto::partition::FENCE_DELAY_MAX;

use crate::cluster::Cluster;
use crate::deployment::Status;
use crate::dice::Dice;
use crate::history::{Change, DEAD_LETTERS, Event, FIRST_TOPIC, Outcome, is_foreign};
use crate::plan::TopicOperation;
use crate::storm::Storm;

const TOPICS_MAX: usize = 4;
/// No partitions are added to a topic that has so many.
const PARTITIONS_MAX: u32 = 4;
/// Healthy brokers have usually applied a command of `__cluster` after this time.
const SPREAD_WITHIN: Duration = Duration::from_millis(200);

type Settings = BTreeMap<String, String>;

pub(super) async fn perform(
    cluster: &Cluster,
    storm: &Storm,
    operation: TopicOperation,
) -> Result<()> {
    let (client, dice) = (cluster.client(), &cluster.dice);
    let mut topics = client.list_topics().await?;
    topics.retain(|it| it.name != DEAD_LETTERS && !is_foreign(&it.name));
    let Some(topic) = dice.pick(&topics) else {
        return Ok(());
    };
    let name = topic.name.as_str();
    let keeps_all = |setting| topic.config.get(setting).is_none_or(|it| it == "-1");
    let is_second = cluster.history.is_replaced(name);
    let short_percent = if is_second {
        0
    } else if keeps_all("retention_ms") && keeps_all("retention_bytes") {
        35
    } else {
        10
    };
    match operation {
        TopicOperation::Create if topics.len() < TOPICS_MAX => {
            create(cluster, dice.within(1..=2)).await
        }
        TopicOperation::Delete | TopicOperation::Trim if is_second => Ok(()),
        TopicOperation::Delete if name == FIRST_TOPIC => Ok(()),
        TopicOperation::Delete if !cluster.plan.has_forced_recovery && dice.percent(60) => {
            recreate(cluster, storm, topic).await
        }
        TopicOperation::Delete if topics.len() > 2 => {
            let index = delete(cluster, name).await?;
            note_if_known(cluster, name, index).await;
            Ok(())
        }
        TopicOperation::Create | TopicOperation::Delete => Ok(()),
        TopicOperation::Alter if dice.percent(30) => alter(cluster, name, segments(cluster)).await,
        TopicOperation::Alter => alter(cluster, name, retention(dice, name, short_percent)).await,
        TopicOperation::AlterBurst => {
            for _ in 0..dice.logarithmic(3..=62) {
                alter(cluster, name, segments(cluster)).await?;
                if !storm.lasts(dice.millis(0..=2)).await {
                    break;
                }
            }
            alter(cluster, name, retention(dice, name, short_percent)).await
        }
        TopicOperation::Trim => trim(cluster, topic).await,
        TopicOperation::AddPartitions => {
            // S32: most often to the transform's output.
            let output = topics
                .iter()
                .find(|it| it.name == FIRST_TOPIC && dice.percent(40));
            add_partitions(cluster, output.unwrap_or(topic)).await
        }
    }
}

/// Returns an index of `__cluster` that has the deletion.
async fn delete(cluster: &Cluster, topic: &str) -> Result<u64> {
    let change = Change::DeleteTopic {
        topic: topic.to_owned(),
    };
    let client = cluster.client();
    call(
        cluster,
        "delete_topic",
        None,
        change,
        client.delete_topic(topic),
    )
    .await?;
    Ok(client.cluster_index())
}

/// S40: tells the history if no running broker has missed the deletion.
async fn note_if_known(cluster: &Cluster, topic: &str, index: u64) {
    let knows = |machine: usize| async move {
        let status = cluster.deployment.status(machine).await;
        if matches!(status, Status::Down | Status::Exited(_)) {
            return true;
        }
        tokio::time::sleep(SPREAD_WITHIN).await;
        let client = cluster.client();
        let status = client
            .broker_status(&cluster.machines[machine].address)
            .await;
        status.is_ok_and(|it| it.view.cluster_index >= index)
    };
    let answers = join_all((0..cluster.machines.len()).map(knows)).await;
    if !answers.contains(&false) {
        cluster.count("topics.deletion_known");
        cluster.history.record(Event::DeletionKnown(topic.into()));
    }
}

/// Deletes a topic, and creates another one under its name.
async fn recreate(cluster: &Cluster, storm: &Storm, old: &TopicDescription) -> Result<()> {
    let index = delete(cluster, &old.name).await?;
    let noted = note_if_known(cluster, &old.name, index);
    futures::future::join(noted, create_again(cluster, storm, old))
        .await
        .1
}

async fn create_again(cluster: &Cluster, storm: &Storm, old: &TopicDescription) -> Result<()> {
    let Cluster { dice, history, .. } = cluster;
    let name = old.name.as_str();
    storm.lasts(dice.millis(0..=2000)).await;
    history.note_replaced(name, old.id);
    cluster.count("topics.created_again");
    create_with(
        cluster,
        name.to_owned(),
        dice.within(1..=3),
        retention(dice, name, 0),
    )
    .await?;
    history.note_recreation(name, cluster.client().cluster_index());
    // Probes use the operator's client.
    history.record(Event::Informed("probe".into(), name.into()));
    Ok(())
}

/// Creates a topic under a new name.
pub(crate) async fn create(cluster: &Cluster, partitions: u32) -> Result<()> {
    let topic = format!("t{}", cluster.count("topics"));
    let retention = retention(&cluster.dice, &topic, 50);
    create_with(cluster, topic, partitions, retention).await
}

pub(crate) async fn create_dead_letters(cluster: &Cluster) -> Result<()> {
    create_with(
        cluster,
        DEAD_LETTERS.to_owned(),
        1,
        settings([("retention_ms", -1)]),
    )
    .await
}

async fn create_with(
    cluster: &Cluster,
    topic: String,
    partitions: u32,
    mut settings: Settings,
) -> Result<()> {
    let dice = &cluster.dice;
    settings.extend(segments(cluster));
    let replicas = match topic.as_str() {
        FIRST_TOPIC | DEAD_LETTERS => cluster.replicas().first(),
        _ => dice.pick(cluster.replicas()),
    };
    let spec = TopicSpec {
        // Three is also what the cluster chooses.
        replicas: replicas.copied().filter(|it| *it != 3 || dice.percent(50)),
        config: settings.clone(),
        ..TopicSpec::new(&topic).partitions(partitions)
    };
    let change = Change::CreateTopic {
        topic,
        partitions,
        settings,
    };
    call(
        cluster,
        "create_topic",
        None,
        change,
        cluster.client().create_topic(spec),
    )
    .await
}

pub(super) async fn alter(cluster: &Cluster, topic: &str, settings: Settings) -> Result<()> {
    let changes = TopicChanges {
        set: settings.clone(),
        ..TopicChanges::new()
    };
    let change = Change::AlterTopic {
        topic: topic.to_owned(),
        settings,
    };
    call(
        cluster,
        "alter_topic",
        None,
        change,
        cluster.client().alter_topic(topic, changes),
    )
    .await
}

async fn add_partitions(cluster: &Cluster, topic: &TopicDescription) -> Result<()> {
    let present = topic.partitions.last().map_or(0, |it| it.partition + 1);
    if present >= PARTITIONS_MAX {
        return Ok(());
    }
    let (client, partitions) = (cluster.client(), present + cluster.dice.within(1..=2));
    let change = Change::AddPartitions {
        topic: topic.name.clone(),
        partitions,
    };
    if cluster.dice.percent(75) {
        let (grown, limit) = (
            client.grow_topic(&topic.name, partitions),
            client.config().call_timeout + FENCE_DELAY_MAX,
        );
        return call_within(cluster, "add_partitions", None, change, limit, grown).await;
    }
    let added = client.add_partitions(&topic.name, partitions);
    call(cluster, "add_partitions", None, change, added).await
}

async fn trim(cluster: &Cluster, topic: &TopicDescription) -> Result<()> {
    let (client, dice) = (cluster.client(), &cluster.dice);
    // One partition keeps all its records, so that the loss of old ones shows in every run.
    let Some(chosen) = dice.pick(
        topic
            .partitions
            .iter()
            .skip(usize::from(topic.name == FIRST_TOPIC)),
    ) else {
        return Ok(());
    };
    let (partition, leader) = (chosen.partition, cluster.machine_of(chosen.leader));
    for listed in client
        .list_offsets(&topic.name, &[(partition, OffsetSpec::End)])
        .await?
    {
        let (start, end) = (listed.log_start_offset, listed.high_watermark);
        let before = start + (end - start) * dice.within(20..=110).min(100) / 100;
        let change = Change::Trim {
            topic: topic.name.clone(),
            partition,
            before,
        };
        call(
            cluster,
            "trim",
            leader,
            change,
            client.trim(&topic.name, partition, before),
        )
        .await?;
    }
    Ok(())
}

async fn call<T>(
    cluster: &Cluster,
    name: &'static str,
    machine: Option<usize>,
    change: Change,
    call: impl Future<Output = Result<T>>,
) -> Result<()> {
    let limit = cluster.client().config().call_timeout;
    call_within(cluster, name, machine, change, limit, call).await
}

async fn call_within<T>(
    cluster: &Cluster,
    name: &'static str,
    machine: Option<usize>,
    change: Change,
    limit: Duration,
    call: impl Future<Output = Result<T>>,
) -> Result<()> {
    cluster.announce(name, machine, &change);
    let history = &cluster.history;
    let change = history.begin(change);
    let result = history.timed("operator", name, limit, call).await;
    cluster.late_calls().await;
    history.end(change, Outcome::of(&result));
    result.map(drop)
}

fn retention(dice: &Dice, topic: &str, short_percent: u32) -> Settings {
    let (ms, bytes) = if topic != FIRST_TOPIC && dice.percent(short_percent) {
        dice.one_of([
            (2000, -1),
            (5000, -1),
            (20_000, -1),
            (-1, 16 << 10),
            (-1, 256 << 10),
        ])
    } else {
        dice.one_of([(-1, -1), (-1, -1), (-1, 100 << 30), (3_000_000_000, -1)])
    };
    settings([("retention_ms", ms), ("retention_bytes", bytes)])
}

fn segments(cluster: &Cluster) -> Settings {
    let Cluster { dice, plan, .. } = cluster;
    settings([
        (
            "segment_bytes",
            plan.segment_bytes_min * dice.one_of([1, 1, 1, 3, 16]),
        ),
        (
            "segment_ms",
            dice.one_of([1000, 5000, 86_400_000, 86_400_000]),
        ),
    ])
}

pub(super) fn settings<const N: usize>(values: [(&str, i64); N]) -> Settings {
    values
        .map(|(name, value)| (name.to_owned(), value.to_string()))
        .into()
}
