//! Loads one partition: its last complete snapshot, and the log from that snapshot's cut.
//!
//! Compactors and retention delete both meanwhile. A load that they overtake begins again with nothing, because the records
//! that it has missed may be deletions (S37). So does one during which a log loses records.

use std::ops::Range;
use std::sync::Arc;

use tracing::warn;

use super::entries::{Entries, memory_bytes};
use super::format::Cut;
use super::scan::{Scan, Snapshot};
use super::source::Source;
use crate::error::{Code, Error, Result};
use crate::record::ConsumedRecord;
use crate::routing::Topic;
use crate::trace;

const ATTEMPTS_MAX: usize = 10;

/// How far the log is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Until {
    End,
    /// The cut of an unfinished snapshot, if there is one, and otherwise the end.
    UnfinishedCut,
}

pub(super) struct Loader<'a> {
    pub(super) source: &'a Source,
    pub(super) snapshot_topic: Option<Arc<Topic>>,
    pub(super) until: Until,
    pub(super) bytes_max: usize,
    pub(super) accepts_loss: bool,
}

/// A partition as of `cut`.
#[derive(Default)]
pub(super) struct Loaded {
    pub(super) entries: Entries,
    pub(super) cut: Cut,
    pub(super) log_start: u64,
    /// What has been read of the snapshot topic.
    pub(super) snapshots: Range<u64>,
    pub(super) complete: Option<Snapshot>,
    pub(super) unfinished: Option<Snapshot>,
    /// The sizes of the complete snapshot and of the log after it, counted like [`Entries::bytes`].
    pub(super) snapshot_bytes: usize,
    pub(super) log_bytes: usize,
    /// The broker time of the first record after the snapshot.
    pub(super) oldest_ms: Option<u64>,
    pub(super) has_lost: bool,
    /// The snapshot topic has records, and none of them belongs to a snapshot.
    pub(super) has_foreign_records: bool,
}

impl Loaded {
    fn apply(&mut self, record: ConsumedRecord, bytes_max: usize) -> Result<()> {
        self.cut = Cut {
            offset: record.offset + 1,
            time_ms: record.broker_time_ms,
        };
        self.log_bytes = self.log_bytes.saturating_add(memory_bytes(&record));
        self.oldest_ms.get_or_insert(record.broker_time_ms);
        self.entries.apply(record, bytes_max)
    }
}

impl Loader<'_> {
    pub(super) async fn load(&mut self, partition: u32) -> Result<Loaded> {
        for _ in 0..ATTEMPTS_MAX {
            match self.attempt(partition).await {
                Err(error) if error.exact() == Code::OffsetOutOfRange => {
                    qute_env::reached("client.table_load_overtaken")
                }
                loaded => return loaded,
            }
        }
        let problem = "snapshots are replaced faster than they can be read: compact less often";
        Err(Error::new(Code::Timeout, problem).at(&self.source.topic.name, partition))
    }

    async fn attempt(&mut self, partition: u32) -> Result<Loaded> {
        let (source, bytes_max) = (self.source, self.bytes_max);
        let mut loaded = self.read_snapshots(partition).await?;
        let log = source.bounds(&source.topic, partition).await?;
        loaded.log_start = log.start;
        let loss = match self.read_log(partition, &log, &mut loaded).await {
            Err(error) if error.exact() == Code::TableIncomplete => error,
            read => return read.map(|()| loaded),
        };
        // Retention passes a cut only after a newer snapshot is complete, so that snapshot would show by now.
        self.snapshot_topic = source.snapshot_topic().await?;
        if let Some(topic) = &self.snapshot_topic
            && source.bounds(topic, partition).await?.end != loaded.snapshots.end
        {
            return Err(Error::new(
                Code::OffsetOutOfRange,
                "there is a newer snapshot",
            ));
        }
        if !self.accepts_loss {
            return Err(loss);
        }
        warn!(target: trace::TABLE, topic = &*source.topic.name, partition, "records are lost: the table continues with what is left");
        (loaded.has_lost, loaded.unfinished) = (true, None);
        loaded.cut = Cut {
            offset: log.start,
            time_ms: 0,
        };
        source
            .read(&source.topic, partition, log, |record| {
                loaded.apply(record, bytes_max)
            })
            .await?;
        Ok(loaded)
    }

    async fn read_snapshots(&self, partition: u32) -> Result<Loaded> {
        let (source, Some(topic)) = (self.source, &self.snapshot_topic) else {
            return Ok(Loaded::default());
        };
        let snapshots = source.bounds(topic, partition).await?;
        let mut scan = Scan::new(
            Arc::clone(&source.topic.name),
            source.topic.id,
            self.bytes_max,
        );
        source
            .read(topic, partition, snapshots.clone(), |record| {
                scan.push(record)
            })
            .await?;
        let (complete, entries) = scan.complete.unzip();
        let entries = entries.unwrap_or_default();
        Ok(Loaded {
            cut: complete.map(|it| it.header.cut).unwrap_or_default(),
            snapshot_bytes: entries.bytes,
            has_foreign_records: !snapshots.is_empty()
                && complete.is_none()
                && scan.unfinished.is_none(),
            entries,
            snapshots,
            complete,
            unfinished: scan.unfinished.map(|(snapshot, _)| snapshot),
            ..Loaded::default()
        })
    }

    /// Fails with [`Code::TableIncomplete`], before it changes anything, if the log does not continue the snapshot.
    async fn read_log(&self, partition: u32, log: &Range<u64>, loaded: &mut Loaded) -> Result<()> {
        let (topic, cut) = (&self.source.topic, loaded.cut);
        let incomplete = |what: String| {
            let name = &topic.name;
            let problem = format!(
                "{what}: `qute topic compact {name} --accept-loss` continues with what is left"
            );
            Error::new(Code::TableIncomplete, problem).at(name, partition)
        };
        let truncated = || {
            incomplete(format!(
                "the log has lost records below offset {}, which its snapshot covers",
                cut.offset
            ))
        };
        if cut.offset < log.start {
            return Err(incomplete(format!(
                "the offsets {}..{} are deleted, and no snapshot covers them",
                cut.offset, log.start
            )));
        }
        if cut.offset > log.end {
            return Err(truncated());
        }
        let unfinished = loaded
            .unfinished
            .filter(|_| self.until == Until::UnfinishedCut);
        let end = unfinished.map_or(log.end, |it| {
            it.header.cut.offset.clamp(cut.offset, log.end)
        });
        let start = if cut.offset > log.start {
            cut.offset - 1
        } else {
            cut.offset
        };
        let take = |record: ConsumedRecord| match record.offset < cut.offset {
            true if record.broker_time_ms == cut.time_ms => Ok(()),
            true => Err(truncated()),
            false => loaded.apply(record, self.bytes_max),
        };
        self.source.read(topic, partition, start..end, take).await
    }
}
