//! The snapshots of tables: finding complete ones among batches, and the copies that archivers store.
//!
//! A copy is its parts, and an index that is created after them. Both are below `records/`, so they expire with the log's objects.

use std::ops::Range;

use object_store::path::Path;
use qute_client::TopicId;
use qute_client::raw::{Batch, SnapshotHeader, SnapshotMarker};
use qute_proto::batch::{BatchBuilder, BatchError, BatchView, Codec, ProducerStamp, RecordRef};
use qute_proto::topic::SNAPSHOT_SUFFIX;
use serde::{Deserialize, Serialize};

use crate::catalog::{Objects, RECORDS, directory};
use crate::error::{Error, ErrorKind, Result};
use crate::store::{Archive, numbered};

pub(crate) fn topic_of(table: &str) -> String {
    format!("{table}{SNAPSHOT_SUFFIX}")
}

/// Describes a complete copy.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Index {
    /// Random. It names the directory of the parts.
    pub(crate) id: u64,
    /// When the copy was begun, in Unix milliseconds.
    pub(crate) time_ms: u64,
    pub(crate) cut: u64,
    /// The copy can lack keys that were written again between the cut and this offset, so the log has to reach it.
    pub(crate) log_end: u64,
    /// Without markers.
    pub(crate) records: u64,
    /// Their names and sizes, in order.
    pub(crate) parts: Vec<(u64, u64)>,
}

/// The copies of one partition's snapshots.
pub(crate) struct Copies {
    log: Objects,
    pub(crate) indexes: Path,
    parts: Path,
}

impl Copies {
    pub(crate) fn new(archive: &Archive, table: &str, id: TopicId, partition: u32) -> Self {
        let below = |kind: &str| {
            directory(RECORDS, table, id)
                .join(kind)
                .join(partition.to_string())
        };
        Self {
            log: Objects::new(archive, table, id, partition),
            indexes: below("snapshots"),
            parts: below("snapshot-parts"),
        }
    }

    pub(crate) async fn index(&self, number: u64) -> Result<Option<Index>> {
        self.log
            .archive
            .json(&numbered(&self.indexes, number))
            .await
    }

    pub(crate) fn parts(&self, index: &Index) -> Objects {
        Objects {
            archive: self.log.archive.clone(),
            partition: self.log.partition,
            directory: numbered(&self.parts, index.id),
        }
    }

    /// Makes it the newest one.
    pub(crate) async fn add(&self, index: &Index) -> Result<()> {
        let archive = &self.log.archive;
        let highest = archive.highest_number(&self.indexes).await?;
        let path = numbered(&self.indexes, highest.map_or(0, |it| it.saturating_add(1)));
        match archive.create_json(&path, index).await? {
            true => Ok(()),
            false => Err(archive.being_uploaded(&path)),
        }
    }
}

/// Follows the batches of a snapshot topic.
#[derive(Default)]
pub(crate) struct Scan {
    start: u64,
    /// The unfinished snapshot, and the number of its records so far.
    expected: Option<(SnapshotHeader, u64)>,
}

impl Scan {
    /// Returns the offsets of the snapshot that this batch completes.
    pub(crate) fn push(&mut self, batch: &Batch, marker: &SnapshotMarker) -> Option<Range<u64>> {
        let (header, before) = (marker.header, marker.records_before);
        if before == 0 {
            self.start = batch.base_offset;
        } else if self.expected.take() != Some((header, before)) {
            return None;
        }
        let stored = before + (batch.end() - batch.base_offset - 1);
        self.expected = Some((header, stored));
        (stored == header.records).then_some(self.start..batch.end())
    }
}

/// A marker that tables refuse counts as none, so its snapshot is never complete.
pub(crate) fn marker(batch: &Batch) -> Option<SnapshotMarker> {
    let first = batch.batch.records().ok()?.next()?.ok()?;
    let value = first.value.as_deref().filter(|_| first.key.is_none())?;
    SnapshotMarker::decode(value).ok()?
}

/// A batch of this marker and its records. They are those of `batch` after its own marker and `skipped` more.
pub(crate) fn with_marker(
    marker: &SnapshotMarker,
    batch: Option<&Batch>,
    skipped: usize,
) -> Result<BatchView> {
    let build = || -> Result<BatchView, BatchError> {
        let mut builder = BatchBuilder::new(usize::MAX);
        let mut records = batch
            .map(|it| it.batch.records())
            .transpose()?
            .into_iter()
            .flatten();
        builder.push(&RecordRef {
            timestamp_ms: records.next().transpose()?.map_or(0, |it| it.timestamp_ms),
            key: None,
            value: Some(marker.encode().as_slice()),
            headers: &[],
        })?;
        for record in records.skip(skipped).take(marker.origins.len()) {
            let record = record?;
            builder.push(&RecordRef {
                timestamp_ms: record.timestamp_ms,
                key: record.key.as_deref(),
                value: record.value.as_deref(),
                headers: &record.headers,
            })?;
        }
        BatchView::parse(builder.finish(Codec::Lz4)?.seal(ProducerStamp::NONE))
    };
    build().map_err(|it| {
        Error::new(
            ErrorKind::Damaged,
            format!("a batch of a snapshot is damaged: {it}"),
        )
    })
}
