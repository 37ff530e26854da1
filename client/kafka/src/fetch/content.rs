//! What a queue holds: an item as it was read, or a batch that is converted already.
//!
//! A consumer sends its next request only after an answer, so it waits for all that an answer converts. Large batches are
//! therefore converted when they arrive, which also finds them in the processor's cache. Compressed ones wait as they are, because they
//! would take far more memory.

use bytes::BytesMut;
use qute_client::raw;
use qute_env::Threshold;
use qute_proto::batch::Codec;

use super::conversions::{Conversion, Reader};
use super::item::Item;
use super::log::is_scarce;
use super::record_set::without_spare_room;
use crate::Compression;
use crate::budget::{Budget, Reservation};
use crate::records::{Format, encode_batch};

/// An answer would copy a smaller conversion once more.
const EARLY_BYTES_MIN: Threshold<usize> = Threshold::new(
    "kafka.early_conversion_bytes_min",
    crate::wire::PIECE_BYTES_MIN,
    &[1, 256],
);

pub(super) enum Content {
    Read(Item),
    Converted {
        conversion: Conversion,
        /// The offset after its last record.
        end: u64,
    },
}

impl Content {
    /// The offset that a consumer asks for next.
    pub(super) fn end(&self) -> u64 {
        match self {
            Self::Read(item) => item.end(),
            Self::Converted { end, .. } => *end,
        }
    }

    pub(super) fn encoded_bytes_max(&self, format: Format) -> usize {
        match self {
            Self::Read(item) => item.encoded_bytes_max(format),
            Self::Converted { conversion, .. } => conversion.bytes.len(),
        }
    }
}

/// Converts those items of one read that gain by it, if memory is plentiful. The consumer wants the records from the offset `from` on.
/// `memory` is that of the items, and then that of the result.
pub(super) fn convert_early(
    items: Vec<Item>,
    from: u64,
    format: Format,
    conversions: &Reader,
    budget: &Budget,
    memory: &mut Reservation,
) -> Vec<Content> {
    let mut added = Reservation::default();
    let mut convert = |item: &Item| {
        let batch = suitable_batch(item, from, format).filter(|_| !is_scarce(budget))?;
        let bytes_max = item.encoded_bytes_max(format);
        added.merge(budget.try_reserve(bytes_max)?);
        // The answer meets an error again, and reports it after the records before it.
        let shared = conversions.convert(batch, format).ok()?;
        let conversion = shared.or_else(|| {
            let mut out = BytesMut::with_capacity(bytes_max);
            encode_batch(&mut out, batch, from, format).ok()?;
            Some(Conversion {
                bytes: without_spare_room(out).freeze(),
                records: batch.batch.header().record_count.into(),
                is_reused: false,
            })
        })?;
        qute_env::reached("kafka.converted_early");
        let end = batch.end();
        Some(Content::Converted { conversion, end })
    };
    let contents = items.into_iter();
    let contents = Vec::from_iter(contents.map(|it| convert(&it).unwrap_or(Content::Read(it))));
    // The batches of one read can share their buffer.
    match contents.iter().any(|it| matches!(it, Content::Read(_))) {
        true => memory.merge(added),
        false => *memory = added,
    }
    contents
}

fn suitable_batch(item: &Item, from: u64, format: Format) -> Option<&raw::Batch> {
    let Item::Log(batch) = item else {
        return None;
    };
    let header = batch.batch.header();
    let is_suitable = from <= batch.base_offset
        && header.codec == Codec::None
        // The codec of an answer depends on the version of its request.
        && format.codec == Compression::None
        && header.uncompressed_bytes as usize >= EARLY_BYTES_MIN.get();
    is_suitable.then_some(batch)
}

#[cfg(test)]
mod tests {
    use qute_proto::batch::{BatchBuilder, BatchView, ProducerStamp, RecordRef};
    use qute_proto::ids::PartitionId;

    use super::*;
    use crate::fetch::Conversions;

    const LARGE: usize = EARLY_BYTES_MIN.production();
    const READ_BYTES: usize = 1000;

    /// A batch of two records.
    fn item(base_offset: u64, value_bytes: usize, codec: Codec) -> Item {
        let mut builder = BatchBuilder::new(1 << 20);
        let record = RecordRef {
            timestamp_ms: 1,
            key: None,
            value: Some(&vec![7; value_bytes]),
            headers: &[],
        };
        builder.push(&record).unwrap();
        builder.push(&record).unwrap();
        let batch = builder.finish(codec).unwrap().seal(ProducerStamp::NONE);
        Item::Log(raw::Batch {
            base_offset,
            broker_time_ms: 1,
            batch: BatchView::parse(batch).unwrap(),
        })
    }

    /// The bytes of each item that is converted, and the memory that all hold.
    fn convert(
        items: Vec<Item>,
        from: u64,
        codec: Compression,
        budget_bytes: usize,
    ) -> (Vec<Option<Vec<u8>>>, usize) {
        let budget = Budget::new(budget_bytes);
        let reader = Conversions::new(Budget::new(1)).reader(PartitionId::CLUSTER);
        let mut memory = budget.try_reserve(READ_BYTES).unwrap();
        let ends = Vec::from_iter(items.iter().map(Item::end));
        let contents = convert_early(items, from, codec.into(), &reader, &budget, &mut memory);
        assert!(contents.iter().map(Content::end).eq(ends));
        let converted = contents.iter().map(|it| match it {
            Content::Converted { conversion, .. } => Some(conversion.bytes.to_vec()),
            Content::Read(_) => None,
        });
        (converted.collect(), budget.used())
    }

    #[test]
    fn conversion_equals_that_of_an_answer_and_frees_the_read_once_nothing_needs_it() {
        let large = || item(4, LARGE, Codec::None);
        let format = Compression::None.into();
        let mut expected = BytesMut::new();
        large().encode(&mut expected, 4, format, false).unwrap();
        let expected = Some(expected.to_vec());
        let bytes = large().encoded_bytes_max(format);

        let alone = convert(vec![large()], 4, Compression::None, 1 << 20);
        assert!(alone == (vec![expected.clone()], bytes));
        let items = vec![large(), item(6, 1, Codec::None)];
        let beside_a_small_one = convert(items, 4, Compression::None, 1 << 20);
        assert!(beside_a_small_one == (vec![expected, None], bytes + READ_BYTES));
    }

    #[test]
    fn conversions_leave_the_last_quarter_of_the_memory_to_reads() {
        let items = (0..20).map(|number| item(2 * number, LARGE, Codec::None));
        let (converted, used) = convert(items.collect(), 0, Compression::None, 1 << 20);
        assert!(converted[0].is_some() && converted[19].is_none());
        assert!(used < (768 << 10) + 3 * LARGE, "{used}");
    }

    #[test]
    fn batch_that_is_begun_or_compressed_or_lacks_memory_stays_as_it_is() {
        for (from, stored, sent, budget_bytes) in [
            (5, Codec::None, Compression::None, 1 << 20),
            (4, Codec::Lz4, Compression::None, 1 << 20),
            (4, Codec::None, Compression::Zstd, 1 << 20),
            (4, Codec::None, Compression::None, LARGE),
        ] {
            let kept = convert(vec![item(4, LARGE, stored)], from, sent, budget_bytes);
            assert!(
                kept == (vec![None], READ_BYTES),
                "{from} {stored:?} {sent:?} {budget_bytes}"
            );
        }
    }
}
