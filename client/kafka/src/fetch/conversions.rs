//! Lets the consumers of one partition share the conversion of its batches.
//!
//! Only the work is shared. Each consumer reads a batch from the leader with its own token, and has to present that batch to get its
//! conversion. So rules, quotas, deletions and forks apply as without sharing, and nothing has to be invalidated.
//!
//! A conversion is kept if its partition has other readers, until each of them has taken it. The oldest ones make way for new ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use qute_client::raw;
use qute_proto::batch::{BatchError, BatchHeader};
use qute_proto::ids::PartitionId;

use super::record_set::without_spare_room;
use crate::Compression;
use crate::budget::{Budget, Reservation};
use crate::records::{Format, encode_batch, encoded_bytes_max};

/// Converting less is cheaper than keeping it, unless it has to be compressed.
const SHARED_BYTES_MIN: u32 = 4 << 10;
/// The memory of an entry beside its bytes.
const ENTRY_BYTES: usize = 512;

/// A partition, and the base offset of a batch.
type Place = (PartitionId, u64);

/// Those of all logins of a gateway.
pub(crate) struct Conversions {
    budget: Budget,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    readers: BTreeMap<PartitionId, usize>,
    entries: BTreeMap<Place, Entry>,
    /// By the numbers of the entries, which rise.
    oldest_first: BTreeMap<u64, Place>,
}

struct Entry {
    source: Source,
    bytes: Bytes,
    takers_left: usize,
    number: u64,
    _memory: Reservation,
}

/// S38: the broker time and the header's checksum tell a batch from the one that had its place before a fork.
#[derive(PartialEq)]
struct Source {
    broker_time_ms: u64,
    header: BatchHeader,
    format: Format,
}

/// A whole batch in Kafka's format.
pub(super) struct Conversion {
    pub(super) bytes: Bytes,
    pub(super) records: u64,
    /// It was made for another reader.
    pub(super) is_reused: bool,
}

impl Conversions {
    pub(crate) fn new(budget: Budget) -> Arc<Self> {
        let state = Mutex::default();
        Arc::new(Self { budget, state })
    }

    pub(super) fn reader(self: &Arc<Self>, partition: PartitionId) -> Reader {
        *self.state.lock().readers.entry(partition).or_default() += 1;
        Reader {
            conversions: Arc::clone(self),
            partition,
        }
    }

    fn keep(&self, place: Place, source: Source, bytes: Bytes, memory_bytes: usize) {
        let mut state = self.state.lock();
        state.remove(place);
        let _memory = loop {
            if let Some(memory) = self.budget.try_reserve(memory_bytes) {
                break memory;
            }
            let Some((_, &oldest)) = state.oldest_first.first_key_value() else {
                return;
            };
            state.remove(oldest);
        };
        let newest = state.oldest_first.last_key_value();
        let number = newest.map_or(0, |(number, _)| number + 1);
        let entry = Entry {
            source,
            bytes,
            takers_left: state.other_readers(place.0),
            number,
            _memory,
        };
        state.oldest_first.insert(number, place);
        state.entries.insert(place, entry);
    }
}

impl State {
    fn other_readers(&self, partition: PartitionId) -> usize {
        self.readers.get(&partition).map_or(0, |count| count - 1)
    }

    fn take(&mut self, place: Place, source: &Source) -> Option<Bytes> {
        let entry = self.entries.get_mut(&place);
        let entry = entry.filter(|it| it.source == *source)?;
        let bytes = entry.bytes.clone();
        match entry.takers_left {
            0 | 1 => self.remove(place),
            _ => entry.takers_left -= 1,
        }
        Some(bytes)
    }

    fn remove(&mut self, place: Place) {
        if let Some(entry) = self.entries.remove(&place) {
            self.oldest_first.remove(&entry.number);
        }
    }
}

/// Counts as a reader of its partition until it is dropped.
pub(super) struct Reader {
    conversions: Arc<Conversions>,
    partition: PartitionId,
}

impl Reader {
    /// Takes a batch that this reader has got from the partition. `None` if its conversion is not shared.
    pub(super) fn convert(
        &self,
        batch: &raw::Batch,
        format: Format,
    ) -> Result<Option<Conversion>, BatchError> {
        let header = *batch.batch.header();
        if header.uncompressed_bytes < SHARED_BYTES_MIN && format.codec == Compression::None {
            return Ok(None);
        }
        let records = header.record_count.into();
        let place = (self.partition, batch.base_offset);
        let source = Source {
            broker_time_ms: batch.broker_time_ms,
            header,
            format,
        };
        let mut state = self.conversions.state.lock();
        if let Some(bytes) = state.take(place, &source) {
            let is_reused = true;
            return Ok(Some(Conversion {
                bytes,
                records,
                is_reused,
            }));
        }
        let is_alone = state.other_readers(self.partition) == 0;
        drop(state);
        let bytes_max =
            encoded_bytes_max(&header) + format.extra_bytes_max(header.record_count as usize);
        if is_alone || bytes_max + ENTRY_BYTES > self.conversions.budget.capacity() {
            return Ok(None);
        }
        let mut out = BytesMut::with_capacity(bytes_max);
        encode_batch(&mut out, batch, batch.base_offset, format)?;
        let out = without_spare_room(out);
        let (memory_bytes, bytes) = (out.capacity() + ENTRY_BYTES, out.freeze());
        self.conversions
            .keep(place, source, bytes.clone(), memory_bytes);
        let is_reused = false;
        Ok(Some(Conversion {
            bytes,
            records,
            is_reused,
        }))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let (mut state, partition) = (self.conversions.state.lock(), self.partition);
        let others = state.other_readers(partition);
        if others > 0 {
            state.readers.insert(partition, others);
            return;
        }
        state.readers.remove(&partition);
        let places = (partition, 0)..=(partition, u64::MAX);
        while let Some((&place, _)) = state.entries.range(places.clone()).next() {
            state.remove(place);
        }
    }
}

