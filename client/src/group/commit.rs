//! Commits of programs that are no members: each keeps its own place, in a group that has no members.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::try_join_all;
use qute_proto::internal::CommitMetadata;
use qute_proto::v1;
use tokio::time::Instant;

use super::{GroupAdmin, check_name};
#[cfg(doc)]
use crate::ErrorKind;
use crate::admin::{OffsetSpec, check_positions, list_offsets, unknown_partition};
use crate::error::{Code, Error, OffsetBounds, Result};
use crate::routing::{Destination, Topic};

/// A metadata text is at most this long.
const METADATA_BYTES_MAX: usize = CommitMetadata::BYTES_MAX;

/// An offset to be committed without membership.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OffsetCommit {
    /// Name of the topic.
    pub topic: String,
    /// Number of the partition, from 0.
    pub partition: u32,
    /// The next offset to read.
    pub offset: u64,
    /// Application metadata; 4 KiB at most.
    pub metadata: String,
    seen: Option<v1::Fingerprint>,
}

impl OffsetCommit {
    /// The next offset to read of a partition.
    #[must_use]
    pub fn new(topic: impl Into<String>, partition: u32, offset: u64) -> Self {
        Self {
            topic: topic.into(),
            partition,
            offset,
            metadata: String::new(),
            seen: None,
        }
    }

    /// Adds application metadata, 4 KiB at most.
    #[must_use]
    pub fn metadata(mut self, metadata: impl Into<String>) -> Self {
        self.metadata = metadata.into();
        self
    }

    /// The offset after all that is finished. `None` if the metadata has a fingerprint.
    fn end_to_cover(&self) -> Option<u64> {
        let metadata = CommitMetadata::new(&self.metadata);
        let finished = metadata.finished(self.offset);
        let end = finished.last().map_or(self.offset, |it| it.end);
        (metadata.seen().is_none() && end > 0).then_some(end)
    }
}

impl GroupAdmin {
    /// Commits offsets for a group without members, creating the group if needed. The offsets are
    /// first checked against the partitions' leaders.
    ///
    /// From feature level 5, a commit gets the fingerprint of the record before it, by which a member notices a later loss
    /// of records. Its metadata is stored unchanged.
    ///
    /// A refused offset does not block the other partitions, except for [`ErrorKind::OutOfRange`],
    /// which is detected before anything is committed.
    ///
    /// # Errors
    /// [`ErrorKind::OutOfRange`] with [`Error::bounds`] for an offset outside the log;
    /// [`ErrorKind::Fenced`] if the group has committed a higher one ([`Error::offset`]), since only
    /// a reset moves back; [`ErrorKind::NotEmpty`] if it has members;
    /// [`ErrorKind::NotFound`], [`ErrorKind::Unavailable`],
    /// [`ErrorKind::Timeout`].
    ///
    /// # Cancel safety
    /// A dropped call may have committed the offsets. The call is idempotent.
    pub async fn commit(
        &self,
        group: &str,
        offsets: impl IntoIterator<Item = OffsetCommit>,
    ) -> Result<()> {
        let deadline = self.deadline();
        let mut offsets = self.resolve(group, offsets, deadline).await?;
        self.check(&offsets, deadline).await?;
        self.add_fingerprints(&mut offsets).await;
        self.commit_resolved(group, &offsets, self.deadline()).await
    }

    /// S38. A record that cannot be read must not keep a group from passing it, so its commit stays without one.
    async fn add_fingerprints(&self, offsets: &mut [(Arc<Topic>, OffsetCommit)]) {
        let (mut asked, mut positions) = (Vec::new(), Vec::new());
        for (topic, commit) in offsets {
            if let Some(end) = commit.end_to_cover() {
                positions.push((Arc::clone(&topic.name), commit.partition, end, None));
                asked.push(commit);
            }
        }
        let answers = check_positions(&self.shared, positions, self.leader_timeout).await;
        for (commit, answer) in asked.into_iter().zip(answers) {
            commit.seen = answer.ok().and_then(|it| it.previous);
        }
    }

