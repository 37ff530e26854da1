//! Observes the cluster until the liveness checkers are content, or their time is up.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use qute_client::{ReplicaRole, TopicDescription};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::deployment::Status;
use crate::liveness::observation::{Broker, Condition, Observation, Partition};
use crate::liveness::{health, metrics, moves, readiness, replacement, writes};
use crate::report::Violation;
use crate::samples::Samples;
use crate::targets::Targets;
use crate::work;

/// A follower gives up a silent leader after 45 s at the latest (S14).
const WRITES_LIMIT: Duration = Duration::from_secs(75);
/// A failed replica is opened again every 5 minutes.
const REOPEN_LIMIT: Duration = Duration::from_secs(360);
/// A failed replica is replaced, and a stalled one is no longer reported, after 15 minutes.
pub(crate) const SETTLE_LIMIT: Duration = Duration::from_secs(20 * 60);

/// Pauses that grow with the time waited.
struct Deadline {
    began: Instant,
    limit: Duration,
}

impl Deadline {
    fn new(cluster: &Cluster, limit: Duration) -> Self {
        Self {
            began: Instant::now(),
            limit: limit + cluster.plan.slack * 6,
        }
    }

    /// Waits for the next attempt, or returns the violation if the time is up.
    async fn retry(&self, cluster: &Cluster, mut violation: Violation) -> Result<(), Violation> {
        let waited = self.began.elapsed();
        tracing::debug!("waiting: {violation}");
        if waited < self.limit {
            sleep(Duration::from_millis(300) + waited / 6).await;
            return Ok(());
        }
        let faults = cluster.truth.lock().faults.clone();
        violation.message += &format!(
            "\n  after {} s, with the faults {faults:?}",
            waited.as_secs()
        );
        for broker in brokers(cluster).await {
            violation.message += &format!("\n  {broker:?}");
        }
        Err(violation)
    }
}

/// Waits until each partition that has a quorum has taken a write.
pub(crate) async fn expect_writes(cluster: &Cluster) -> Result<(), Violation> {
    tracing::info!("check: writes");
    let waits_for_reopening = {
        let truth = cluster.truth.lock();
        truth.may_have_failed_replicas || truth.machines.iter().any(|it| it.disk.is_damaged)
    };
    let deadline = Deadline::new(
        cluster,
        WRITES_LIMIT + REOPEN_LIMIT * waits_for_reopening.into(),
    );
    let mut probes = BTreeMap::new();
    while let Err(violation) = try_writes(cluster, &mut probes).await {
        deadline.retry(cluster, violation).await?;
    }
    Ok(())
}

async fn try_writes(cluster: &Cluster, probes: &mut writes::Probes) -> Result<(), Violation> {
    let seen = observe(cluster).await?;
    let producer = &cluster.producer();
    let mut sent = Vec::new();
    for it in writes::unproven(&seen, probes) {
        sent.push(async move {
            let written = work::probe(&cluster.history, producer, &it.topic, it.number).await;
            (
                it.name(),
                written.map(drop).map_err(|error| error.to_string()),
            )
        });
    }
    probes.extend(join_all(sent).await);
    writes::check(&seen, probes)
}

/// Waits until the cluster has done all that it can, and reports the truth. No fault may be present, but brokers
/// may be dead.
pub(crate) async fn expect_settled(cluster: &Cluster) -> Result<(), Violation> {
    tracing::info!("check: settled");
    let mut deadline = Deadline::new(cluster, SETTLE_LIMIT);
    while let Err(violation) = check_settled(cluster).await {
        let is_up = deadline.began.elapsed() >= deadline.limit;
        if is_up && deadline.limit < 4 * SETTLE_LIMIT && is_copying(cluster).await {
            deadline.limit += SETTLE_LIMIT;
        }
        deadline.retry(cluster, violation).await?;
    }
    Ok(())
}

/// Whether new replicas get on. At the lowest `copy_bytes_per_second`, a large partition needs more than the limit.
async fn is_copying(cluster: &Cluster) -> bool {
    let copied = async || {
        let info = cluster.client().cluster_info().await.ok()?;
        let copies = info.unsettled.iter().flat_map(|it| &it.copies);
        Some(copies.map(|it| it.copied_bytes).sum::<u64>())
    };
    let before = copied().await;
    sleep(Duration::from_secs(30)).await;
    let after = copied().await;
    before
        .zip(after)
        .is_some_and(|(before, after)| after > before + (1 << 20))
}

