//! Brings a producer to a high sequence in seconds, with empty records that go directly to the broker.

use anyhow::{Result, ensure};
use qute_client::raw::{Appender, Topic};
use qute_client::{Append, Client};
use qute_proto::batch::{BatchBuilder, BatchView, Codec, HEADER_BYTES, ProducerStamp, RecordRef};
use qute_proto::ids::ProducerId;

use crate::Producer;

/// Nearly the 64 MiB that a batch may have before compression.
const BATCH_RECORDS: u32 = 13_000_000;

impl Producer {
    /// Stores and trims so many records that `left` sequences remain before the wrap. Returns the next offset. The producer and
    /// its partition have to be new.
    pub async fn approach_wrap(&mut self, client: &Client, left: u32) -> Result<i64> {
        let (records, number) = ((1 << 31) - left, self.partition.try_into()?);
        let mut batches =
            vec![empty_records(BATCH_RECORDS)?; (records / BATCH_RECORDS).try_into()?];
        batches.push(empty_records(records % BATCH_RECORDS)?);
        let partition = Topic::open(client, &self.topic).await?.partition(number);
        let mut appender = Appender::open(partition, ProducerId(self.id.try_into()?)).await?;
        let end = records.into();
        ensure!(
            appender.append(&batches).await? == Append::Stored { end },
            "the partition is not new"
        );
        client.trim(&self.topic, number, end).await?;
        self.sequence = records.try_into()?;
        Ok(records.into())
    }
}

/// Repeats the body of a batch with one record, because pushing each would take long. `docs/FORMATS.md` has the layout.
fn empty_records(count: u32) -> Result<BatchView> {
    let mut builder = BatchBuilder::new(1024);
    builder.push(&RecordRef {
        timestamp_ms: 0,
        key: None,
        value: None,
        headers: &[],
    })?;
    let one = builder.finish(Codec::None)?.seal(ProducerStamp::NONE);
    let (header, record) = one.split_at(HEADER_BYTES);
    let body = record.repeat(count.try_into()?);
    let compressed = zstd::bulk::compress(&body, 1)?;
    let mut batch = [header, &compressed].concat();
    batch[8] = Codec::Zstd as u8;
    let sizes = [count, compressed.len().try_into()?, body.len().try_into()?];
    batch[12..24].copy_from_slice(sizes.map(u32::to_le_bytes).as_flattened());
    let checksum = crc32c::crc32c(&batch[8..]);
    batch[4..8].copy_from_slice(&checksum.to_le_bytes());
    Ok(BatchView::parse(batch.into())?)
}
