//! Finds the last complete snapshot among the records of a partition, and the unfinished one after it. Pure.

use std::collections::VecDeque;
use std::sync::Arc;

use qute_proto::ids::TopicId;
use qute_proto::v1::Fingerprint;

use super::entries::Entries;
use super::format::{Header, Marker};
use crate::error::{Code, Error, Result};
use crate::record::ConsumedRecord;

/// A snapshot in the snapshot topic.
#[derive(Debug, Clone, Copy)]
pub(super) struct Snapshot {
    pub(super) header: Header,
    /// The offset of its first marker.
    pub(super) start: u64,
    /// How many of its records are stored.
    pub(super) stored: usize,
    /// Of its last record in the snapshot topic, once it is complete.
    pub(super) last: Option<Fingerprint>,
}

pub(super) struct Scan {
    topic: Arc<str>,
    topic_id: TopicId,
    bytes_max: usize,
    /// Of the records that the last marker has announced.
    origins: VecDeque<(u64, u64)>,
    pub(super) complete: Option<(Snapshot, Entries)>,
    pub(super) unfinished: Option<(Snapshot, Entries)>,
}

impl Scan {
    pub(super) fn new(topic: Arc<str>, topic_id: TopicId, bytes_max: usize) -> Self {
        Self {
            topic,
            topic_id,
            bytes_max,
            origins: VecDeque::new(),
            complete: None,
            unfinished: None,
        }
    }

    /// Batches are atomic, so a record that somebody has produced by mistake is between two of them, and is skipped.
    pub(super) fn push(&mut self, mut record: ConsumedRecord) -> Result<()> {
        let last = Some(Fingerprint::new(record.offset, record.broker_time_ms, None));
        if record.key.is_none() {
            let at_record = |error: Error| {
                error
                    .at(&record.topic, record.partition)
                    .with_offset(record.offset)
            };
            self.begin_batch(&record).map_err(at_record)?;
        } else if let Some(origin) = self.origins.pop_front()
            && let Some((snapshot, entries)) = &mut self.unfinished
        {
            (record.offset, record.broker_time_ms) = origin;
            record.topic = Arc::clone(&self.topic);
            entries.apply(record, self.bytes_max)?;
            snapshot.stored += 1;
        }
        if let Some((snapshot, entries)) = self
            .unfinished
            .take_if(|(it, _)| it.stored as u64 == it.header.records)
        {
            self.complete = Some((Snapshot { last, ..snapshot }, entries));
        }
        Ok(())
    }

    fn begin_batch(&mut self, record: &ConsumedRecord) -> Result<()> {
        let value = record.value.as_deref().unwrap_or_default();
        let Some(Marker {
            header,
            records_before,
            origins,
        }) = Marker::decode(value)?
        else {
            return Ok(());
        };
        if header.topic_id != self.topic_id {
            let (topic, snapshots) = (&self.topic, &record.topic);
            let problem = format!(
                "the snapshot belongs to another topic than the present {topic}: if that was created again, delete {snapshots}"
            );
            return Err(Error::new(Code::InvalidSnapshot, problem));
        }
        self.origins = origins;
        self.unfinished = match records_before {
            0 => Some((
                Snapshot {
                    header,
                    start: record.offset,
                    stored: 0,
                    last: None,
                },
                Entries::default(),
            )),
            _ => self
                .unfinished
                .take()
                .filter(|(it, _)| it.header == header && it.stored as u64 == records_before),
        };
        Ok(())
    }
}
