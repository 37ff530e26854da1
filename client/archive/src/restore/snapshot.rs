//! Gives a table the keys that its archived log lacks, from an archived snapshot.
//!
//! The markers of a snapshot (docs/FORMATS.md) name the id of their topic and the broker time before their cut. A restore
//! changes both, so the copy gets new markers. A copy that is cut off does not count, and the next run appends another.

use std::ops::Range;

use object_store::path::Path;
use qute_client::raw::{Appender, Batch, Partition, SnapshotHeader, SnapshotMarker, Topic};
use qute_client::{Append, TopicId};
use qute_proto::batch::{BatchBuilder, BatchError, BatchView, Codec, ProducerStamp, RecordRef};

use super::partition::{RECORDS, Source};
use crate::catalog::TOPICS;
use crate::error::{Error, ErrorKind, Result};
use crate::history::History;
use crate::store::Archive;

/// A complete snapshot of one partition in the archive.
pub(super) struct Snapshot {
    history: History,
    offsets: Range<u64>,
    cut: u64,
}

pub(super) fn topic_of(table: &str) -> String {
    format!("{table}.snapshot")
}

impl Snapshot {
    /// The first one that the log continues.
    ///
    /// # Errors
    /// There is none, but a missing or damaged object may have had one.
    pub(super) async fn find(
        archive: &Archive,
        table: &str,
        partition: u32,
        log: &Source,
    ) -> Result<Option<Self>> {
        let (name, mut fault) = (topic_of(table), None);
        for id in archive
            .directories::<TopicId>(&Path::from(TOPICS).join(name.as_str()))
            .await?
        {
            let history = archive.open_history(&name, id, partition, true).await?;
            let (mut start, mut end, mut expected) = (0, 0, None);
            while let Some(chunk) = history.read_intact(end, &mut fault).await? {
                if chunk.first > end {
                    expected = None;
                }
                for batch in chunk.batches {
                    end = batch.end();
                    let Some(SnapshotMarker {
                        header,
                        records_before: before,
                        ..
                    }) = marker(&batch)
                    else {
                        continue;
                    };
                    if before == 0 {
                        start = batch.base_offset;
                    } else if expected.take() != Some((header, before)) {
                        continue;
                    }
                    let stored = before + (end - batch.base_offset - 1);
                    expected = Some((header, stored));
                    if stored == header.records && continues(log, header).await? {
                        return Ok(Some(Self {
                            history,
                            offsets: start..end,
                            cut: header.cut.offset,
                        }));
                    }
                }
            }
        }
        fault.map_or(Ok(None), Err)
    }

    /// Appends it to `snapshots`, as a snapshot of the loaded `table`.
    pub(super) async fn copy(
        &self,
        table: &Topic,
        snapshots: &Topic,
        partition: u32,
    ) -> Result<()> {
        let failed = |kind, cause: &str| {
            Error::new(kind, format!("{}/{partition}: {cause}", snapshots.name()))
        };
        let time_ms = time_before(table.partition(partition), self.cut).await?;
        let mut appender = Appender::open(snapshots.partition(partition), RECORDS).await?;
        // They make tables fail, but can have keys that the archive lacks.
        if appender
            .last()
            .is_some_and(|it| marker(it).is_none_or(|it| it.header.topic_id != table.id()))
        {
            let cause = "it has records of an earlier table: delete it, and repeat the restore";
            return Err(failed(ErrorKind::Refused, cause));
        }
        let (mut offset, end) = (self.offsets.start, self.offsets.end);
        while offset < end {
            let chunk = self
                .history
                .read(offset)
                .await?
                .filter(|it| it.batches[0].base_offset == offset);
            let chunk = chunk.ok_or_else(|| {
                failed(ErrorKind::Missing, "the archive no longer has the snapshot")
            })?;
            for batch in chunk.batches {
                offset = batch.end();
                if offset <= end
                    && let Some(mut marker) = marker(&batch)
                {
                    (marker.header.topic_id, marker.header.cut.time_ms) = (table.id(), time_ms);
                    let copy = with_marker(&batch, &marker)
                        .map_err(|it| failed(ErrorKind::Damaged, &it.to_string()))?;
                    if let Append::Conflict { .. } = appender.append(&[copy]).await? {
                        return Err(failed(
                            ErrorKind::Unavailable,
                            "another program writes to it",
                        ));
                    }
                }
            }
        }
        Ok(())
    }
}

async fn continues(log: &Source, header: SnapshotHeader) -> Result<bool> {
    let Range { start, end } = log.extent.offsets;
    let Some(own) = log.history.offsets_of(header.topic_id) else {
        return Ok(false);
    };
    if !(start..=end.min(own.end)).contains(&header.cut.offset) {
        return Ok(false);
    }
    if header.cut.offset <= start.max(own.start) {
        return Ok(true);
    }
    // After a forced recovery, other records can have these offsets.
    let chunk = log.history.read(header.cut.offset - 1).await?;
    Ok(chunk.is_some_and(|it| it.batches[0].broker_time_ms == header.cut.time_ms))
}

async fn time_before(log: Partition, cut: u64) -> Result<u64> {
    if cut <= log.bounds().await?.start {
        return Ok(0);
    }
    let batches = log.read(cut - 1..cut, 1).await?.next().await?;
    Ok(batches
        .unwrap_or_default()
        .first()
        .map_or(0, |it| it.broker_time_ms))
}

/// A marker that tables refuse counts as none, so its snapshot is never complete.
fn marker(batch: &Batch) -> Option<SnapshotMarker> {
    let first = batch.batch.records().ok()?.next()?.ok()?;
    let value = first.value.as_deref().filter(|_| first.key.is_none())?;
    SnapshotMarker::decode(value).ok()?
}

/// The batch has to begin with a marker.
fn with_marker(batch: &Batch, marker: &SnapshotMarker) -> Result<BatchView, BatchError> {
    let mut builder = BatchBuilder::new(usize::MAX);
    for (index, record) in batch.batch.records()?.enumerate() {
        let mut record = record?;
        if index == 0 {
            record.value = Some(marker.encode().into());
        }
        builder.push(&RecordRef {
            timestamp_ms: record.timestamp_ms,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &record.headers,
        })?;
    }
    BatchView::parse(builder.finish(Codec::Lz4)?.seal(ProducerStamp::NONE))
}
