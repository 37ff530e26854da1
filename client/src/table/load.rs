//! Loads one partition: its last complete snapshot, and the log from that snapshot's cut.
//!
//! Compactors and retention delete both meanwhile. A load that they overtake begins again with nothing, because the records
//! that it has missed may be deletions (S37). So does one during which a log loses records.

use std::ops::Range;
use std::sync::Arc;

use super::cursor::Cursor;
use super::entries::Entries;
use super::format::Cut;
use super::scan::Scan;
use super::source::Source;
use crate::error::{Code, Error, Result};
use crate::routing::Topic;

pub(super) const ATTEMPTS_MAX: usize = 10;

pub(super) struct Loader<'a> {
    pub(super) source: &'a Source,
    pub(super) snapshot_topic: Option<Arc<Topic>>,
    pub(super) bytes_max: usize,
}

/// A partition as of `cut`.
#[derive(Default)]
pub(super) struct Loaded {
    pub(super) entries: Entries,
    pub(super) cut: Cut,
    pub(super) log_start: u64,
    /// How far the snapshot topic has been read.
    snapshots_end: u64,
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
        Err(always_overtaken(&self.source.topic, partition))
    }

    async fn attempt(&mut self, partition: u32) -> Result<Loaded> {
        let source = self.source;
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
            && source.bounds(topic, partition).await?.end != loaded.snapshots_end
        {
            return Err(Error::new(
                Code::OffsetOutOfRange,
                "there is a newer snapshot",
            ));
        }
        Err(loss)
    }

    async fn read_snapshots(&self, partition: u32) -> Result<Loaded> {
        let (source, Some(topic)) = (self.source, &self.snapshot_topic) else {
            return Ok(Loaded::default());
        };
        let offsets = source.bounds(topic, partition).await?;
        let mut loaded = Loaded {
            snapshots_end: offsets.end,
            ..Loaded::default()
        };
        let mut scan = Scan::new(Arc::clone(&source.topic.name), source.topic.id);
        let mut unfinished = Entries::default();
        let mut cursor = Cursor::new(source, topic, partition, offsets);
        while let Some(record) = cursor.next().await? {
            let step = scan.push(record)?;
            if step.begins.is_some() {
                unfinished = Entries::default();
            }
            if let Some(record) = step.record {
                unfinished.apply(record, self.bytes_max)?;
            }
            if step.completes {
                loaded.entries = std::mem::take(&mut unfinished);
            }
        }
        loaded.cut = scan.complete.map(|it| it.header.cut).unwrap_or_default();
        Ok(loaded)
    }

    /// Fails with [`Code::TableIncomplete`] if the log does not continue the snapshot.
    async fn read_log(&self, partition: u32, log: &Range<u64>, loaded: &mut Loaded) -> Result<()> {
        let (topic, cut) = (&self.source.topic, loaded.cut);
        check_bounds(topic, partition, cut, log)?;
        let start = cut.offset.saturating_sub(1).max(log.start);
        let mut cursor = Cursor::new(self.source, topic, partition, start..log.end);
        while let Some(record) = cursor.next().await? {
            if record.offset >= cut.offset {
                loaded.cut = Cut {
                    offset: record.offset + 1,
                    time_ms: record.broker_time_ms,
                };
                loaded.entries.apply(record, self.bytes_max)?;
            } else if record.broker_time_ms != cut.time_ms {
                return Err(truncated(topic, partition, cut));
            }
        }
        Ok(())
    }
}

/// Fails with [`Code::TableIncomplete`] if the cut lies outside of the log.
pub(super) fn check_bounds(
    topic: &Topic,
    partition: u32,
    cut: Cut,
    log: &Range<u64>,
) -> Result<()> {
    if cut.offset < log.start {
        let what = format!(
            "the offsets {}..{} are deleted, and no snapshot covers them",
            cut.offset, log.start
        );
        return Err(incomplete(topic, partition, &what));
    }
    if cut.offset > log.end {
        return Err(truncated(topic, partition, cut));
    }
    Ok(())
}

pub(super) fn truncated(topic: &Topic, partition: u32, cut: Cut) -> Error {
    let what = format!(
        "the log has lost records below offset {}, which its snapshot covers",
        cut.offset
    );
    incomplete(topic, partition, &what)
}

fn incomplete(topic: &Topic, partition: u32, what: &str) -> Error {
    let name = &topic.name;
    let problem =
        format!("{what}: `qute topic compact {name} --accept-loss` continues with what is left");
    Error::new(Code::TableIncomplete, problem).at(name, partition)
}

pub(super) fn always_overtaken(topic: &Topic, partition: u32) -> Error {
    let problem = "snapshots are replaced faster than they can be read: compact less often";
    Error::new(Code::Timeout, problem).at(&topic.name, partition)
}
