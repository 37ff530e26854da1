//! What a snapshot is made from: the previous one, and a stretch of the log. Their records have consecutive *positions*.

use std::ops::Range;
use std::sync::Arc;

use super::partition::Partition;
use crate::error::Result;
use crate::record::ConsumedRecord;
use crate::table::cursor::Cursor;
use crate::table::format::Header;
use crate::table::scan::{Scan, Snapshot};

pub(super) struct Input<'a> {
    pub(super) partition: Partition<'a>,
    pub(super) previous: Option<Snapshot>,
    pub(super) log: Range<u64>,
}

/// One pass over the previous snapshot, or over the log.
pub(super) struct Pass<'a> {
    partition: Partition<'a>,
    cursor: Cursor<'a>,
    snapshot: Option<(Scan, Header)>,
    /// What is left to read.
    pub(super) positions: Range<u64>,
}

impl<'a> Input<'a> {
    /// The positions below these are those of the previous snapshot.
    pub(super) fn log_positions(&self) -> Range<u64> {
        let first = self.previous.map_or(0, |it| it.header.records);
        first..first.saturating_add(self.log.end - self.log.start)
    }

    pub(super) fn previous_until(&self, position: u64) -> Pass<'a> {
        let partition = self.partition;
        let table = &partition.source.topic;
        let offsets = self.previous.map_or(0..0, |it| it.start..it.last.end());
        Pass {
            partition,
            cursor: partition.read(partition.snapshots, offsets),
            snapshot: self
                .previous
                .map(|it| (Scan::new(Arc::clone(&table.name), table.id), it.header)),
            positions: 0..position.min(self.log_positions().start),
        }
    }

    pub(super) fn log_from(&self, position: u64) -> Pass<'a> {
        let partition = self.partition;
        let all = self.log_positions();
        let skipped = position.saturating_sub(all.start);
        Pass {
            partition,
            cursor: partition.read(
                &partition.source.topic,
                self.log.start + skipped..self.log.end,
            ),
            snapshot: None,
            positions: all.start + skipped..all.end,
        }
    }
}

impl Pass<'_> {
    /// The next position and its record, which has its original offset and broker time.
    pub(super) async fn next(&mut self) -> Result<Option<(u64, ConsumedRecord)>> {
        let Some(position) = self.positions.next() else {
            return Ok(None);
        };
        while let Some(record) = self.cursor.next().await? {
            self.partition.context.note_progress();
            let Some((scan, header)) = &mut self.snapshot else {
                return Ok(Some((position, record)));
            };
            let step = scan.push(record)?;
            if step.begins.is_some_and(|it| it != *header || position > 0) {
                break;
            }
            if let Some(record) = step.record {
                return Ok(Some((position, record)));
            }
        }
        Err(self.partition.overtaken())
    }
}