    async fn resolve(
        &self,
        group: &str,
        offsets: impl IntoIterator<Item = OffsetCommit>,
        deadline: Instant,
    ) -> Result<Vec<(Arc<Topic>, OffsetCommit)>> {
        check_name(group)?;
        let mut topics = BTreeMap::<String, Arc<Topic>>::new();
        let mut resolved = Vec::new();
        for offset in offsets {
            let topic = match topics.get(&offset.topic) {
                Some(topic) => Arc::clone(topic),
                None => {
                    self.shared.routing.first_view(deadline).await?;
                    let topic = self.shared.routing.topic(&offset.topic, deadline).await?;
                    topics.insert(offset.topic.clone(), Arc::clone(&topic));
                    topic
                }
            };
            if offset.partition >= topic.partitions() {
                return Err(unknown_partition(&topic, offset.partition));
            }
            if offset.metadata.len() > METADATA_BYTES_MAX {
                let message = format!("the metadata is longer than {METADATA_BYTES_MAX} bytes");
                let error = Error::new(Code::InvalidArgument, message);
                return Err(error.at(&topic.name, offset.partition));
            }
            resolved.push((topic, offset));
        }
        Ok(resolved)
    }

    /// That the partitions hold the offsets.
    async fn check(&self, offsets: &[(Arc<Topic>, OffsetCommit)], deadline: Instant) -> Result<()> {
        let mut by_topic = BTreeMap::<_, (&Arc<Topic>, Vec<&OffsetCommit>)>::new();
        for (topic, offset) in offsets {
            let (_, of_topic) = by_topic.entry(topic.id).or_insert((topic, Vec::new()));
            of_topic.push(offset);
        }
        let checks = by_topic.values().map(async |(topic, offsets)| {
            let ends = offsets.iter().map(|it| (it.partition, OffsetSpec::End));
            let ends: Vec<_> = ends.collect();
            let told = list_offsets(&self.shared, topic, &ends, deadline).await?;
            for (offset, told) in offsets.iter().zip(told) {
                let reads_snapshot =
                    topic.is_compacted && CommitMetadata::new(&offset.metadata).is_kafka();
                let bounds = OffsetBounds {
                    log_start_offset: if reads_snapshot {
                        0
                    } else {
                        told.log_start_offset
                    },
                    high_watermark: told.high_watermark,
                };
                check_bounds(topic, offset.partition, offset.offset, bounds)?;
            }
            Ok(())
        });
        try_join_all(checks).await.map(|_: Vec<()>| ())
    }

    async fn commit_resolved(
        &self,
        group: &str,
        offsets: &[(Arc<Topic>, OffsetCommit)],
        deadline: Instant,
    ) -> Result<()> {
        if offsets.is_empty() {
            return Ok(());
        }
        let tell = |(topic, offset): &(Arc<Topic>, OffsetCommit)| v1::OffsetCommit {
            topic_id: topic.id.to_wire(),
            partition: offset.partition,
            offset: offset.offset,
            metadata: offset.metadata.clone(),
            seen: offset.seen,
            ..Default::default()
        };
        let request = v1::CommitOffsetsRequest {
            group: group.to_owned(),
            offsets: offsets.iter().map(tell).collect(),
            ..Default::default()
        };
        let coordinator = Destination::Coordinator(group.into());
        let asked = self.shared.routing.ask(&coordinator, deadline, request);
        let response = asked.await?;
        if response.results.len() != offsets.len() {
            let message = "the coordinator left commits unanswered";
            return Err(Error::new(Code::Protocol, message));
        }
        for ((topic, offset), told) in offsets.iter().zip(&response.results) {
            if let Some(error) = &told.error {
                let error = Error::from_wire(error).at(&topic.name, offset.partition);
                return Err(error.with_offset(offset.offset));
            }
            if told.offset > offset.offset {
                let message = format!(
                    "the group's committed offset is already beyond {}: only a reset moves it back",
                    offset.offset
                );
                let error = Error::new(Code::OffsetBehind, message);
                let error = error.at(&topic.name, offset.partition);
                return Err(error.with_offset(told.offset));
            }
        }
        Ok(())
    }
}

/// That a partition can be read from the offset, now or once more is written.
///
/// # Errors
/// [`ErrorKind::OutOfRange`] with the bounds.
pub(super) fn check_bounds(
    topic: &Topic,
    partition: u32,
    offset: u64,
    bounds: OffsetBounds,
) -> Result<()> {
    let what = if offset < bounds.log_start_offset {
        "the offset to commit lies before the start of the partition"
    } else if offset > bounds.high_watermark {
        "the offset to commit lies beyond the end of the partition"
    } else {
        return Ok(());
    };
    Err(Error::new(Code::OffsetOutOfRange, what)
        .at(&topic.name, partition)
        .with_offset(offset)
        .with_bounds(Some(bounds)))
}
