//! Which queues retention does not wait for, and which groups hold it up. Brokers report neither.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use qute_client::group::GroupLag;
use qute_client::{Client, OffsetSpec, Result, TopicDescription};
use qute_proto::topic::{COMPACT_GROUP, RETENTION_MS_DEFAULT, is_compacted, retention_groups};

/// The retention settings of a topic. `None` is no limit.
pub struct Retention<'a> {
    pub topic: &'a TopicDescription,
    pub age_ms: Option<u64>,
    pub bytes: Option<u64>,
    pub groups: Vec<String>,
}

impl<'a> Retention<'a> {
    pub fn of(topic: &'a TopicDescription) -> Self {
        let setting = |name| topic.config.get(name).map(String::as_str);
        let groups = retention_groups(setting("retention_groups").unwrap_or_default());
        Self {
            topic,
            age_ms: setting("retention_ms")
                .map_or(Some(RETENTION_MS_DEFAULT), |it| it.parse().ok()),
            bytes: setting("retention_bytes")
                .filter(|_| !is_compacted(&topic.config))
                .and_then(|it| it.parse().ok()),
            groups: groups.map(str::to_owned).collect(),
        }
    }

    /// Of each topic that a queue reads.
    pub fn of_queue(queue: &GroupLag, topics: &'a [TopicDescription]) -> Vec<Self> {
        let read = BTreeSet::from_iter(queue.partitions.iter().map(|it| it.partition.topic_id));
        topics
            .iter()
            .filter(|it| read.contains(&it.id))
            .map(Self::of)
            .collect()
    }

    /// The age at which the unfinished jobs of this queue can be deleted.
    pub fn age_limit_ms(&self, queue: &str) -> Option<u64> {
        self.age_ms
            .filter(|_| self.groups.iter().all(|it| it != queue))
    }
}

/// A group that the `retention_groups` of a topic name, or its compactor.
pub struct Hold {
    pub topic: String,
    pub group: String,
    pub exists: bool,
    pub is_compactor: bool,
    /// It has committed an offset above 0.
    pub has_advanced: bool,
    /// A log starts above its offset.
    pub is_overtaken: bool,
    /// The records older than `retention_ms` that it has not committed, in partitions with a leader.
    pub expired: u64,
    /// The setting without this group.
    pub others: String,
}

/// One result for each group that a topic waits for.
pub async fn holds(client: &Client, topics: &[TopicDescription]) -> Vec<Result<Hold>> {
    let settings = Vec::from_iter(topics.iter().map(Retention::of));
    let mut calls = Vec::new();
    for retention in &settings {
        let compactor = is_compacted(&retention.topic.config).then_some(COMPACT_GROUP);
        let named = retention.groups.iter().map(String::as_str);
        for group in named.filter(|it| Some(*it) != compactor).chain(compactor) {
            calls.push(hold(client, retention, group));
        }
    }
    join_all(calls).await
}

async fn hold(client: &Client, retention: &Retention<'_>, group: &str) -> Result<Hold> {
    let topic = retention.topic;
    let commits = match client.groups().describe(group).await {
        Err(error) if error.code() == "unknown_group" => None,
        described => Some(described?.offsets),
    };
    let (mut expired, mut has_advanced, mut is_overtaken) = (0, false, false);
    if let Some(age_ms) = retention.age_ms {
        let cutoff = OffsetSpec::TimeMs(qute_env::time::unix_ms().saturating_sub(age_ms));
        let queries = Vec::from_iter(
            topic
                .partitions
                .iter()
                .filter_map(|it| it.leader.map(|_| (it.partition, cutoff))),
        );
        let cutoffs = client.list_offsets(&topic.name, &queries).await?;
        let commits = commits
            .iter()
            .flatten()
            .filter(|it| it.partition.topic_id == topic.id);
        let commits = BTreeMap::from_iter(commits.map(|it| (it.partition.partition, it.offset)));
        let (mut oldest, mut counts) = (Vec::new(), Vec::new());
        for cutoff in cutoffs {
            let committed = commits.get(&cutoff.partition).copied().unwrap_or(0);
            has_advanced |= committed > 0;
            is_overtaken |= committed < cutoff.log_start_offset;
            let first = committed.max(cutoff.log_start_offset);
            if first < cutoff.offset {
                oldest.push((topic.name.as_str(), cutoff.partition, first, None));
                counts.push(cutoff.offset - first);
            }
        }
        // S39: restored records are younger than their broker times.
        let ages = client.check_positions(&oldest).await;
        for (answer, count) in ages.into_iter().zip(counts) {
            if !answer.is_ok_and(|it| it.age_ms < age_ms) {
                expired += count;
            }
        }
    }
    let others = retention
        .groups
        .iter()
        .map(String::as_str)
        .filter(|it| *it != group);
    Ok(Hold {
        topic: topic.name.clone(),
        group: group.to_owned(),
        exists: commits.is_some(),
        is_compactor: group == COMPACT_GROUP && is_compacted(&topic.config),
        has_advanced,
        is_overtaken,
        expired,
        others: Vec::from_iter(others).join(","),
    })
}
