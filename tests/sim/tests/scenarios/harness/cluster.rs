//! A simulated cluster, and what an operator does with it. Each call has a client of its own, as each command has.

use std::collections::BTreeMap;
use std::ops::{Deref, Range};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use futures::future::try_join_all;
use qute_client::{BrokerId, TopicDescription};
use qute_e2e::command::Output;
use serde_json::Value;

use super::*;

pub struct Cluster(Arc<qute_sim::Cluster>);

impl Deref for Cluster {
    type Target = qute_sim::Cluster;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Cluster {
    /// Brokers that are to found one cluster; none is started.
    pub fn prepare(world: &Arc<World>, count: usize) -> Self {
        Self(qute_sim::Cluster::new(world, &vec![""; count]))
    }

    pub async fn start(world: &Arc<World>, count: usize) -> Result<Self> {
        Self::with_spares(world, count, 0).await
    }

    /// A ready cluster, and further brokers that join it once they are started.
    pub async fn with_spares(world: &Arc<World>, count: usize, spares: usize) -> Result<Self> {
        let cluster = Self::prepare(world, count + spares);
        cluster.set_founders(count);
        cluster.start_some(0..count).await?;
        Ok(cluster)
    }

    /// Starts these brokers, and waits until they are ready.
    pub async fn start_some(&self, places: Range<usize>) -> Result<()> {
        let machines = &self.machines[places];
        machines.iter().try_for_each(Machine::start)?;
        try_join_all(machines.iter().map(Machine::wait_ready)).await?;
        Ok(())
    }

    /// Wants a clean stop of all brokers that run, and that none has ended unnoticed.
    pub async fn stop(&self) -> Result<()> {
        try_join_all(self.machines.iter().map(Machine::terminate)).await?;
        Ok(())
    }

    /// An administrative command of `qute`.
    pub async fn qute<'a>(&self, words: impl AsRef<[&'a str]>) -> Result<Output> {
        self.qute_at(&self.bootstrap(), words).await
    }

    pub async fn qute_at<'a>(
        &self,
        bootstrap: &str,
        words: impl AsRef<[&'a str]>,
    ) -> Result<Output> {
        let words = [&["qute", "-b", bootstrap], words.as_ref()].concat();
        let line = words.join(" ");
        let running = match words.contains(&"recreate") || words.contains(&"queue") {
            true => qute_cli::run_line_captured(&line, tokio::sync::watch::channel(false).1),
            false => qute_cli::run_captured(qute_cli::args::Cli::read(words)?),
        };
        let (exit, printed) = tokio::time::timeout(2 * LONG, running)
            .await
            .context(line.clone())?;
        Ok(Output {
            line,
            code: Some(exit as i32),
            stdout: printed.stdout.into(),
            stderr: printed.stderr,
        })
    }

    pub async fn create_topic(&self, name: &str, partitions: u32, replicas: u32) -> Result<()> {
        self.run(&format!(
            "topic create {name} --partitions {partitions} --replicas {replicas}"
        ))
        .await
        .map(drop)
    }

    /// A command line that has to succeed.
    pub async fn run(&self, line: &str) -> Result<Output> {
        self.qute(Vec::from_iter(line.split(' '))).await?.ok()
    }

    /// What `qute cluster info` prints, also if something is wrong.
    pub async fn info(&self) -> Result<Value> {
        self.qute(["cluster", "info", "--output", "json"])
            .await?
            .json()
    }

    /// What `qute cluster brokers` prints.
    pub async fn brokers(&self) -> Result<Vec<Value>> {
        Ok(serde_json::from_value(
            self.run("cluster brokers --output json").await?.json()?,
        )?)
    }

    pub fn place_of(&self, broker: BrokerId) -> Result<usize> {
        self.machine_of(broker)
            .with_context(|| format!("broker {broker} does not run"))
    }

    pub async fn describe_topic(&self, topic: &str) -> Result<TopicDescription> {
        Ok(self.client().await?.describe_topic(topic).await?)
    }

    /// By partition.
    pub async fn leaders(&self, topic: &str) -> Result<Vec<Option<BrokerId>>> {
        let partitions = self.describe_topic(topic).await?.partitions;
        Ok(partitions.iter().map(|it| it.leader).collect())
    }

    /// By partition. They rise with each election.
    pub async fn leader_epochs(&self, topic: &str) -> Result<Vec<Option<u64>>> {
        let partitions = self.describe_topic(topic).await?.partitions;
        Ok(partitions
            .iter()
            .map(|it| it.leader.map(|_| it.leader_epoch))
            .collect())
    }

    /// The broker that leads most partitions of a topic.
    pub async fn busiest_leader(&self, topic: &str) -> Result<BrokerId> {
        poll::until("a leader", LONG, async || {
            let mut counts = BTreeMap::<_, usize>::new();
            for leader in self.leaders(topic).await?.into_iter().flatten() {
                *counts.entry(leader).or_default() += 1;
            }
            Ok(counts.keys().copied().max_by_key(|leader| counts[leader]))
        })
        .await
    }

    /// Waits until every partition of a topic has a leader, and none of them is `not`.
    pub async fn wait_led(&self, topic: &str, not: Option<BrokerId>) -> Result<()> {
        poll::until_true("leaders for all partitions", LONG, async || {
            let leaders = self.leaders(topic).await?;
            Ok(leaders.iter().all(|it| it.is_some() && *it != not))
        })
        .await
    }
}
