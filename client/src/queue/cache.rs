//! The batches that a worker has fetched last. Its next loans are often in the same ones. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use qute_proto::batch::{BatchError, BatchView, Record, RecordHeader};
use qute_proto::ids::PartitionId;
use qute_proto::v1;
use tokio::time::Instant;

use crate::loans::LoanEpochs;
use crate::record::ConsumedRecord;

/// Most jobs are finished by then. Without this limit, a slow queue would take months to fill the cache with them, like a leak.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// The leader epoch in which a batch was fetched, and the epochs of its loan. Under others, its offsets can have other records.
pub(super) type Epoch = (u64, LoanEpochs);

/// It ends with the batch's first offset.
type Key = (PartitionId, Epoch, u64);

struct CachedBatch {
    view: BatchView,
    broker_time_ms: u64,
    /// Empty until the first use.
    records: Vec<Record>,
    bytes: usize,
    fetched_at: Instant,
}

/// See the module header.
pub(super) struct BatchCache {
    batches: BTreeMap<Key, CachedBatch>,
    /// The oldest first.
    order: VecDeque<Key>,
    bytes: usize,
    bytes_max: usize,
}

impl BatchCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            batches: BTreeMap::new(),
            order: VecDeque::new(),
            bytes: 0,
            bytes_max,
        }
    }

    /// Verifies and keeps a batch. Returns the number of its records.
    pub(super) fn insert(
        &mut self,
        id: PartitionId,
        epoch: Epoch,
        fetched: v1::FetchedBatch,
        now: Instant,
    ) -> Result<u32, BatchError> {
        let (key, bytes) = (
            (id, epoch, fetched.base_offset),
            fetched.batch.len() + 2 * size_of::<(Key, CachedBatch)>(),
        );
        let view = BatchView::parse(fetched.batch)?;
        let records = view.header().record_count;
        self.batches.entry(key).or_insert_with(|| {
            self.order.push_back(key);
            self.bytes += bytes;
            CachedBatch {
                view,
                broker_time_ms: fetched.broker_time_ms,
                records: Vec::new(),
                bytes,
                fetched_at: now,
            }
        });
        Ok(records)
    }

    /// Where the void batches end that have this offset and follow it, if it is void.
    pub(super) fn void_end(&self, id: PartitionId, epoch: Epoch, offset: u64) -> Option<u64> {
        let mut end = offset;
        while let Some((key, batch)) = self
            .batches
            .range((id, epoch, 0)..=(id, epoch, end))
            .next_back()
            && let header = batch.view.header()
            && header.is_void()
            && end - key.2 < header.record_count.into()
        {
            end = key.2.saturating_add(header.record_count.into());
        }
        (end > offset).then_some(end)
    }

    /// Copies the first records of a range, as far as one batch has them. A copy does not keep its batch in memory.
    pub(super) fn read(
        &mut self,
        topic: &Arc<str>,
        id: PartitionId,
        epoch: Epoch,
        offsets: &Range<u64>,
    ) -> Result<Vec<ConsumedRecord>, BatchError> {
        let found = self
            .batches
            .range_mut((id, epoch, 0)..=(id, epoch, offsets.start))
            .next_back();
        let has_first = |(key, batch): &(&Key, &mut CachedBatch)| {
            offsets.start - key.2 < batch.view.header().record_count.into()
        };
        let Some((&(.., base), batch)) = found.filter(has_first) else {
            return Ok(Vec::new());
        };
        if batch.records.is_empty() {
            batch.records = batch.view.records()?.collect::<Result<_, _>>()?;
            let body = usize::try_from(batch.view.header().uncompressed_bytes).unwrap_or(0);
            let headers = batch.records.iter().map(|it| it.headers.capacity());
            let grown = body.saturating_sub(batch.view.as_bytes().len())
                + batch.records.capacity() * size_of::<Record>()
                + headers.sum::<usize>() * size_of::<RecordHeader>();
            batch.bytes += grown;
            self.bytes += grown;
        }
        let copy = |bytes: &Option<Bytes>| bytes.as_deref().map(Bytes::copy_from_slice);
        let skipped = usize::try_from(offsets.start - base).unwrap_or(usize::MAX);
        let records = offsets.clone().zip(batch.records.iter().skip(skipped));
        let records = records.map(|(offset, record)| {
            let mut headers = record.headers.clone();
            headers
                .iter_mut()
                .for_each(|header| header.value = copy(&header.value));
            ConsumedRecord {
                topic: Arc::clone(topic),
                partition: id.partition,
                offset,
                timestamp_ms: record.timestamp_ms,
                broker_time_ms: batch.broker_time_ms,
                key: copy(&record.key),
                value: copy(&record.value),
                headers,
                attempt: 1,
                batch_crc: batch.view.header().crc,
                batch_kind: crate::record::BatchKind::Plain,
            }
        });
        Ok(records.collect())
    }

    /// Drops the expired batches, and the oldest ones until the rest fits. The last one is never dropped for its size.
    pub(super) fn trim(&mut self, now: Instant) {
        while let Some(first) = self.order.front().and_then(|key| self.batches.get(key))
            && (first.fetched_at + KEPT_FOR <= now
                || self.bytes > self.bytes_max && self.order.len() > 1)
        {
            let oldest = self
                .order
                .pop_front()
                .and_then(|key| self.batches.remove(&key));
            self.bytes -= oldest.map_or(0, |batch| batch.bytes);
        }
    }

    /// Drops everything.
    pub(super) fn clear(&mut self) {
        *self = Self::new(self.bytes_max);
    }
}