async fn check_settled(cluster: &Cluster) -> Result<(), Violation> {
    let seen = observe(cluster).await?;
    moves::check(&seen)?;
    replacement::check(&seen)?;
    health::check(&seen)?;
    let unready = cluster.client().unready_brokers(&seen.listed).await;
    let unready: BTreeSet<_> = unready.iter().map(|it| it.id).collect();
    readiness::check(&seen, &unready)?;
    let scrapes = cluster.all().filter_map(|it| cluster.deployment.scrape(it));
    metrics::check(
        &seen,
        &Vec::from_iter(scrapes.map(|it| Samples::parse(&it))),
    )?;
    let mut truth = cluster.truth.lock();
    if seen.brokers.iter().all(Broker::is_ready) {
        truth.note_ready();
    }
    if seen.is_healed() {
        truth.targets = Targets::default();
    }
    Ok(())
}

/// What an operator asks before going on to the next broker (S30).
pub(crate) async fn are_all_ready(cluster: &Cluster) -> bool {
    let brokers = brokers(cluster).await;
    let is_ready = brokers.iter().all(|it| it.is_ready() && it.id.is_some());
    let mut truth = cluster.truth.lock();
    if is_ready && truth.faults.is_empty() {
        truth.note_ready();
    }
    is_ready
}

async fn observe(cluster: &Cluster) -> Result<Observation, Violation> {
    let client = cluster.client();
    let silent =
        |error| Violation::new("health", format!("the cluster gives no metadata: {error}"));
    let info = client.cluster_info().await.map_err(silent)?;
    if !info.formed || info.controller.is_none() {
        return Err(Violation::new("writes", "`__cluster` has no leader"));
    }
    client
        .wait_for_index(info.cluster_index)
        .await
        .map_err(silent)?;
    let topics = client.list_all_topics().await.map_err(silent)?;
    let brokers = brokers(cluster).await;
    let mut faults = info.faults;
    faults.retain(|fault| !is_journal_of_failed_disk(cluster, fault));
    let targets = &cluster.truth.lock().targets;
    let partitions = topics.iter().flat_map(|topic| partitions(topic, targets));
    let mut seen = Observation {
        brokers,
        replaces_dead_brokers: cluster.plan.replaces_dead_brokers(),
        partitions: partitions.collect(),
        listed: info.brokers,
        unsettled: info.unsettled,
        faults,
        waits: info.waits,
    };
    seen.note_cancelled_moves();
    Ok(seen)
}

/// S4: an error of the journal itself, or of its replay, freezes it until the next start, so that report stays true after the disk is healed.
fn is_journal_of_failed_disk(cluster: &Cluster, fault: &str) -> bool {
    cluster.all().any(|machine| {
        let disk = cluster.truth.lock().machines[machine].disk;
        let report = format!("{}: its journal is off", cluster.machines[machine].address);
        (disk.has_failed_since_start || disk.is_damaged)
            && fault.starts_with(&report)
            && fault.contains("restart the broker")
    })
}

fn partitions(topic: &TopicDescription, targets: &Targets) -> impl Iterator<Item = Partition> {
    topic.partitions.iter().map(|partition| {
        let with_role = |role| -> Vec<_> {
            let replicas = partition.replicas.iter().filter(|it| it.role == role);
            replicas.map(|it| it.broker).collect()
        };
        let (voters, learners) = (
            with_role(ReplicaRole::Voter),
            with_role(ReplicaRole::Learner),
        );
        Partition {
            topic: topic.name.clone(),
            number: partition.partition,
            leader: partition.leader,
            abandoned: targets.abandoned(&topic.name, partition.partition, &voters, &learners),
            replicas_min: targets.replicas_min(&topic.name, partition.partition, &voters),
            voters,
            learners,
            replicas_wanted: topic.config.get("replicas").and_then(|it| it.parse().ok()),
        }
    })
}

async fn brokers(cluster: &Cluster) -> Vec<Broker> {
    join_all(cluster.all().map(|machine| broker(cluster, machine))).await
}

async fn broker(cluster: &Cluster, machine: usize) -> Broker {
    let status = cluster.deployment.status(machine).await;
    if cluster.id(machine).is_none()
        && matches!(status, Status::Running { .. })
        && let Ok(answer) = cluster
            .client()
            .broker_status(&cluster.machines[machine].address)
            .await
    {
        tracing::info!(machine, broker = %answer.id, "a new broker answers");
        cluster.truth.lock().machines[machine].id = Some(answer.id);
    }
    let truth = cluster.truth.lock();
    let state = &truth.machines[machine];
    let condition = match truth.faults_of(machine).next() {
        _ if state.is_held => Condition::Dead,
        Some(_) => Condition::Impaired,
        None => Condition::Healthy,
    };
    Broker {
        machine,
        id: state.id,
        rack: cluster.machines[machine].rack.clone(),
        condition,
        is_drained: state.id.is_some() && state.id == truth.drained,
        status,
    }
}
