//! One run whose world, cluster, work and faults all follow from a seed.

use std::collections::BTreeMap;

use anyhow::Result;
use qute_check::{Plan, Report, Violation};
use serde::{Deserialize, Serialize};

use crate::Cluster;
use crate::cluster::Deployed;
use crate::world::{self, Options};

/// These seeds leave a queue alone with bad jobs.
pub const QUEUE_SEEDS: std::ops::Range<u64> = 1_000_000_000..2_000_000_000;
/// These seeds archive a topic, read the archive, lose the cluster and restore it.
pub const ARCHIVE_SEEDS: std::ops::Range<u64> = 2_000_000_000..3_000_000_000;
/// These seeds read tables while compactors are killed.
pub const TABLE_SEEDS: std::ops::Range<u64> = 3_000_000_000..4_000_000_000;
/// These seeds add partitions under lagging consumers.
pub const GROWTH_SEEDS: std::ops::Range<u64> = 5_000_000_000..6_000_000_000;
/// These seeds mirror a topic to a second cluster, and fail over to it.
pub const COPY_SEEDS: std::ops::Range<u64> = 4_000_000_000..5_000_000_000;
/// These seeds run Kafka's clients behind three gateways.
pub const KAFKA_SEEDS: std::ops::Range<u64> = 6_000_000_000..7_000_000_000;

/// What a seed has shown.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SeedReport {
    pub seed: u64,
    pub trace: u64,
    pub simulated_seconds: u64,
    /// Each begins with the name of its checker.
    pub violations: Vec<String>,
    /// Records, operations and faults.
    pub counts: BTreeMap<String, u64>,
    /// Rare paths.
    pub reached: BTreeMap<String, u64>,
}

/// Runs `seed` in this process, which must not have run another world.
///
/// # Errors
/// The world could not be set up, or hangs.
pub fn run(seed: u64) -> Result<SeedReport> {
    let mut options = Options {
        // The operator chooses the size of segments.
        smallest_thresholds: vec!["cluster.segment_bytes_min"],
        ..Options::from_seed(seed)
    };
    if QUEUE_SEEDS.contains(&seed)
        || ARCHIVE_SEEDS.contains(&seed)
        || TABLE_SEEDS.contains(&seed)
        || COPY_SEEDS.contains(&seed)
        || KAFKA_SEEDS.contains(&seed)
    {
        // Jobs that never end would fill a queue with a small limit.
        options.small_thresholds_percent = 0;
        options.smallest_thresholds.extend([
            "cluster.groups_partitions",
            "clock.trust_after",
            "retention.interval",
        ]);
        options.time_max = std::time::Duration::from_mins(20);
    }
    if GROWTH_SEEDS.contains(&seed) {
        options.small_thresholds_percent = 0;
        options
            .smallest_thresholds
            .push("cluster.groups_partitions");
        options.time_max = std::time::Duration::from_mins(20);
    }
    let outcome = world::run(options, move |world| async move {
        // The rules would take the metadata of two clusters for one Raft group.
        if COPY_SEEDS.contains(&seed) {
            return report_of("copies", Box::pin(crate::copies::run(&world)).await);
        }
        crate::rules::watch();
        if QUEUE_SEEDS.contains(&seed) {
            return report_of("jobs", Box::pin(crate::jobs::run(&world)).await);
        }
        if ARCHIVE_SEEDS.contains(&seed) {
            return report_of("archives", Box::pin(crate::archives::run(&world)).await);
        }
        if TABLE_SEEDS.contains(&seed) {
            return report_of("tables", Box::pin(crate::tables::run(&world)).await);
        }
        if GROWTH_SEEDS.contains(&seed) {
            return report_of("growth", Box::pin(crate::growth::run(&world)).await);
        }
        if KAFKA_SEEDS.contains(&seed) {
            return report_of("kafka", Box::pin(crate::kafka::run(&world)).await);
        }
        let plan = Plan::from_seed(seed);
        tracing::info!(options = ?world.options, "the world of seed {seed}");
        let cluster = Cluster::new(&world, &plan.racks);
        cluster.set_founders(plan.racks.len() - plan.spares);
        for (key, value) in &plan.settings {
            cluster.set(key, value);
        }
        let mut report = qute_check::run(Deployed::new(cluster), plan).await;
        for (fault, method, hits) in world.network.hit_calls() {
            report
                .counts
                .insert(format!("call.{fault:?}.{method}"), hits.into());
        }
        report
    })?;
    let (violations, counts) = match outcome.result {
        Ok(report) => {
            let violations = report.violations.iter();
            (
                violations
                    .map(|it| format!("{}: {}", it.checker, it.message))
                    .collect(),
                report.counts,
            )
        }
        Err(failure) => (
            vec![format!("world: at {:?}: {failure}", outcome.elapsed)],
            BTreeMap::new(),
        ),
    };
    Ok(SeedReport {
        seed,
        trace: outcome.trace,
        simulated_seconds: outcome.elapsed.as_secs(),
        violations,
        counts,
        reached: outcome
            .reached
            .into_iter()
            .map(|(path, count)| (path.to_owned(), count))
            .collect(),
    })
}

/// The report of a run that has its own checker.
fn report_of(checker: &'static str, counts: Result<BTreeMap<String, u64>>) -> Report {
    let mut report = Report::default();
    match counts {
        Ok(counts) => report.counts = counts,
        Err(error) => report
            .violations
            .push(Violation::new(checker, format!("{error:#}"))),
    }
    report
}

/// The command that repeats a seed, with its log.
#[must_use]
pub fn command(seed: u64) -> String {
    format!("QUTE_LOG=info cargo run --profile sim --package qute-sim -- seed {seed}")
}