#[cfg(test)]
mod tests {
    use qute_proto::batch::{BatchBuilder, BatchView, Codec, ProducerStamp, RecordRef};
    use qute_proto::ids::TopicId;

    use super::*;

    const PLAIN: Format = Format {
        codec: Compression::None,
        has_log_append_time: false,
    };

    fn partition(topic: u128, partition: u32) -> PartitionId {
        let topic = TopicId(uuid::Uuid::from_u128(topic));
        PartitionId { topic, partition }
    }

    fn batch(base_offset: u64, value: &[u8]) -> raw::Batch {
        let mut builder = BatchBuilder::new(0);
        let record = RecordRef {
            timestamp_ms: 1,
            key: None,
            value: Some(value),
            headers: &[],
        };
        builder.push(&record).unwrap();
        let batch = builder.finish(Codec::Lz4).unwrap();
        raw::Batch {
            base_offset,
            broker_time_ms: 1,
            batch: BatchView::parse(batch.seal(ProducerStamp::NONE)).unwrap(),
        }
    }

    /// Also checks the bytes against a conversion of their own.
    fn is_reused(reader: &Reader, batch: &raw::Batch, format: Format) -> Option<bool> {
        let conversion = reader.convert(batch, format).unwrap()?;
        let mut own = BytesMut::new();
        encode_batch(&mut own, batch, 0, format).unwrap();
        assert!(conversion.bytes == own);
        Some(conversion.is_reused)
    }

    #[test]
    fn conversion_is_kept_until_the_other_readers_have_it_or_are_gone() {
        let budget = Budget::new(1 << 20);
        let (conversions, batch) = (Conversions::new(budget.clone()), batch(0, &[1; 5000]));
        let first = conversions.reader(partition(1, 0));
        let _elsewhere = conversions.reader(partition(1, 1));
        assert_eq!(is_reused(&first, &batch, PLAIN), None);

        let others = [(); 2].map(|()| conversions.reader(partition(1, 0)));
        assert_eq!(is_reused(&first, &batch, PLAIN), Some(false));
        for other in &others {
            assert!(budget.used() > 5000);
            assert_eq!(is_reused(other, &batch, PLAIN), Some(true));
        }
        assert_eq!(budget.used(), 0);
        assert_eq!(is_reused(&first, &batch, PLAIN), Some(false));
        drop((first, others));
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn conversion_is_not_taken_for_another_history_topic_or_format() {
        let conversions = Conversions::new(Budget::new(1 << 20));
        let [first, second, recreated, _other] =
            [1, 1, 2, 2].map(|topic| conversions.reader(partition(topic, 0)));
        let old = batch(0, &[1; 5000]);
        let later = raw::Batch {
            broker_time_ms: 2,
            ..old.clone()
        };
        let appended = Format {
            has_log_append_time: true,
            ..PLAIN
        };
        for (reader, batch, format) in [
            (&second, &batch(0, &[2; 5000]), PLAIN),
            (&second, &batch(1, &[1; 5000]), PLAIN),
            (&second, &later, PLAIN),
            (&second, &old, appended),
            (&second, &old, Compression::Zstd.into()),
            (&recreated, &old, PLAIN),
        ] {
            is_reused(&first, &old, PLAIN);
            assert_eq!(is_reused(reader, batch, format), Some(false));
        }
    }

    #[test]
    fn oldest_conversions_make_way_and_an_oversized_one_displaces_none() {
        let budget = Budget::new(30_000);
        let conversions = Conversions::new(budget.clone());
        let [fast, slow] = [(); 2].map(|()| conversions.reader(partition(1, 0)));
        for offset in 0..10 {
            is_reused(&fast, &batch(offset, &[1; 9000]), PLAIN);
        }
        assert_eq!(is_reused(&fast, &batch(10, &[1; 30_000]), PLAIN), None);
        let reused = [9, 8, 7, 6].map(|it| is_reused(&slow, &batch(it, &[1; 9000]), PLAIN));
        assert_eq!(reused, [true, true, true, false].map(Some));
    }
}
