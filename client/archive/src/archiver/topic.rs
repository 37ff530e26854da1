//! One incarnation of a topic: whether it can be archived, its ends, and its description.

use std::collections::BTreeMap;

use qute_client::{Barrier, ClusterId, ReplicaRole, TopicDescription, raw};
use qute_proto::topic::{is_compacted, retention_groups};

use super::Archiver;
use super::partition::Partition;
use crate::catalog::{DescribedPartition, Description, TOPICS, directory};
use crate::error::{Error, ErrorKind, Result};
use crate::restore::Restore;
use crate::store::numbered;

pub(super) struct Topic {
    opened: raw::Topic,
    listed: TopicDescription,
    pub(super) partitions: Vec<Partition>,
    /// The group's offsets, read before this pass has looked at the archive.
    pub(super) commits: BTreeMap<u32, u64>,
    /// In this pass, objects may be created.
    pub(super) is_ready: bool,
    /// The newest description that is known, and its number.
    stored: Option<(u64, Description)>,
}

impl Topic {
    pub(super) fn new(opened: raw::Topic, listed: TopicDescription, known: Option<Self>) -> Self {
        match known {
            Some(known) => Self {
                opened,
                listed,
                is_ready: false,
                ..known
            },
            None => Self {
                opened,
                listed,
                partitions: Vec::new(),
                commits: BTreeMap::new(),
                is_ready: false,
                stored: None,
            },
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.listed.name
    }

    /// Sets what its partitions have to do. A partition without a leader is an error, but does not stop the others.
    pub(super) async fn prepare(&mut self, archiver: &Archiver, take_new: bool) -> Result<()> {
        if Restore::is_unfinished(&self.listed.config) {
            // Its log can hold padding, and its origin can be missing.
            let message = format!("the restore of topic {} is unfinished", self.name());
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        // A restore can adopt an unused topic. It stores the origin before any record, so the bounds are read first.
        let bounds = self.opened.bounds().await;
        let is_unused = self.partitions.iter().all(|it| it.end() == 0);
        if is_unused || self.partitions.len() < self.opened.partitions() as usize {
            let origin = archiver.archive.origin(self.name(), self.listed.id).await?;
            let starts = origin.iter().flat_map(|it| &it.ends);
            let is_adopted = is_unused && starts.take(self.partitions.len()).any(|it| *it > 0);
            if is_adopted {
                self.partitions.clear();
            }
            for number in (0..self.opened.partitions()).skip(self.partitions.len()) {
                let start = origin.as_ref().map_or(0, |it| it.end(number));
                self.partitions
                    .push(Partition::new(archiver, &self.opened, number, start));
            }
            if is_adopted {
                // The next pass sees whether the restore has finished.
                return Ok(());
            }
        }
        for ((number, partition), bounds) in (0..).zip(&mut self.partitions).zip(&bounds) {
            partition.committed = self.commits.get(&number).copied();
            partition.is_compacted = is_compacted(&self.listed.config);
            partition.plan(bounds.clone().ok(), take_new);
        }
        self.check_idle(archiver).await;
        self.store_description(archiver).await?;
        self.is_ready = true;
        Ok(bounds.into_iter().try_for_each(|it| it.map(drop))?)
    }

    /// S38: a log can have lost records and reached the same end again. A leader that does not answer is asked in the next pass.
    async fn check_idle(&mut self, archiver: &Archiver) {
        let (mut idle, mut positions) = (Vec::new(), Vec::new());
        for (number, partition) in (0..).zip(&mut self.partitions) {
            if let Some(seen) = partition.idle_at() {
                positions.push((self.opened.name(), number, seen.end(), Some(seen)));
                idle.push(partition);
            }
        }
        let answers = archiver.client.check_positions(&positions).await;
        for (partition, answer) in idle.into_iter().zip(answers) {
            if answer.is_ok_and(|it| it.fork.is_some()) {
                partition.require_check();
            }
        }
    }

    /// Records the ends that this pass has reached.
    pub(super) async fn describe(&mut self, archiver: &Archiver) -> Result<()> {
        match self.is_ready {
            true => self.store_description(archiver).await,
            false => Ok(()),
        }
    }

    async fn store_description(&mut self, archiver: &Archiver) -> Result<()> {
        let (archive, id) = (&archiver.archive, self.listed.id);
        if self.stored.is_none() {
            self.stored = archive.numbered_description(self.name(), id).await?;
        }
        self.confirm_settings(archiver).await?;
        while let Some(description) = self.changed_description(cluster_id(archiver)?) {
            let number = self
                .stored
                .as_ref()
                .map_or(0, |(number, _)| number.saturating_add(1));
            let path = numbered(&directory(TOPICS, self.name(), id), number);
            if archive.create_json(&path, &description).await? {
                self.stored = Some((number, description));
            } else {
                let other = archive.json(&path).await?;
                self.stored = Some((number, other.ok_or_else(|| archive.being_uploaded(&path))?));
                self.confirm_settings(archiver).await?;
            }
        }
        Ok(())
    }

    /// Stored settings that differ can be newer: another archiver may have listed the topic since this pass began.
    async fn confirm_settings(&mut self, archiver: &Archiver) -> Result<()> {
        let stored = self.stored.as_ref();
        if stored.is_some_and(|(_, it)| it.settings != self.listed.config) {
            // The list is then no older than what the controller has said.
            raw::Topic::open(&archiver.client, self.name()).await?;
            let listed = archiver.client.list_topics().await?;
            if let Some(topic) = listed.into_iter().find(|it| it.id == self.listed.id) {
                self.listed.config = topic.config;
            }
        }
        Ok(())
    }

    /// Neither an end nor the number of partitions falls below what is stored.
    fn changed_description(&self, cluster_id: ClusterId) -> Option<Description> {
        let (stored, ranges) = (
            self.stored.as_ref().map(|(_, it)| it),
            &self.listed.key_ranges,
        );
        let describe = |(number, first_key_hash): (u32, u32)| {
            let source = ranges.source_of(number);
            let end = self
                .partitions
                .get(number as usize)
                .map_or(0, Partition::end);
            DescribedPartition {
                first_key_hash,
                source: source.map(|it| it.partition),
                barrier: match source.map(|it| it.barrier) {
                    Some(Barrier::At(offset)) => Some(offset),
                    _ => stored.and_then(|it| it.partitions.get(number as usize)?.barrier),
                },
                end: end.max(stored.map_or(0, |it| it.end(number))),
            }
        };
        let mut partitions = Vec::from_iter((0..).zip(ranges.first_hashes()).map(describe));
        let known = partitions.len();
        partitions.extend(
            stored
                .iter()
                .flat_map(|it| &it.partitions)
                .skip(known)
                .cloned(),
        );
        if stored.is_some_and(|it| it.partitions == partitions && it.settings == self.listed.config)
        {
            return None;
        }
        let replicas = self
            .listed
            .partitions
            .iter()
            .take(1)
            .flat_map(|it| &it.replicas);
        Some(Description {
            cluster_id,
            time_ms: qute_env::time::unix_ms(),
            settings: self.listed.config.clone(),
            replicas: replicas
                .map(|it| u32::from(it.role == ReplicaRole::Voter))
                .sum(),
            partitions,
        })
    }
}

pub(super) fn cluster_id(archiver: &Archiver) -> Result<ClusterId> {
    raw::cluster_id(&archiver.client)
        .ok_or_else(|| Error::new(ErrorKind::Unavailable, "the cluster has not formed"))
}

pub(super) fn check_retention(
    archiver: &Archiver,
    topic: &TopicDescription,
    refuse: bool,
) -> Result<()> {
    let (name, group) = (&topic.name, archiver.group.as_str());
    let setting = |key: &str| topic.config.get(key).map(String::as_str);
    if archiver.allow_gaps || Restore::is_unfinished(&topic.config) {
        return Ok(());
    }
    if setting("retention_bytes").is_some_and(|it| it != "-1") && !is_compacted(&topic.config) {
        archiver.warn_once(format!(
            "topic {name} has retention_bytes, which deletes records also if they are not archived"
        ));
    }
    let mut groups = Vec::from_iter(retention_groups(
        setting("retention_groups").unwrap_or_default(),
    ));
    if groups.contains(&group) || setting("retention_ms") == Some("-1") {
        return Ok(());
    }
    groups.push(group);
    let message = format!(
        "retention can delete records of topic {name} before they are archived: run \
         `qute topic alter {name} --set retention_groups={}` (feature level 4), or pass --allow-gaps",
        groups.join(",")
    );
    if refuse {
        return Err(Error::new(ErrorKind::Refused, message));
    }
    archiver.warn_once(message);
    Ok(())
}
