//! What a program needs to keep its own account of finished records: which of them a log still has (S38), and which offsets
//! their group has finished.

use std::ops::Range;
use std::sync::Arc;

use futures::future::BoxFuture;
use qute_proto::ids::PartitionId;
use qute_proto::v1::{self, Fingerprint, HistoryCheck};

use super::{Group, Partition};
use crate::client::Client;
use crate::error::{Code, Result};
use crate::record::ConsumedRecord;

/// What a confirmed leader says about one record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// The log has it.
    Present,
    /// Its offset is purged, so it cannot be compared.
    Purged,
    /// The log has another record there, or none.
    Lost {
        /// If the log has ever had the record, it still has the earlier ones below this offset.
        fork: u64,
    },
}

/// What tells the record from another one at its offset. Interceptors that change its content do not change this.
#[must_use]
pub fn fingerprint(record: &ConsumedRecord) -> Fingerprint {
    Fingerprint::new(record.offset, record.broker_time_ms, Some(record.batch_crc))
}

impl Partition {
    /// An answer for each record.
    pub fn find<'a>(&'a self, records: &'a [Fingerprint]) -> BoxFuture<'a, Result<Vec<Presence>>> {
        Box::pin(async move {
            let shared = Arc::clone(&self.topic.shared);
            let query =
                |seen: &Fingerprint| (Arc::clone(&self.topic.known), self.number, Some(*seen));
            let queries = Vec::from_iter(records.iter().map(query));
            let client = Client { shared };
            let answers = client
                .admin()
                .check_ends(&queries, self.topic.deadline())
                .await;
            let mut found = Vec::with_capacity(records.len());
            for (seen, answer) in records.iter().zip(answers) {
                let answer = answer?;
                let log_start = answer.bounds.map_or(0, |it| it.log_start_offset);
                found.push(match (answer.fork, answer.history()) {
                    (Some(fork), _) => Presence::Lost { fork: fork.offset },
                    (None, HistoryCheck::Passed) => Presence::Present,
                    (None, HistoryCheck::Unverifiable) => Presence::Purged,
                    // The broker is of a release that ignores fingerprints.
                    _ if seen.offset < log_start => Presence::Purged,
                    _ if self.has_lost(*seen).await? => Presence::Lost { fork: 0 },
                    _ => Presence::Present,
                });
            }
            Ok(found)
        })
    }

    /// The offsets from `from` on that a group or queue has finished in the present log, in order. Of a queue, it looks only as
    /// far as `items_max` spans of unfinished jobs reach.
    pub fn finished_by<'a>(
        &'a self,
        group: &'a Group,
        from: u64,
        items_max: u32,
    ) -> BoxFuture<'a, Result<Vec<Range<u64>>>> {
        Box::pin(async move {
            let id = PartitionId {
                topic: self.topic.id(),
                partition: self.number,
            };
            let Some(commit) = group.offsets_of(&[id]).await?.remove(&id) else {
                return Ok(Vec::new());
            };
            let listed = unfinished(group, id, from, items_max).await?;
            let (open, mut end) = listed.unwrap_or((Vec::new(), commit.offset));
            // S38: the fingerprint is older than the list, and is checked after it.
            if let Some(seen) = commit.fingerprint() {
                end = end.min(match self.find(&[seen]).await?.pop() {
                    Some(Presence::Lost { fork }) => fork,
                    _ => seen.end(),
                });
            }
            let (mut finished, mut start) = (Vec::new(), from);
            for jobs in open.into_iter().chain(std::iter::once(end..end)) {
                finished.push(start..jobs.start.min(end));
                start = start.max(jobs.end);
            }
            finished.retain(|offsets| !offsets.is_empty());
            Ok(finished)
        })
    }
}

/// The unfinished jobs from `from` on, and the offset up to which that list is complete. `None` if the group lists no jobs.
async fn unfinished(
    group: &Group,
    id: PartitionId,
    from: u64,
    limit: u32,
) -> Result<Option<(Vec<Range<u64>>, u64)>> {
    let request = v1::DescribeQueueRequest {
        group: group.name.clone(),
        limit: limit.max(1),
        after: Some(v1::JobRange {
            topic_id: id.topic.to_wire(),
            partition: id.partition,
            start: from.saturating_sub(1),
            end: from,
        }),
        ..Default::default()
    };
    let page = match group.ask(request).await {
        // It is no queue, or the cluster is below feature level 4.
        Err(error) if matches!(error.exact(), Code::InvalidArgument | Code::Protocol) => {
            return Ok(None);
        }
        page => page?,
    };
    let offsets = |range: &v1::JobRange| {
        let is_wanted = PartitionId::from_wire(&range.topic_id, range.partition) == Some(id);
        is_wanted.then_some(range.start..range.end)
    };
    let ranges = page.jobs.iter().filter_map(|jobs| jobs.range.as_ref());
    let open = Vec::from_iter(ranges.filter_map(offsets));
    let end = match page.more && open.len() == page.jobs.len() {
        true => open.last().map(|last| last.end),
        false => page
            .bounds
            .iter()
            .find_map(offsets)
            .map(|bounds| bounds.end),
    };
    Ok(end.map(|end| (open, end)))
}
