//! Reads a range of a partition record by record, as it is stored. All records of a cursor are from one history (S38).

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::time::timeout_at;

use super::source::Source;
use crate::consumer::{Consumer, Event};
use crate::error::{Code, Error, Result};
use crate::record::{ConsumedRecord, Position};
use crate::routing::Topic;

/// A limited cursor gives up after so many call timeouts in a row.
const TIMEOUTS_MAX: u32 = 4;

pub(super) struct Cursor<'a> {
    source: &'a Source,
    topic: &'a Arc<Topic>,
    partition: u32,
    /// What has not been received yet.
    offsets: Range<u64>,
    buffer_bytes: Option<usize>,
    consumer: Option<Consumer>,
    received: VecDeque<ConsumedRecord>,
}

impl<'a> Cursor<'a> {
    /// It subscribes when it is first asked for a record.
    pub(super) fn new(
        source: &'a Source,
        topic: &'a Arc<Topic>,
        partition: u32,
        offsets: Range<u64>,
    ) -> Self {
        Self {
            source,
            topic,
            partition,
            offsets,
            buffer_bytes: None,
            consumer: None,
            received: VecDeque::new(),
        }
    }

    /// Limits the buffer, and also the wait for a silent leader, since other partitions wait for that memory.
    pub(super) fn limited(mut self, buffer_bytes: usize) -> Self {
        self.buffer_bytes = Some(buffer_bytes);
        self
    }

    /// `None` after the whole range. [`Code::OffsetOutOfRange`] means that records are deleted or lost meanwhile.
    pub(super) async fn next(&mut self) -> Result<Option<ConsumedRecord>> {
        if self.received.is_empty() && !self.offsets.is_empty() {
            self.receive().await?;
        }
        Ok(self.received.pop_front())
    }

    fn receive(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let (source, topic, partition) = (self.source, self.topic, self.partition);
            let failed = |code: Code, problem: &'static str| {
                Error::new(code, problem).at(&topic.name, partition)
            };
            let mut consumer = match self.consumer.take() {
                Some(consumer) => consumer,
                None => self.subscribe().await?,
            };
            // A fast leader must not starve the other work of this task.
            tokio::task::yield_now().await;
            let mut timeouts = 0;
            while self.received.is_empty() {
                let Ok(event) = timeout_at(source.deadline(), consumer.next_event()).await else {
                    if source.bounds(topic, partition).await?.end < self.offsets.end {
                        return Err(failed(Code::OffsetOutOfRange, "the log has lost its end"));
                    }
                    timeouts += 1;
                    if self.buffer_bytes.is_some() && timeouts == TIMEOUTS_MAX {
                        return Err(failed(Code::Timeout, "the leader sends no records"));
                    }
                    continue;
                };
                match event.ok_or_else(|| Error::closed("client"))?? {
                    Event::Batch(batch) => {
                        for delivery in batch {
                            self.offsets.start = delivery.offset + 1;
                            self.received.push_back(delivery.split().0);
                        }
                    }
                    Event::Failed(_, error) => return Err(error),
                    _ => {}
                }
            }
            self.consumer = (!self.offsets.is_empty()).then_some(consumer);
            Ok(())
        })
    }

    fn subscribe(&self) -> BoxFuture<'a, Result<Consumer>> {
        let (source, topic) = (self.source, self.topic);
        let mut consumer = source
            .client
            .consumer((Arc::clone(&topic.name), self.partition))
            .proof(Arc::default())
            .start(Position::Offset(self.offsets.start))
            .until(Position::Offset(self.offsets.end));
        if let Some(bytes) = self.buffer_bytes {
            consumer = consumer.buffer_bytes(bytes);
        }
        Box::pin(source.open(topic, consumer))
    }
}
