//! One look at the cluster through the client: brokers, topics, all ends in one batch, groups.

use std::collections::BTreeMap;
use std::ops::Bound;

use futures::future::{OptionFuture, join_all};
use qute_client::group::{CommittedOffset, GroupLag, GroupListing, GroupPartition, PartitionLag};
use qute_client::raw::KAFKA_ASSIGNOR;
use qute_client::{Client, OffsetBounds, OffsetQuery, OffsetSpec, Result, TopicDescription};
use tokio::time::Instant;

use super::super::cluster::unsettled;
use super::picture::{GroupSample, PartitionKey, Sample};

/// Groups whose offsets are asked for in one look, at most; of more, others each time.
const GROUPS_AT_ONCE: usize = 64;

/// Looks at a cluster again and again.
#[derive(Debug)]
pub struct Looker {
    client: Client,
    /// Without it, a caller who may not see them causes no refusal.
    pub asks_for_brokers: bool,
    /// With it, a partition without a leader holds a look up.
    pub asks_for_ages: bool,
    /// As far as known; offsets may be some looks old.
    groups: BTreeMap<String, GroupSample>,
    /// The last group whose offsets were asked for.
    turn: String,
}

impl Looker {
    /// Looks through this client.
    pub fn new(client: Client) -> Self {
        Self {
            client,
            asks_for_brokers: true,
            asks_for_ages: false,
            groups: BTreeMap::new(),
            turn: String::new(),
        }
    }

    /// Looks once. What single leaders or coordinators do not tell is left out and said.
    ///
    /// # Errors
    /// Nobody tells which topics there are.
    ///
    /// # Cancel safety
    /// Nothing is lost: it only reads.
    pub async fn look(&mut self) -> Result<Sample> {
        let groups = self.client.groups();
        let (info, topics, listed) = tokio::join!(
            OptionFuture::from(self.asks_for_brokers.then(|| self.client.cluster_info())),
            self.client.list_topics(),
            groups.list()
        );
        let topics = topics?;
        let mut trouble = Vec::new();
        match listed {
            Ok(listed) => {
                // Before the ends, so that lag is never negative.
                self.take_listed(listed);
                self.take_offsets(&mut trouble).await;
            }
            Err(error) => trouble.push(format!("groups: {error}")),
        }
        let ends = self.ends(&topics, &mut trouble).await;
        let (cluster, controller, brokers) = match info {
            None => (None, None, Vec::new()),
            Some(Ok(info)) => {
                let unsettled = unsettled(&info).into_iter();
                let unsettled = unsettled.map(|it| format!("{}: {}", it.partition, it.describe()));
                trouble.extend(info.faults.into_iter().chain(info.waits).chain(unsettled));
                let cluster = info.cluster_id.map(|id| id.to_string());
                (cluster, info.controller, info.brokers)
            }
            Some(Err(error)) => {
                trouble.push(error.to_string());
                (None, None, Vec::new())
            }
        };
        Ok(Sample {
            at: Instant::now(),
            cluster,
            controller,
            brokers,
            topics,
            ends,
            groups: self.groups.clone(),
            trouble,
        })
    }

    fn take_listed(&mut self, listed: Vec<GroupListing>) {
        let mut known = std::mem::take(&mut self.groups);
        for group in listed {
            let mut sample = known.remove(&group.group).unwrap_or_default();
            sample.state = group.state.to_string();
            sample.is_queue = group.queue.is_some();
            if let Some(assignor) = &group.assignor {
                sample.is_kafka = assignor.name == KAFKA_ASSIGNOR;
            }
            sample.members = u64::from(group.members);
            self.groups.insert(group.group, sample);
        }
    }

