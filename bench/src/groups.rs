//! What consumer groups cost their coordinators when there are many at once.
//!
//! Members speak raw gRPC (`qute_e2e::member`): what is measured are the brokers. Each has a group of its
//! own, and groups spread over the partitions of `__groups` by their names.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use qute_client::Client;
use qute_e2e::cluster::Cluster;
use qute_e2e::fleet::{self, Fleet};
use qute_e2e::member::Coordinators;
use qute_e2e::{procfs, wait};
use qute_load::latency::{as_millis, rounded};
use qute_proto::v1::TopicSubscription;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::target;

const TOPIC: &str = "bench-groups";
const SESSION_TIMEOUT_MS: u32 = 10_000;
/// The restart of a coordinator must not expire them.
const LONG_SESSION_MS: u32 = 300_000;

/// Many groups.
#[derive(Args, Clone, Debug)]
pub struct GroupsArgs {
    /// Brokers
    #[arg(long, default_value_t = 3)]
    pub brokers: usize,
    /// Groups, of one member each
    #[arg(long, default_value_t = 10_000)]
    pub groups: usize,
    /// Partitions per group
    #[arg(long, default_value_t = 10)]
    pub partitions: u32,
    /// Commits per group, each for all partitions
    #[arg(long, default_value_t = 20)]
    pub commits: u64,
    /// How long to watch the members' heartbeats
    #[arg(long, value_parser = humantime::parse_duration, default_value = "20s")]
    pub watch: Duration,
}

/// A cluster with the topic that all groups read.
fn prepare(brokers: usize, partitions: u32) -> Result<(Cluster, Runtime, TopicSubscription)> {
    let cluster = target::own(brokers)?;
    cluster.create_topic(TOPIC, partitions, if brokers >= 3 { 3 } else { 1 })?;
    let runtime = Runtime::new()?;
    let bootstrap = cluster.bootstrap();
    let topic = runtime.block_on(async {
        let client = Client::connect(&bootstrap).await?;
        anyhow::Ok(client.describe_topic(TOPIC).await?)
    })?;
    let topic = TopicSubscription {
        topic_id: topic.id.to_wire(),
        partitions,
    };
    Ok((cluster, runtime, topic))
}

fn any(cluster: &Cluster) -> Result<String> {
    Ok(cluster.nodes.first().context("no broker")?.address())
}

/// Resident memory, CPU time and bytes on disk of each broker.
fn cost(cluster: &mut Cluster) -> Result<Vec<(u64, Duration, u64)>> {
    let mut costs = Vec::new();
    for node in &mut cluster.nodes {
        let pid = node.process()?.pid();
        let disk = procfs::usage(node.dir())?.allocated;
        costs.push((procfs::resident_bytes(pid)?, procfs::cpu_time(pid)?, disk));
    }
    Ok(costs)
}

#[allow(clippy::cast_precision_loss, reason = "a figure for people")]
fn megabytes(bytes: u64) -> f64 {
    rounded(bytes as f64 / 1e6)
}

/// Joins many groups, commits, watches them live, and restarts all brokers after a kill.
///
/// # Errors
/// When the cluster misbehaves, or a committed offset is not there afterwards.
pub fn measure(args: &GroupsArgs) -> Result<Value> {
    let (mut cluster, runtime, topic) = prepare(args.brokers, args.partitions)?;
    let address = any(&cluster)?;
    let coordinators = runtime.block_on(Coordinators::connect(&address))?;
    // Made when it is first asked for.
    runtime.block_on(coordinators.address_of("first"))?;
    let empty = cost(&mut cluster)?;

    eprintln!("{} groups join", args.groups);
    let begun = Instant::now();
    let join = Fleet::join(&coordinators, &topic, args.groups, LONG_SESSION_MS);
    let fleet = runtime.block_on(join)?;
    let joined = begun.elapsed();
    let begun = Instant::now();
    for offset in 1..=args.commits {
        runtime.block_on(fleet.commit(&coordinators, offset))?;
    }
    let committed = begun.elapsed();
    let full = cost(&mut cluster)?;
    drop(fleet);

    eprintln!("restarting");
    for node in &mut cluster.nodes {
        node.kill()?;
    }
    let begun = Instant::now();
    cluster.start_all()?;
    let ready = begun.elapsed();
    let served = runtime.block_on(async {
        let coordinators = Coordinators::connect(&address).await?;
        fleet::verify(&coordinators, args.groups, args.partitions, args.commits).await?;
        anyhow::Ok(begun.elapsed())
    })?;
    let again = cost(&mut cluster)?;

    let live = live(&mut cluster, &runtime, &topic, args)?;
    let brokers: Vec<Value> = empty
        .iter()
        .zip(&full)
        .zip(&again)
        .map(|((empty, full), again)| {
            json!({
                "resident_mb_before": megabytes(empty.0),
                "resident_mb": megabytes(full.0),
                "resident_mb_after_restart": megabytes(again.0),
                "disk_mb_before": megabytes(empty.2),
                "disk_mb": megabytes(full.2),
            })
        })
        .collect();
    let commits = args.commits * args.groups as u64;
    #[allow(clippy::cast_precision_loss, reason = "a figure for people")]
    let report = json!({
        "bench": "groups",
        "brokers": args.brokers,
        "groups": args.groups,
        "partitions": args.partitions,
        "joined_ms": as_millis(joined),
        "commits": commits,
        "commits_per_second": rounded(commits as f64 / committed.as_secs_f64()),
        "per_broker": brokers,
        "restart_all_after_kill_ready_ms": as_millis(ready),
        "restart_all_after_kill_all_offsets_read_ms": as_millis(served),
        "live": live,
    });
    cluster.stop()?;
    Ok(report)
}

/// Heartbeats of all members at the default session timeout, and nothing else.
fn live(
    cluster: &mut Cluster,
    runtime: &Runtime,
    topic: &TopicSubscription,
    args: &GroupsArgs,
) -> Result<Value> {
    let address = any(cluster)?;
    let coordinators = runtime.block_on(Coordinators::connect(&address))?;
    let join = Fleet::join(&coordinators, topic, args.groups, SESSION_TIMEOUT_MS);
    let fleet = runtime.block_on(join)?;
    eprintln!("watching for {:?}", args.watch);
    let (begun, before) = (Instant::now(), cost(cluster)?);
    wait::rest_until(begun + args.watch);
    let (seconds, after) = (begun.elapsed().as_secs_f64(), cost(cluster)?);
    let cpu = before
        .iter()
        .zip(&after)
        .map(|(before, after)| rounded((after.1 - before.1).as_secs_f64() / seconds * 100.0));
    let cpu: Vec<f64> = cpu.collect();
    let lost = fleet.ended();
    ensure!(lost == 0, "{lost} sessions have ended");
    Ok(json!({ "session_timeout_ms": SESSION_TIMEOUT_MS, "cpu_percent_of_a_core": cpu }))
}
