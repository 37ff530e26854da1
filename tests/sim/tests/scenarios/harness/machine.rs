//! Waiting for one broker, and looking at its files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Result, ensure};
use qute_check::deployment::Status;
use qute_log::CheckedReplica;
use qute_log::fs::Fs as _;
use qute_proto::ids::TopicId;
use qute_sim::cluster::DATA_DIR;

use super::*;

pub trait MachineExt {
    fn set_seeds(&self, seeds: &[String], expect: Option<usize>);
    /// SIGTERM; the broker has to end without an error.
    async fn terminate(&self) -> Result<()>;
    async fn wait_ready(&self) -> Result<()>;
    /// Waits until its log holds `text`.
    async fn wait_says(&self, text: &str) -> Result<()>;
    /// The reasons of `/readyz`, one a line.
    fn waits(&self) -> String;
    /// The sum over all labels of a metric; 0 if it is absent.
    fn sum(&self, name: &str) -> f64;
    /// What `qute-broker check` finds.
    fn check(&self) -> Result<Vec<CheckedReplica>>;
    /// The directories of its replicas of a topic.
    fn replica_dirs(&self, topic: TopicId) -> Vec<PathBuf>;
    /// Deletes the files of all its replicas of a topic, of which it must have one.
    fn lose_replicas(&self, topic: TopicId) -> Result<()>;
}

impl MachineExt for Machine {
    fn set_seeds(&self, seeds: &[String], expect: Option<usize>) {
        self.set("seeds", &seeds.join(","));
        self.set("expect", &expect.unwrap_or(0).to_string());
    }

    async fn terminate(&self) -> Result<()> {
        self.stop().await;
        let status = self.status();
        ensure!(status == Status::Down, "{}: {status:?}", self.name);
        Ok(())
    }

    async fn wait_ready(&self) -> Result<()> {
        poll::until_true(&format!("{} to be ready", self.name), LONG, async || {
            ensure!(self.is_ready(), "{:?}", self.status());
            Ok(true)
        })
        .await
    }

    async fn wait_says(&self, text: &str) -> Result<()> {
        let what = format!("{} to say {text:?}", self.name);
        poll::until_true(&what, LONG, async || Ok(self.host.log().contains(text))).await
    }

    fn waits(&self) -> String {
        self.with_broker(|broker| broker.waits().join("\n"))
            .unwrap_or_default()
    }

    fn sum(&self, name: &str) -> f64 {
        self.metric(name, &[]).unwrap_or(0.0)
    }

    fn check(&self) -> Result<Vec<CheckedReplica>> {
        Ok(qute_log::check_on(
            Arc::new(self.disk()),
            Path::new(DATA_DIR),
        )?)
    }

    fn replica_dirs(&self, topic: TopicId) -> Vec<PathBuf> {
        let dir = PathBuf::from(format!("{DATA_DIR}/topics/{topic}"));
        let entries = self.disk().read_dir(&dir).into_iter().flatten();
        entries.map(|entry| dir.join(entry.name)).collect()
    }

    fn lose_replicas(&self, topic: TopicId) -> Result<()> {
        let (disk, dirs) = (self.disk(), self.replica_dirs(topic));
        ensure!(!dirs.is_empty(), "{} has no replica of {topic}", self.name);
        for dir in dirs {
            for file in disk.read_dir(&dir)? {
                disk.remove_file(&dir.join(file.name))?;
            }
            disk.remove_dir(&dir)?;
        }
        Ok(())
    }
}
