//! Appends the live records of an input as a snapshot, or those that an unfinished one lacks (S37).
//!
//! S38: passes fit together only if they have read the same history. So the log has to show a record from before the first
//! pass again: before the first batch is appended, and before the last one, which makes the snapshot count.

use std::ops::Range;
use std::sync::Arc;

use qute_proto::batch::BatchHeader;
use qute_proto::v1::Fingerprint;
use qute_proto::v1::append_if_request::Condition;
use qute_proto::v1::append_if_response::Result as Answer;

use super::input::Input;
use super::live::LiveRecords;
use crate::error::{Error, Result};
use crate::producer::conditional::ConditionalBatch;
use crate::table::entries::detached;
use crate::table::format::{Cut, Header, OpenBatch};
use crate::table::scan::Snapshot;

const BATCH_BYTES: usize = 256 << 10;

pub(super) struct Writer<'a> {
    pub(super) input: Input<'a>,
    pub(super) cut: Cut,
    /// The deletions below this offset have expired.
    pub(super) expired_below: u64,
    /// The last record of the log before the first pass.
    pub(super) seen: Option<Fingerprint>,
    /// The offsets of the snapshot topic.
    pub(super) stored: Range<u64>,
    pub(super) unfinished: Option<Snapshot>,
}

impl Writer<'_> {
    /// Returns the complete snapshot and the number of records without a key, or `None` after a conflict.
    pub(super) async fn write(&self) -> Result<Option<(Snapshot, u64)>> {
        let partition = self.input.partition;
        let mut live = Box::pin(self.live_records()).await?;
        let header = Header {
            topic_id: partition.source.topic.id,
            cut: self.cut,
            records: live.count,
        };
        let mut snapshot = self.begin(header).await?;
        let mut batch = OpenBatch::new(partition.snapshots.batch_bytes.min(BATCH_BYTES));
        let mut end = self.stored.end;
        let mut count = 0_u64;
        while let Some(record) = live.next().await? {
            count += 1;
            if count <= snapshot.stored {
                continue;
            }
            if record.key.is_none() || count > header.records {
                return Err(partition.overtaken());
            }
            if !batch.has_room_for(&record)
                && !self.append(&mut batch, &mut snapshot, &mut end).await?
            {
                return Ok(None);
            }
            snapshot.count(&record);
            batch.push(Arc::new(detached(record)));
        }
        if count != header.records {
            return Err(partition.overtaken());
        }
        if !self.append(&mut batch, &mut snapshot, &mut end).await? {
            return Ok(None);
        }
        let time_ms = partition
            .confirm(partition.snapshots, snapshot.last)
            .await?;
        snapshot.last = Fingerprint::new(snapshot.last.offset, time_ms, snapshot.last.crc);
        Ok(Some((snapshot, live.keyless)))
    }

    async fn live_records(&self) -> Result<LiveRecords<'_>> {
        // Kafka's consumers reach the cut only by a record, so the last one stays even if it is a deletion.
        let deletions_from = self.expired_below.min(self.cut.offset.saturating_sub(1));
        let live = LiveRecords::find(&self.input, deletions_from).await?;
        let wanted = self.unfinished.map(|it| it.header);
        let Some(wanted) = wanted.filter(|it| it.cut == self.cut && it.records != live.count)
        else {
            return Ok(live);
        };
        // The compactor that has begun it had another time, other settings or an earlier release.
        drop(live);
        qute_env::reached("client.snapshot_has_other_deletions");
        let theirs = LiveRecords::deletions_from_for(&self.input, wanted.records).await?;
        LiveRecords::find(&self.input, theirs.unwrap_or(deletions_from)).await
    }

    async fn begin(&self, header: Header) -> Result<Snapshot> {
        let Some(unfinished) = self.unfinished.filter(|it| it.header == header) else {
            return Ok(Snapshot::empty(header, self.stored.end));
        };
        qute_env::reached("client.snapshot_resumed");
        let partition = self.input.partition;
        partition
            .confirm(partition.snapshots, unfinished.last)
            .await?;
        Ok(unfinished)
    }

    /// Returns false if another compactor has written at `end`.
    async fn append(
        &self,
        batch: &mut OpenBatch,
        snapshot: &mut Snapshot,
        end: &mut u64,
    ) -> Result<bool> {
        let partition = self.input.partition;
        let source = partition.source;
        let unsealed = batch.take(snapshot.header, snapshot.stored)?;
        snapshot.stored += u64::from(unsealed.record_count()) - 1;
        let is_first = *end == self.stored.end;
        if let Some(seen) = self.seen
            && (is_first || snapshot.stored == snapshot.header.records)
        {
            partition.confirm(&source.topic, seen).await?;
        }
        let stamp = partition.context.stamps.take();
        let batch = ConditionalBatch {
            topic: Arc::clone(partition.snapshots),
            partition: partition.number,
            records: unsealed.record_count(),
            batch: unsealed.seal(stamp.1),
            condition: Condition::Offset(*end),
            routed_by: 0,
        };
        if let (Answer::Actual(_), _) = batch.send(&source.client.shared, source.deadline()).await?
        {
            return Ok(false);
        }
        *end += u64::from(batch.records);
        let sealed = BatchHeader::parse(&batch.batch).map_err(|error| Error::batch(&error))?;
        snapshot.last = Fingerprint::of_written(*end - 1, sealed.crc);
        Ok(true)
    }
}