#[cfg(test)]
mod tests {
    use qute_proto::batch::{BatchBuilder, Codec, ProducerStamp, RecordRef};
    use qute_proto::ids::{ProducerId, TopicId};

    use super::*;
    use crate::env;

    const ID: PartitionId = PartitionId {
        topic: TopicId::CLUSTER,
        partition: 0,
    };

    fn insert(cache: &mut BatchCache, offset: u64, headers: usize) {
        let header = RecordHeader {
            name: "h".to_owned(),
            value: None,
        };
        let mut builder = BatchBuilder::new(usize::MAX);
        let record = RecordRef {
            timestamp_ms: 0,
            key: None,
            value: Some(b"job"),
            headers: &vec![header; headers],
        };
        builder.push(&record).unwrap();
        let stamp = ProducerStamp {
            producer_id: ProducerId(0),
            epoch: 0,
            base_sequence: 0,
        };
        let fetched = v1::FetchedBatch {
            base_offset: offset,
            batch: builder.finish(Codec::None).unwrap().seal(stamp),
            ..Default::default()
        };
        let inserted = cache.insert(ID, Epoch::default(), fetched, env::now());
        assert_eq!(inserted.unwrap(), 1);
    }

    fn has(cache: &mut BatchCache, offset: u64) -> bool {
        let read = cache.read(&"t".into(), ID, Epoch::default(), &(offset..offset + 1));
        !read.unwrap().is_empty()
    }

    #[tokio::test(start_paused = true)]
    async fn batches_of_a_slow_queue_do_not_pile_up() {
        let mut cache = BatchCache::new(8 << 20);
        for offset in 0..100 {
            insert(&mut cache, offset, 0);
            tokio::time::advance(Duration::from_secs(25)).await;
            cache.trim(env::now());
        }
        let kept = Vec::from_iter((0..100).filter(|it| has(&mut cache, *it)));
        assert_eq!(kept, [98, 99]);
        cache.trim(env::deadline(KEPT_FOR));
        assert_eq!((cache.batches.len(), cache.bytes), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn decoded_headers_count_towards_the_limit() {
        let mut cache = BatchCache::new(10 * 50 * size_of::<RecordHeader>());
        for offset in 0..100 {
            insert(&mut cache, offset, 50);
            assert!(has(&mut cache, offset));
            cache.trim(env::now());
        }
        assert!((2..10).contains(&cache.batches.len()));
    }
}
