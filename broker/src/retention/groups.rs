//! How far the `retention_groups` of topics have read (S29).
//!
//! Coordinators answer after a ReadIndex round. Nothing is remembered between two runs, because a reset can lower an offset. No
//! answer, no group and no commit all mean that the group needs every record.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use qute_proto::ids::{Offset, PartitionId};
use qute_proto::partition::partition_of;
use qute_proto::v1;
use tokio::time::{Instant, timeout};

use crate::cluster::{Calls, Cluster};
use crate::consumer_groups::Coordinators;
use crate::consumer_groups::replica::partition_id;
use crate::records::history::History;
use crate::records::replica::Replica;

/// Deletions by size wait for the answers too.
const CALL_DEADLINE: Duration = Duration::from_secs(2);
/// Offsets count for so long after they were asked for.
const VALID_FOR: Duration = Duration::from_secs(5);

/// Committed offsets that are known to be current. Only [`GroupOffsets::confirm`] makes them.
pub(super) struct ConfirmedOffsets<'a> {
    offsets: BTreeMap<(&'a str, PartitionId), (Offset, Option<v1::Fingerprint>)>,
    asked: Instant,
}

impl ConfirmedOffsets<'_> {
    /// The first offset that one of the groups still needs. `None` without groups.
    pub(super) fn needed_from(&self, groups: &[String], partition: PartitionId) -> Option<Offset> {
        let is_valid = self.asked.elapsed() < VALID_FOR;
        let of_group = |group: &String| {
            let committed = self
                .offsets
                .get(&(group.as_str(), partition))
                .map(|it| it.0);
            committed.filter(|_| is_valid).unwrap_or(Offset(0))
        };
        groups.iter().map(of_group).min()
    }

    /// The offsets in this replica's partition. S38: a group whose commit belongs to a lost history needs the records from the fork on.
    pub(super) async fn checked_against(&self, replica: &Replica) -> Self {
        let partition = replica.group().id().partition;
        let mut offsets = self.offsets.clone();
        offsets.retain(|key, _| key.1 == partition);
        for (offset, seen) in offsets.values_mut() {
            match replica.check_history(*seen, CALL_DEADLINE).await {
                Ok(History::Continues(_)) => {}
                Ok(History::Forked(fork)) => offset.0 = offset.0.min(fork.offset),
                Err(_) => *offset = Offset(0),
            }
        }
        Self {
            offsets,
            asked: self.asked,
        }
    }

    /// As though all commits had this fingerprint.
    #[cfg(test)]
    pub(super) fn with_seen(mut self, seen: Option<v1::Fingerprint>) -> Self {
        self.offsets.values_mut().for_each(|it| it.1 = seen);
        self
    }

    /// As though coordinators had confirmed these offsets of a partition.
    #[cfg(test)]
    pub(super) fn of(partition: PartitionId, offsets: &[(&'static str, u64)]) -> Self {
        let offsets = offsets
            .iter()
            .map(|&(group, offset)| ((group, partition), (Offset(offset), None)));
        Self {
            offsets: offsets.collect(),
            asked: Instant::now(),
        }
    }
}

/// Asks the coordinators, on this broker or on others.
pub(super) struct GroupOffsets {
    cluster: Cluster,
    coordinators: Coordinators,
    calls: Calls,
    /// The partitions of `__groups` that have not answered in this run, each with a group and the cause. They are not asked again.
    unanswered: BTreeMap<u32, (String, String)>,
}

impl GroupOffsets {
    pub(super) fn new(cluster: Cluster, coordinators: Coordinators) -> Self {
        Self {
            calls: Calls::new(cluster.peers().dial()),
            cluster,
            coordinators,
            unanswered: BTreeMap::new(),
        }
    }

    /// Makes one call for each group.
    pub(super) async fn confirm<'a>(
        &mut self,
        wanted: BTreeMap<&'a str, BTreeSet<PartitionId>>,
    ) -> ConfirmedOffsets<'a> {
        let (asked, count) = (Instant::now(), self.cluster.view().groups_partitions);
        let (mut groups, mut calls) = (Vec::new(), Vec::new());
        for (group, partitions) in &wanted {
            let home = partition_of(group.as_bytes(), count.max(1));
            if !self.unanswered.contains_key(&home) {
                groups.push((*group, home));
                calls.push(self.fetch(home, group, partitions));
            }
        }
        let answers = join_all(calls).await;
        let mut offsets = BTreeMap::new();
        for ((group, home), answer) in groups.into_iter().zip(answers) {
            match answer {
                Ok(committed) => offsets.extend(committed.iter().filter_map(|it| {
                    let partition = PartitionId::from_wire(&it.topic_id, it.partition)?;
                    let seen = it.fingerprint();
                    Some(((group, partition), (Offset(it.offset), seen)))
                })),
                Err(cause) => {
                    qute_env::reached("retention.group_unanswered");
                    self.unanswered.insert(home, (group.to_owned(), cause));
                }
            }
        }
        ConfirmedOffsets { offsets, asked }
    }

    /// The next run asks all coordinators again.
    pub(super) fn end_run(&mut self, warns: bool) {
        let first = std::mem::take(&mut self.unanswered).into_values().next();
        if let Some((group, error)) = first.filter(|_| warns) {
            tracing::warn!(
                group,
                error,
                "expired records are kept: the coordinator of a group in `retention_groups` has not answered"
            );
        }
    }

    async fn fetch(
        &self,
        home: u32,
        group: &str,
        partitions: &BTreeSet<PartitionId>,
    ) -> Result<Vec<v1::CommittedOffset>, String> {
        if let Some(local) = self.coordinators.running(home) {
            let confirmed = timeout(CALL_DEADLINE, local.confirm()).await;
            confirmed
                .map_err(|_| "it has no quorum")?
                .map_err(|error| error.message)?;
            return Ok(local.read(|groups| {
                let offset = |it: &PartitionId| groups.get(group)?.offset(it.topic, it.partition);
                partitions.iter().filter_map(offset).collect()
            }));
        }
        let directory = self.cluster.directory();
        let leader = directory
            .leaders
            .get(partition_id(home))
            .and_then(|it| it.broker);
        let leader = leader.and_then(|it| directory.addresses.get(it));
        let address = leader.ok_or("no coordinator is known")?.peer_address;
        // A broker of another cluster at this address has no offsets for these topic ids.
        let to_wire = |it: &PartitionId| v1::TopicPartitions {
            topic_id: it.topic.to_wire(),
            partitions: vec![it.partition],
        };
        let request = v1::FetchOffsetsRequest {
            group: group.to_owned(),
            partitions: partitions.iter().map(to_wire).collect(),
        };
        let answer = self
            .calls
            .fetch_offsets(&address, request, CALL_DEADLINE)
            .await;
        let answer = answer.map_err(|error| error.to_string())?;
        answer
            .error
            .map_or(Ok(answer.offsets), |error| Err(error.message))
    }
}
