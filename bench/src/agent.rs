//! What `qute agent` costs while many topics are idle.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use qute_client::{Client, ProducerConfig, Record, TopicSpec};
use qute_e2e::cluster::Cluster;
use qute_e2e::http::{self, Metrics};
use qute_e2e::ports::Port;
use qute_e2e::process::{self, Process};
use qute_e2e::{procfs, wait};
use qute_load::latency::rounded;
use serde_json::{Value, json};

use crate::target;

const RECORDS: usize = 3;
const CREATED_AT_ONCE: usize = 32;
const SETTLE_LIMIT: Duration = Duration::from_secs(600);
const SETTLE_PAUSE: Duration = Duration::from_secs(5);
const SCRAPE_EVERY: Duration = Duration::from_secs(15);
const REQUESTS: &str = "qute_archive_store_requests_total";
const BACKUP: &str = "qute_archive_backup_timestamp_seconds";

/// `qute-bench agent`
#[derive(Args, Debug)]
pub struct AgentArgs {
    /// Topics, with one partition each
    #[arg(long, default_value_t = 1000)]
    topics: usize,
    /// How many of them are tables [default: half]
    #[arg(long)]
    tables: Option<usize>,
    /// An unused directory or s3://BUCKET/PREFIX, which keeps its objects [default: a temporary directory]
    #[arg(long, value_name = "URL")]
    archive: Option<String>,
    /// How long to measure; the archive has a round every 5 minutes
    #[arg(long, value_parser = humantime::parse_duration, default_value = "300s")]
    window: Duration,
}

struct Running {
    agent: Process,
    port: Port,
    broker_pid: u32,
    /// How many the agent has to record.
    tasks: usize,
}

struct Sample {
    at: Instant,
    agent_cpu: Duration,
    broker_cpu: Duration,
    metrics: Metrics,
}

/// Fills one broker, starts an agent with default settings, and watches both once all tasks have succeeded.
///
/// # Errors
/// When a program does not start, or a task fails.
pub fn measure(args: &AgentArgs) -> Result<Value> {
    let tables = args.tables.unwrap_or(args.topics / 2);
    ensure!(tables <= args.topics, "--tables is more than --topics");
    ensure!(!args.window.is_zero(), "--window is zero");
    let mut cluster = target::own(1)?;
    let directory = cluster.dir().join("archive").display().to_string();
    let archive = format!("--archive={}", args.archive.as_ref().unwrap_or(&directory));
    cluster.qute(["agent", "--check", &archive]).run()?.ok()?;
    eprintln!("creating {} topics", args.topics);
    tokio::runtime::Runtime::new()?.block_on(fill(&cluster.bootstrap(), args.topics, tables))?;

    let (port, log) = (Port::take()?, cluster.dir().join("agent.out"));
    let words = [
        std::env::current_exe()?
            .with_file_name("qute")
            .display()
            .to_string(),
        "agent".to_owned(),
        format!("--bootstrap={}", cluster.bootstrap()),
        format!("--listen={}", port.address()),
        archive,
    ];
    let running = Running {
        agent: Process::start(&words, &log)?,
        port,
        broker_pid: cluster.node(0)?.process()?.pid(),
        // The others are the archive, the backup and the lag.
        tasks: tables + 3,
    };
    let watched = running.watch(&cluster, args.window);
    let mut report =
        watched.with_context(|| format!("the agent has printed:\n{}", process::log_end(&log)))?;
    report["settings"] = json!({"topics": args.topics, "tables": tables});
    cluster.stop()?;
    Ok(report)
}

async fn fill(bootstrap: &str, topics: usize, tables: usize) -> Result<()> {
    let client = &Client::connect(bootstrap).await?;
    let producer = &client.producer(ProducerConfig::default())?;
    let filling = stream::iter(0..topics).map(|number| async move {
        let name = format!("bench-agent-{number}");
        let mut spec = TopicSpec::new(&name).partitions(1);
        if number < tables {
            spec = spec.config("cleanup", "compact");
        }
        client.create_topic(spec).await?;
        for key in 0..RECORDS {
            producer
                .send(Record::to(&name).key(key.to_string()).value("value"))
                .await?;
        }
        anyhow::Ok(())
    });
    filling
        .buffer_unordered(CREATED_AT_ONCE)
        .try_collect()
        .await
}