    /// Offsets of the groups whose turn it is.
    async fn take_offsets(&mut self, trouble: &mut Vec<String>) {
        let after = (Bound::Excluded(self.turn.clone()), Bound::Unbounded);
        let names = self.groups.range(after).chain(&self.groups);
        let count = self.groups.len().min(GROUPS_AT_ONCE);
        let names: Vec<String> = names.take(count).map(|(name, _)| name.clone()).collect();
        let needs_lags = |it: &GroupSample| it.is_queue || it.is_kafka && it.members > 0;
        let (measured, plain): (Vec<&str>, Vec<&str>) = names
            .iter()
            .map(String::as_str)
            .partition(|name| self.asks_for_ages || self.groups.get(*name).is_some_and(needs_lags));
        let groups = self.client.groups();
        let (lags, offsets) = tokio::join!(
            OptionFuture::from((!measured.is_empty()).then(|| groups.lags(&measured))),
            join_all(plain.iter().map(|name| groups.offsets(name)))
        );
        let lags = lags
            .transpose()
            .inspect_err(|error| trouble.push(format!("groups: {error}")));
        let lags = lags
            .ok()
            .flatten()
            .into_iter()
            .flatten()
            .map(|it| it.map(measured_sample));
        let offsets = offsets.into_iter().map(|it| it.map(plain_sample));
        for (name, answer) in measured
            .into_iter()
            .zip(lags)
            .chain(plain.into_iter().zip(offsets))
        {
            match (answer, self.groups.get_mut(name)) {
                (Ok(told), Some(sample)) => {
                    (sample.offsets, sample.lags, sample.age) = (told.offsets, told.lags, told.age);
                    (sample.jobs, sample.is_kafka) = (told.jobs, told.is_kafka);
                    sample.told_at = Some(Instant::now());
                }
                (Err(error), _) => trouble.push(format!("group {name}: {error}")),
                (Ok(_), None) => {}
            }
        }
        if let Some(last) = names.into_iter().next_back() {
            self.turn = last;
        }
    }

    /// What the leaders tell, all of them asked at once.
    async fn ends(
        &self,
        topics: &[TopicDescription],
        trouble: &mut Vec<String>,
    ) -> BTreeMap<PartitionKey, OffsetBounds> {
        let mut keys = Vec::new();
        let mut queries = Vec::new();
        for topic in topics {
            for partition in topic.partitions.iter().filter(|at| at.leader.is_some()) {
                keys.push((topic.id, partition.partition));
                let name = topic.name.as_str();
                queries.push(OffsetQuery::new(name, partition.partition, OffsetSpec::End));
            }
        }
        let unled = topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .filter(|partition| partition.leader.is_none())
            .count();
        if unled > 0 {
            trouble.push(format!("{unled} partitions have no leader"));
        }
        let answers = self.client.list_offsets_many(&queries).await;
        let mut ends = BTreeMap::new();
        for (key, answer) in keys.into_iter().zip(answers) {
            match answer {
                Ok(told) => {
                    let told = OffsetBounds {
                        log_start_offset: told.log_start_offset,
                        high_watermark: told.high_watermark,
                    };
                    ends.insert(key, told);
                }
                Err(error) => trouble.push(error.to_string()),
            }
        }
        ends
    }
}

fn key(at: &GroupPartition) -> PartitionKey {
    (at.topic_id, at.partition)
}

fn plain_sample(offsets: Vec<CommittedOffset>) -> GroupSample {
    GroupSample {
        offsets: offsets
            .iter()
            .map(|it| (key(&it.partition), it.offset))
            .collect(),
        is_kafka: offsets.iter().all(CommittedOffset::is_kafka),
        ..GroupSample::default()
    }
}

fn measured_sample(lag: GroupLag) -> GroupSample {
    let of = |value: fn(&PartitionLag) -> Option<u64>| {
        let partitions = lag.partitions.iter();
        partitions
            .filter_map(|it| Some((key(&it.partition), value(it)?)))
            .collect()
    };
    let existing = lag
        .partitions
        .iter()
        .filter(|it| it.partition.topic.is_some() && (it.lag.is_some() || it.bounds.is_none()));
    let ages: Option<Vec<_>> = existing.map(|it| it.age).collect();
    GroupSample {
        offsets: of(|it| it.committed),
        lags: of(|it| it.lag),
        age: ages.and_then(|ages| ages.into_iter().max()),
        jobs: lag.jobs,
        is_kafka: lag.is_kafka,
        ..GroupSample::default()
    }
}