impl Running {
    fn watch(self, cluster: &Cluster, window: Duration) -> Result<Value> {
        let began = Instant::now();
        let before = self.settle(cluster)?;
        eprintln!("watching for {window:?}");
        let end = before.at + window;
        let after = loop {
            wait::rest_until(end.min(Instant::now() + SCRAPE_EVERY));
            let sample = self.sample()?;
            if sample.at >= end {
                break sample;
            }
        };
        // An agent that has stopped working would look cheap.
        self.check_tasks(cluster)?;
        let growth = |name: &str| after.metrics.sum(name) - before.metrics.sum(name);
        ensure!(
            growth("qute_archive_failures_total") == 0.0
                && growth("qute_archive_records_total") == 0.0,
            "the archiver has failed, restarted or uploaded records during the window"
        );
        let seconds = (after.at - before.at).as_secs_f64();
        let percent = |cpu: Duration| rounded(cpu.as_secs_f64() / seconds * 100.0);
        let interval = after.metrics.sum("qute_archive_interval_seconds");
        let rounds = (growth(BACKUP) / interval).round();
        let per_round = (rounds > 0.0).then(|| growth(REQUESTS) / rounds);
        Ok(json!({
            "bench": "agent",
            "settled_after_s": (before.at - began).as_secs(),
            "window_s": rounded(seconds),
            "archive_rounds": rounds,
            "agent": {
                "cpu_percent_of_a_core": percent(after.agent_cpu - before.agent_cpu),
                "resident_mb": procfs::resident_bytes(self.agent.pid())? / 1_000_000,
                "peak_mb": procfs::peak_resident_bytes(self.agent.pid())? / 1_000_000,
            },
            "broker": {"cpu_percent_of_a_core": percent(after.broker_cpu - before.broker_cpu)},
            "store_requests": {
                "until_settled": before.metrics.sum(REQUESTS),
                "in_window": growth(REQUESTS),
                "per_round": per_round.map(rounded),
                "per_hour": per_round.map(|it| (it * 3600.0 / interval).round()),
            },
        }))
    }

    /// Waits until all tasks have succeeded and the store is quiet. So a window of whole intervals has only whole rounds.
    fn settle(&self, cluster: &Cluster) -> Result<Sample> {
        eprintln!("waiting for the agent's first rounds");
        wait::until("the agent to settle", SETTLE_LIMIT, || {
            let requests = self.sample()?.metrics.sum(REQUESTS);
            wait::rest_until(Instant::now() + SETTLE_PAUSE);
            self.check_tasks(cluster)?;
            let sample = self.sample()?;
            Ok((sample.metrics.sum(REQUESTS) == requests).then_some(sample))
        })
    }

    fn check_tasks(&self, cluster: &Cluster) -> Result<()> {
        let listed = cluster
            .qute(["task", "list", "--output", "json"])
            .run()?
            .ok()?
            .json()?;
        let tasks = listed.as_array().context("the tasks are no array")?;
        for task in tasks {
            ensure!(task["state"] == "ok", "a task has not succeeded: {task}");
        }
        ensure!(
            tasks.len() == self.tasks,
            "{} of {} tasks are recorded",
            tasks.len(),
            self.tasks
        );
        Ok(())
    }

    fn sample(&self) -> Result<Sample> {
        Ok(Sample {
            metrics: http::metrics(&self.port.address())?,
            at: Instant::now(),
            agent_cpu: procfs::cpu_time(self.agent.pid())?,
            broker_cpu: procfs::cpu_time(self.broker_pid)?,
        })
    }
}
